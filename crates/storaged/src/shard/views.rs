//! Passes each new view to the replicas, and creates the replicas that the view assigns to this node.

use super::worker::Shard;
use crate::basics::identity::AcceptedIdentity;
use crate::shard::catch_up::CatchUp;
use crate::shard::hosted_replica::HostedReplica;
use crate::store::disk::segment_index::SegmentIndex;
use replcore::{Event, Replica};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{PartitionId, View};

impl Shard {
    /// Passes the node's view to all replicas when the shard starts.
    pub(super) fn begin_with_view(&mut self) {
        let view = self.context.view.clone();
        self.output.set_peers(self.context.peers.all());
        let slots = view.configurations.len().saturating_sub(self.context.index).div_ceil(self.context.count);
        self.pass_view_to_replicas(&view, 0..slots);
        let node = self.context.identity.node;
        let votes = |slot: &usize| view.configuration(self.partition_at(*slot)).is_some_and(|it| it.votes(node));
        self.catch_up = CatchUp::begin((0..slots).filter(votes), view.replication);
    }

    /// Passes on a new view. Idle replicas whose configuration has not changed get no event, so most views of a large cluster
    /// cost next to nothing.
    pub(super) fn change_view(&mut self, view: &Arc<View>) {
        let before = std::mem::replace(&mut self.context.view, view.clone());
        let changed = view.changes_since(&before).map(|change| change.partition);
        let own = changed.filter(|partition| partition.0 as usize % self.context.count == self.context.index);
        let mut slots: BTreeSet<usize> = own.map(|partition| self.slot_of(partition)).collect();
        slots.extend(&self.replicas.awaiting_view);
        if view.level != before.level {
            slots.extend(self.replicas.iter().map(|hosted| self.slot_of(hosted.replica.partition())));
        }
        self.pass_view_to_replicas(view, slots);
        if let Some(event) = Event::new_primaries(&before, view) {
            // P59 (known cures): a replica with an unfinished transaction gets ticks, or will from the end of this burst.
            let waiting: BTreeSet<usize> = self.ticker.slots().iter().chain(self.replicas.touched()).copied().collect();
            for slot in waiting {
                self.step(slot, event.clone());
            }
        }
    }

    fn pass_view_to_replicas(&mut self, view: &View, slots: impl IntoIterator<Item = usize>) {
        for slot in slots {
            let partition = self.partition_at(slot);
            let Some(configuration) = view.configuration(partition) else { continue };
            let names_this_node = configuration.names(self.context.identity.node);
            if self.replicas.get(slot).is_none() && !(names_this_node && self.create(slot, partition)) {
                continue;
            }
            if let Some(hosted) = self.replicas.get_mut(slot) {
                hosted.replica.set_boot(self.context.identity.boot, view.level);
            }
            let event = Event::View { epoch: view.epoch, configuration: configuration.clone() };
            self.step(slot, event);
            // P3 (damage): a replica out of service waits for a later view, even if that view does not change its configuration.
            if self.replicas.get(slot).is_some_and(|hosted| !hosted.replica.is_out_of_service()) {
                self.replicas.awaiting_view.remove(&slot);
            }
        }
    }

    /// Creates an empty replica. False if that failed, and the node is ending.
    pub(super) fn create(&mut self, slot: usize, partition: PartitionId) -> bool {
        let AcceptedIdentity { node, accepted_at, .. } = self.context.identity;
        match Replica::new(node, partition, accepted_at, self.context.settings, Default::default()) {
            Ok(replica) => {
                self.host(slot, HostedReplica::new(replica, SegmentIndex::default()));
                true
            }
            Err(error) => {
                self.fail(crate::Error::Bug(format!("{partition} cannot begin empty: {error}")));
                false
            }
        }
    }

    pub(super) fn host(&mut self, slot: usize, hosted: HostedReplica) {
        self.context.voucher.replica_changed(false, hosted.replica.is_out_of_service());
        self.replicas.insert(slot, hosted);
        for peer in self.peers.down() {
            self.step(slot, Event::PeerDown { peer });
        }
    }
}
