//! Tells a storage node which leases have ended, so that it deletes the keys that are bound to them (`dhtctl setr
//! --lease`).
//!
//! This also reaches keys that were written before protocol level 0.8, or in a cluster whose viewleaders were founded anew. The
//! viewleaders know no places for those, so [`super::grant_questions`] can't.
//!
//! The node names the leases of its keys in its heartbeats. This member answers from its own applied state. That state
//! may be behind, but a lease that has ended there has ended for good. If this member has never seen a lease, it first
//! catches up with the group. Until then the keys stay.

use crate::raft::Group;
use std::collections::BTreeSet;
use types::LeaseId;
use viewcore::coordination::Leases;
use wire::v1;

/// The leases that the keys of one node are bound to.
#[derive(Debug, Default)]
pub(super) struct KeyLeases {
    /// Leases that were alive at the last check.
    alive: BTreeSet<LeaseId>,
    /// Leases that this member had never seen and could not check, because it failed to catch up. They are checked again.
    unknown: BTreeSet<LeaseId>,
    /// The number of leases that had ended at the last check. While it stays the same, `alive` need not be searched.
    ended_count: u64,
}

impl KeyLeases {
    /// Adds leases that the node has named, and returns all leases that have ended since the last check.
    pub(super) async fn check(
        &mut self,
        group: &Group,
        named: impl Iterator<Item = LeaseId>,
    ) -> Option<v1::LeasesEnded> {
        let mut named: BTreeSet<LeaseId> = named.chain(std::mem::take(&mut self.unknown)).collect();
        let is_unknown = |leases: &Leases, lease: &LeaseId| !leases.has_ended(*lease) && leases.get(*lease).is_none();
        let any_unknown = named.iter().any(|lease| is_unknown(group.lock_table().read().leases(), lease));
        // Fails if this member no longer leads.
        let is_current = any_unknown && group.read_barrier().await.is_ok();
        let table = group.lock_table().read();
        let leases = table.leases();
        let has_ended = |lease: &LeaseId| leases.has_ended(*lease) || is_current && is_unknown(leases, lease);
        let mut ended: Vec<u64> = named.extract_if(.., |lease| has_ended(lease)).map(|lease| lease.0).collect();
        if std::mem::replace(&mut self.ended_count, leases.ended_count()) != leases.ended_count() {
            ended.extend(self.alive.extract_if(.., |lease| leases.has_ended(*lease)).map(|lease| lease.0));
        }
        self.unknown = named.extract_if(.., |lease| is_unknown(leases, lease)).collect();
        self.alive.append(&mut named);
        (!ended.is_empty()).then_some(v1::LeasesEnded { leases: ended })
    }
}
