//! Keeps the memory of a shard's replicas within the node's budget. [`MemoryBudget`](replcore::MemoryBudget) decides the limits.

use super::hosted_replica::HostedReplica;
use super::replicas::Replicas;
use crate::store::memory_account::MemoryAccount;
use replcore::{MemoryUse, even_limit};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::RangeSnapshotId;

/// The replicas' memory is divided again when the node's use has changed by their budget divided by this number.
const CHANGE_DIVISOR: usize = 32;

pub(super) struct ShardMemory {
    account: Arc<MemoryAccount>,
    /// How many shards share the account.
    shards: usize,
    /// What this shard's replicas keep in memory, now and as last reported.
    used: MemoryUse,
    reported: MemoryUse,
    /// What the node's replicas needed when their memory was last divided.
    divided: usize,
    /// What the shard's timers of leases took at the last report.
    lease_timers: usize,
}

impl ShardMemory {
    pub(super) fn new(account: Arc<MemoryAccount>, shards: usize) -> ShardMemory {
        ShardMemory {
            account,
            shards,
            used: MemoryUse::default(),
            reported: MemoryUse::default(),
            divided: 0,
            lease_timers: 0,
        }
    }

    /// Counts what a replica uses now.
    pub(super) fn count(&mut self, hosted: &mut HostedReplica) {
        let memory = hosted.replica.memory_use();
        self.used.replace(std::mem::replace(&mut hosted.memory, memory), memory);
    }

    /// Reports what the replicas and the timers of leases use after a burst. If the node uses much more or less than before, the partitions get new limits.
    pub(super) fn report(&mut self, replicas: &mut Replicas, lease_timers: usize) {
        if lease_timers != self.lease_timers {
            self.account.change_lease_timers(std::mem::replace(&mut self.lease_timers, lease_timers), lease_timers);
        }
        if self.used != self.reported {
            self.account.change(self.reported, self.used);
            self.reported = self.used;
        }
        if self.account.used().needed().abs_diff(self.divided) > self.account.budget().replicas() / CHANGE_DIVISOR {
            self.divide(replicas);
        }
    }

    /// P28 (request IDs): each partition may use all memory that is free to remember requests, because a few may get most of
    /// the writes.
    pub(super) fn divide(&mut self, replicas: &mut Replicas) {
        let (budget, used) = (self.account.budget(), self.account.used());
        let was_full = self.divided >= budget.replicas();
        self.divided = used.needed();
        if !was_full && self.divided >= budget.replicas() {
            tracing::warn!(
                requests_bytes = used.requests,
                log_bytes = used.log,
                "the memory for recent writes is full; new ones are refused for a while; if this happens often, give the node \
                 more with --memory"
            );
        }
        let partitions = replicas.iter().count() * self.shards;
        for hosted in replicas.iter_mut() {
            let own = hosted.replica.memory_use().requests;
            hosted.replica.set_requests_bytes_max(budget.requests_max(used, own, partitions));
        }
    }

    /// P96 (snapshots of ranges): the largest snapshot, if the node's snapshots take too much, and this shard's more than their share.
    pub(super) fn snapshot_to_end(&self, replicas: &Replicas) -> Option<RangeSnapshotId> {
        if self.used.snapshots == 0 {
            return None;
        }
        let used = self.account.used();
        let bytes_max = self.account.budget().snapshots_max(used);
        if used.snapshots <= bytes_max || self.used.snapshots <= bytes_max / self.shards {
            return None;
        }
        let mut sizes = BTreeMap::<RangeSnapshotId, usize>::new();
        for (id, bytes) in replicas.iter().flat_map(|hosted| hosted.replica.range_snapshots()) {
            *sizes.entry(id).or_default() += bytes;
        }
        sizes.into_iter().max_by_key(|(_, bytes)| *bytes).map(|(id, _)| id)
    }

    /// P101 (index of names): the slot with the largest index, if this shard's take more than their share.
    pub(super) fn names_to_drop(&self, replicas: &Replicas) -> Option<usize> {
        if self.used.names == 0 || self.used.names <= self.account.budget().names_max(self.account.used()) / self.shards
        {
            return None;
        }
        replicas.slots().max_by_key(|slot| replicas.get(*slot).map(|hosted| hosted.memory.names))
    }

    /// Decides how much history for watchers stays when the logs are trimmed next.
    pub(super) fn limit_history(&self, replicas: &mut Replicas) {
        let total = self.account.budget().history_max(self.account.used()) / self.shards;
        // Entries of the log become history when they are trimmed.
        let sizes = replicas.iter().map(|hosted| hosted.replica.memory_use()).map(|used| used.log + used.history);
        let limit = even_limit(sizes.collect(), total).min(total);
        replicas.iter_mut().for_each(|hosted| hosted.replica.set_history_bytes_max(limit));
    }

    /// Slots of the replicas whose logs are still too long after they were trimmed.
    pub(super) fn long_logs(&self, replicas: &Replicas) -> Vec<usize> {
        let total = self.account.budget().log_max(self.account.used()) / self.shards;
        let size = |hosted: &HostedReplica| hosted.replica.memory_use().log;
        let limit = even_limit(replicas.iter().map(size).collect(), total);
        replicas.slots().filter(|slot| replicas.get(*slot).is_some_and(|hosted| size(hosted) > limit)).collect()
    }
}
