//! What storage nodes report to the leader with their heartbeats. It is not replicated: a new leader receives all of it
//! again within a moment.

use crate::cluster_state::ClusterState;
use crate::sickness::Symptoms;
use crate::traffic::NodeTraffic;
use std::collections::{BTreeMap, BTreeSet};
use types::{Epoch, NodeId, PartitionId, Term};

/// Under load, some follower is always behind for a moment. It is catching up only if that lasts this long.
const LAG_MAX_MS: u64 = 2_000;
/// The disk space that a key takes in a store, in addition to its own bytes.
const KEY_OVERHEAD_BYTES: u64 = 256;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Heartbeat {
    /// The node's own figures.
    pub report: NodeReport,
    /// Partitions that the node started or stopped serving as their primary since its last heartbeat in this session.
    pub serving: Vec<Serving>,
    /// Sizes of partitions that the node leads. Not every heartbeat contains them.
    pub sizes: Vec<(PartitionId, PartitionSize)>,
    /// Transactions that take long, each with the node that has to answer: one line each, for operators.
    pub slow_transactions: Vec<String>,
    /// The time since the node started to serve the last partition in `serving`.
    pub served_for_ms: u64,
    /// P19 (failover): the nodes that this one watches and that don't answer it.
    pub silent_peers: BTreeSet<NodeId>,
    /// P19 (failover): for how long the node had been waiting for the answer to an earlier heartbeat.
    pub unanswered_ms: u64,
    pub symptoms: Symptoms,
    /// Sent about once a second.
    pub traffic: Option<NodeTraffic>,
}

/// A node's figures about itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NodeReport {
    /// The highest epoch that it has seen.
    pub epoch: Epoch,
    /// Bytes sent to fill new replicas since the node was started.
    pub filled_bytes: u64,
    /// The number of replicas that the node no longer holds and whose data it still has to delete.
    pub surplus: u32,
    /// The epoch of the view by which `surplus` was counted.
    pub surplus_at: Epoch,
    /// When it last finished verifying its data, in milliseconds since 1970. 0: never.
    pub verified_at_ms: u64,
    /// P56 (all right): some of its replicas have not caught up since its start, or its session has ended since this report.
    pub is_in_doubt: bool,
    /// Whether its disk is nearly full.
    pub low_space: bool,
    /// P66 (room): how much the node can store before its disk is nearly full. `None`: unknown, so the planner sets no limit.
    pub room_bytes: Option<u64>,
    /// The space that deleted data still takes in its store.
    pub reusable_bytes: u64,
    /// `None` until the node has measured its store.
    pub stored: Option<Stored>,
    /// Whether it was started with `--preferred-primary`.
    pub is_preferred: bool,
    /// Whether a compaction of its store would be worthwhile, and whether one is running.
    pub wants_compaction: bool,
    pub is_compacting: bool,
}

/// P66 (room): all data in a node's store. That includes replicas that are half copied, or not deleted yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stored {
    /// Its size by [`PartitionSize::estimated_bytes`].
    pub estimated_bytes: u64,
    /// What it really takes.
    pub data_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PartitionSize {
    /// Users' keys.
    pub keys: u64,
    /// Bytes of these keys and their values.
    pub bytes: u64,
}

impl PartitionSize {
    /// The most disk space that one replica takes in a fresh store, on either engine.
    pub fn estimated_bytes(self) -> u64 {
        (self.bytes / 2).saturating_mul(3).saturating_add(self.keys.saturating_mul(KEY_OVERHEAD_BYTES))
    }
}

/// A partition that a node serves as its primary.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Serving {
    pub partition: PartitionId,
    /// The term in which the node serves it; 0 if it has stopped.
    pub term: Term,
    /// Followers whose logs are behind by more than a moment.
    pub behind: BTreeSet<NodeId>,
    /// The learner, once its log has caught up.
    pub filled: Option<NodeId>,
    /// A write would have to wait now, because too few replicas confirm entries.
    pub is_blocked: bool,
    pub hindrance: Option<Hindrance>,
}

