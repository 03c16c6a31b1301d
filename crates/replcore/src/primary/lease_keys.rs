//! P89 (keys of leases): deletes the keys of a lease that has ended, and reports when they are gone.
//!
//! No check that begins from now on finds the lease alive. So only checks and transactions that hide keys already can still bind one
//! to it. When those are over, the primary deletes what it finds. The report is a read: it leaves once a majority has confirmed the
//! term, and the log is committed up to its end.

use super::read_queue::{ReadKind, WaitingRead};
use super::{Deletion, Primary, key_expiry};
use crate::local_replica::LocalReplica;
use crate::state::{State, StateDamaged};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use types::{AttemptId, Expiry, LeaseId, Lifetime, RecordKey, RecordKind, Seq};

/// The most keys of one lease that one entry deletes.
const KEYS_MAX: usize = 1024;

impl Primary {
    pub(super) fn on_lease_ended(&mut self, lease: LeaseId) {
        let attempts = self.hiding_attempts().collect();
        self.ended_leases.entry(lease).or_insert(Deletion { attempts, appended: Seq(0), is_done: false });
    }

    /// Takes the next step for each lease that has ended.
    pub(super) fn delete_keys_of_leases(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
    ) -> Result<(), StateDamaged> {
        if self.ended_leases.is_empty() || !self.key_expiry.has_listed() {
            return Ok(());
        }
        let hiding: BTreeSet<AttemptId> = self.hiding_attempts().collect();
        let mut newest = None;
        for (lease, mut deletion) in std::mem::take(&mut self.ended_leases) {
            deletion.attempts.retain(|attempt| hiding.contains(attempt));
            let waits = deletion.is_done || !deletion.attempts.is_empty() || deletion.appended > local.data.committed;
            if !waits && !self.has_too_much_uncommitted(local) {
                let newest = newest.get_or_insert_with(|| newest_keys(local));
                let keys = keys_of(local, state, lease, newest.remove(&lease).unwrap_or_default())?;
                deletion.is_done = keys.is_empty();
                if deletion.is_done {
                    let kind = ReadKind::KeysGone { lease, seen: local.data.log.last().seq };
                    self.reads.push(WaitingRead::without_client(kind));
                } else {
                    // Locked keys stay. The event that unlocks them is followed by another flush.
                    self.append_expiry(local, state, keys)?;
                    deletion.appended = local.data.log.last().seq;
                }
            }
            self.ended_leases.insert(lease, deletion);
        }
        Ok(())
    }
}

/// The keys of each lease among the newest changes, for which the driver may have no timers yet.
fn newest_keys(local: &LocalReplica) -> BTreeMap<LeaseId, BTreeSet<Bytes>> {
    let mut keys: BTreeMap<LeaseId, BTreeSet<Bytes>> = BTreeMap::new();
    for (key, version) in local.data.overlay.newest_of(RecordKind::Expiry) {
        if let Some(Ok(Expiry { lifetime: Lifetime::Lease(lease), .. })) = version.value.as_ref().map(Expiry::decode) {
            keys.entry(lease).or_default().insert(key.clone());
        }
    }
    keys
}

/// Some of the keys that are bound to the lease at the end of the log, with their versions.
fn keys_of(
    local: &LocalReplica,
    state: &dyn State,
    lease: LeaseId,
    newest: BTreeSet<Bytes>,
) -> Result<Vec<(Bytes, Seq)>, StateDamaged> {
    let mut keys = BTreeMap::new();
    for key in state.keys_of_lease(lease).chain(newest) {
        if let (Some(version), _) = local.data.newest_version(&RecordKey::user(key.clone()), state)?
            && key_expiry::lifetime(&local.data, state, &key, version)? == Some(Lifetime::Lease(lease))
        {
            keys.insert(key, version);
            if keys.len() == KEYS_MAX {
                break;
            }
        }
    }
    Ok(keys.into_iter().collect())
}
