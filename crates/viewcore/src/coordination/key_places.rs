//! P89 (keys of leases): the partitions that may have keys of each lease.
//!
//! A partition is recorded here before it binds its first key to a lease. When the lease ends, its partitions become *leftovers*. The
//! leader asks their primaries to delete the keys, and removes each leftover when its keys are gone. So revoking a lease waits only for
//! these partitions, and a lease without keys leaves nothing behind.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{LeaseId, PartitionId};

/// Its encoding is part of a [`Snapshot`](crate::Snapshot).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyPlaces {
    /// Of the leases that are alive.
    places: BTreeMap<LeaseId, BTreeSet<PartitionId>>,
    leftovers: BTreeMap<PartitionId, BTreeSet<LeaseId>>,
}

impl KeyPlaces {
    /// Whether the lease is alive, and the partition may bind keys to it.
    pub fn contains(&self, lease: LeaseId, partition: PartitionId) -> bool {
        self.places.get(&lease).is_some_and(|partitions| partitions.contains(&partition))
    }

    /// The ended leases of which each partition may still have keys.
    pub fn leftovers(&self) -> &BTreeMap<PartitionId, BTreeSet<LeaseId>> {
        &self.leftovers
    }

    /// A partition that may still have keys of this ended lease.
    pub fn leftover_of(&self, lease: LeaseId) -> Option<PartitionId> {
        self.leftovers.iter().find(|(_, leases)| leases.contains(&lease)).map(|(partition, _)| *partition)
    }

    pub(super) fn add(&mut self, lease: LeaseId, partition: PartitionId) {
        self.places.entry(lease).or_default().insert(partition);
    }

    pub(super) fn on_lease_ended(&mut self, lease: LeaseId) {
        for partition in self.places.remove(&lease).into_iter().flatten() {
            self.leftovers.entry(partition).or_default().insert(lease);
        }
    }

    pub(super) fn on_keys_gone(&mut self, lease: LeaseId, partition: PartitionId) {
        if self.leftovers.get_mut(&partition).is_some_and(|leases| leases.remove(&lease) && leases.is_empty()) {
            self.leftovers.remove(&partition);
        }
    }
}
