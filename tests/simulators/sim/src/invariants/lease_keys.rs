//! P89 (keys of leases): no key is bound to a lease that has ended, and a partition that has reported a lease's keys gone has none.

use super::site::Verdict;
use crate::event_queue::{MS, Micros};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use types::{Batch, Entry, Expiry, LeaseId, Lifetime, PartitionId, RecordKind, RequestId};

#[derive(Debug, Default)]
pub(super) struct LeaseKeys {
    /// The lease of each request that has one, and when it was sent.
    asked: BTreeMap<RequestId, (LeaseId, Micros)>,
    /// Leases that a node at level 0.7 may have bound keys to, without asking.
    unchecked: BTreeSet<LeaseId>,
    bound: BTreeMap<(PartitionId, Bytes), LeaseId>,
    reported: BTreeSet<(PartitionId, LeaseId)>,
}

impl LeaseKeys {
    pub(super) fn asked(&mut self, request: RequestId, lease: LeaseId, now: Micros) {
        self.asked.insert(request, (lease, now));
    }

    pub(super) fn arrived_at_level_0_7(&mut self, request: RequestId) {
        self.unchecked.extend(self.asked.get(&request).map(|(lease, _)| *lease));
    }

    pub(super) fn committed(&mut self, partition: PartitionId, entry: &Entry) -> Verdict {
        let batch = Batch::decode(&entry.payload).map_err(|error| format!("{entry:?}: {error}"))?;
        if let Some((lease, sent_at)) = batch.request.and_then(|request| self.asked.get(&request.id))
            && lease.0 * MS <= *sent_at
            && !self.unchecked.contains(lease)
        {
            return Err(format!("{entry:?} was sent after the end of {lease}"));
        }
        for change in batch.changes {
            let place = (partition, change.key.name);
            match (change.key.kind, change.value.as_ref().map(Expiry::decode)) {
                (RecordKind::User, _) => drop(self.bound.remove(&place)),
                (RecordKind::Expiry, Some(Ok(Expiry { lifetime: Lifetime::Lease(lease), .. }))) => {
                    if self.reported.contains(&(partition, lease)) && !self.unchecked.contains(&lease) {
                        return Err(format!("{entry:?} binds a key to {lease}, whose keys were reported gone"));
                    }
                    self.bound.insert(place, lease);
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn keys_gone(&mut self, partition: PartitionId, lease: LeaseId) -> Verdict {
        self.reported.insert((partition, lease));
        match self.bound.iter().find(|((of, _), bound_to)| *of == partition && **bound_to == lease) {
            Some(((_, key), _)) if !self.unchecked.contains(&lease) => Err(format!("{key:?} of {lease} is not gone")),
            _ => Ok(()),
        }
    }
}