/// P60 (moves end): what keeps a learner from catching up at the moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hindrance {
    /// The learner confirms nothing that the primary sends.
    Silent,
    /// The partition's writes are faster than the copy.
    Outrun,
}

/// Everything that nodes have reported to one leader.
#[derive(Clone, Debug, Default)]
pub struct Heartbeats {
    reports: BTreeMap<NodeId, NodeReport>,
    serving: BTreeMap<(PartitionId, NodeId), Serving>,
    /// For each partition with a follower that has just fallen behind: until when the follower doesn't count as catching up.
    lag_ignored_until_ms: BTreeMap<PartitionId, u64>,
    now_ms: u64,
    /// Partitions that have been served at some time during this leadership.
    served: BTreeSet<PartitionId>,
    sizes: BTreeMap<PartitionId, PartitionSize>,
    /// The sum of the bytes in `sizes`.
    total_bytes: u128,
    slow_transactions: BTreeMap<NodeId, Vec<String>>,
    /// The nodes that are compacting their stores, or may begin. There is more than one only if an operator has started a compaction.
    compacting: BTreeSet<NodeId>,
}

impl Heartbeats {
    /// The node's session began or ended. In its next session the node reports again what it serves.
    pub fn forget_serving(&mut self, node: NodeId) {
        self.serving.retain(|(_, primary), _| *primary != node);
        self.slow_transactions.remove(&node);
        self.compacting.remove(&node);
        self.reports.entry(node).and_modify(|report| report.is_in_doubt = true);
    }

    pub(crate) fn tick(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.lag_ignored_until_ms.retain(|_, until_ms| now_ms < *until_ms);
    }

    /// Whether all followers of the partition were up to date a moment ago.
    pub fn was_level(&self, partition: PartitionId) -> bool {
        self.lag_ignored_until_ms.contains_key(&partition)
    }

    /// Adds a heartbeat. All partitions that it names must exist.
    pub fn add(&mut self, node: NodeId, heartbeat: Heartbeat) {
        let NodeReport { wants_compaction, is_compacting, .. } = heartbeat.report;
        self.reports.insert(node, heartbeat.report);
        self.compacting.remove(&node);
        if is_compacting || (wants_compaction && self.compacting.is_empty()) {
            self.compacting.insert(node);
        }
        if heartbeat.slow_transactions.is_empty() {
            self.slow_transactions.remove(&node);
        } else {
            self.slow_transactions.insert(node, heartbeat.slow_transactions);
        }
        for (partition, size) in heartbeat.sizes {
            let before = self.sizes.insert(partition, size).unwrap_or_default();
            self.total_bytes = self.total_bytes + u128::from(size.bytes) - u128::from(before.bytes);
        }
        for serving in heartbeat.serving {
            if serving.term == Term(0) {
                self.serving.remove(&(serving.partition, node));
            } else {
                let was_level = self.behind(serving.partition, node, serving.term).is_some_and(BTreeSet::is_empty);
                if was_level && !serving.behind.is_empty() {
                    self.lag_ignored_until_ms.insert(serving.partition, self.now_ms + LAG_MAX_MS);
                }
                self.served.insert(serving.partition);
                self.serving.insert((serving.partition, node), serving);
            }
        }
    }

    /// How many partitions have been served at some time during this leadership.
    pub fn ever_served(&self) -> usize {
        self.served.len()
    }

    /// Transactions that take long, one line each.
    pub fn slow_transactions(&self) -> impl Iterator<Item = &str> {
        self.slow_transactions.values().flatten().map(String::as_str)
    }

    /// The partition's last reported size.
    pub fn size(&self, partition: PartitionId) -> PartitionSize {
        self.sizes.get(&partition).copied().unwrap_or_default()
    }

    /// Whether some node has reported its free space, but the sizes of fewer than `partitions` partitions are known.
    pub(crate) fn lack_sizes(&self, partitions: usize) -> bool {
        self.sizes.len() < partitions && self.reports.values().any(|report| report.room_bytes.is_some())
    }

    /// The bytes of all partitions, as last reported.
    pub(crate) fn total_bytes(&self) -> u128 {
        self.total_bytes
    }

    /// The node's last report; `None` if it has sent none to this leader.
    pub fn report(&self, node: NodeId) -> Option<NodeReport> {
        self.reports.get(&node).copied()
    }

    /// The nodes whose disks are nearly full. They get no new replicas, and are avoided as primaries.
    pub fn low_space(&self) -> BTreeSet<NodeId> {
        self.reports.iter().filter(|(_, report)| report.low_space).map(|(node, _)| *node).collect()
    }

    /// The node whose turn it is to compact its store. A node's requests wait at the end of a compaction, so nodes take turns.
    pub fn may_compact(&self) -> Option<NodeId> {
        self.compacting.first().copied().filter(|_| self.compacting.len() == 1)
    }

    /// Nodes that should lead all partitions that they store.
    pub fn preferred(&self) -> BTreeSet<NodeId> {
        self.reports.iter().filter(|(_, report)| report.is_preferred).map(|(node, _)| *node).collect()
    }

    /// The followers that are behind; `None` unless `primary` serves the partition in this term.
    pub fn behind(&self, partition: PartitionId, primary: NodeId, term: Term) -> Option<&BTreeSet<NodeId>> {
        self.serving(partition, primary, term).map(|serving| &serving.behind)
    }

    /// P109 (refills): the nodes that have a replica which is behind for more than a moment. Learners don't count, because a move may take
    /// hours. Nor do damaged replicas, which never catch up.
    pub fn catching_up(&self, state: &ClusterState) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for Serving { partition, term, behind, .. } in self.serving.values().filter(|it| !it.behind.is_empty()) {
            let current = state.view().and_then(|view| view.configuration(*partition));
            if let Some(current) = current.filter(|current| current.term == *term && !self.was_level(*partition)) {
                let replicas = current.replicas.iter().copied();
                nodes.extend(replicas.filter(|node| behind.contains(node) && state.is_usable(*partition, *node)));
            }
        }
        nodes
    }

    /// The learner that has caught up; `None` unless `primary` serves the partition in this term and says so.
    pub fn filled(&self, partition: PartitionId, primary: NodeId, term: Term) -> Option<NodeId> {
        self.serving(partition, primary, term)?.filled
    }

    /// The last report of `primary`, if it serves the partition in this term.
    pub fn serving(&self, partition: PartitionId, primary: NodeId, term: Term) -> Option<&Serving> {
        self.serving.get(&(partition, primary)).filter(|serving| serving.term == term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against two replicas that pause together, and against a turn that a dead node keeps.
    #[test]
    fn nodes_compact_one_at_a_time() {
        let tell = |heartbeats: &mut Heartbeats, node, (wants_compaction, is_compacting)| {
            let report = NodeReport { wants_compaction, is_compacting, ..NodeReport::default() };
            heartbeats.add(NodeId(node), Heartbeat { report, ..Heartbeat::default() });
            heartbeats.may_compact().map_or(0, |node| node.0)
        };
        let (idle, wanting, running) = ((false, false), (true, false), (false, true));
        let mut heartbeats = Heartbeats::default();
        let told = [(2, wanting), (1, wanting), (2, wanting), (2, running), (1, wanting), (2, idle), (1, wanting)];
        assert_eq!(told.map(|(node, state)| tell(&mut heartbeats, node, state)), [2, 2, 2, 2, 2, 0, 1]);
        assert_eq!(tell(&mut heartbeats, 3, running), 0, "an operator has asked for it");
        heartbeats.forget_serving(NodeId(3));
        assert_eq!(tell(&mut heartbeats, 1, wanting), 1);
    }
}
