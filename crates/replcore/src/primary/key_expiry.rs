//! Keys with a limited lifetime.
//!
//! A put with a lifetime also writes a hidden record, which contains the key's version and the lifetime. The replica
//! has no clock. When the put is committed, the replica asks the driver to start a timer ([`Effect::StartKeyTimer`]).
//! When the timer runs out, the driver says so ([`Event::KeysExpired`](crate::Event::KeysExpired)), and the primary
//! appends an entry that deletes the key. So once a client has seen that the key is gone, no client sees it again.
//!
//! - **Never early.** P12 (conditions see appended entries): the key is deleted only if it still has the version whose
//!   timer has run out. Another put creates another version, and needs nothing else to end the old lifetime.
//! - **Never served late.** The hidden record contains the time of day at which the lifetime ends, so it goes on after a
//!   takeover. Timers run only at the primary, and may be late. A request that is faster deletes the key itself
//!   (`expired_keys.rs`). Records of earlier versions contain a duration instead: only a timer ends those, and a takeover
//!   restarts it.
//! - **Edits** of a key, such as an increment, create a new version with the rest of the old lifetime.
//! - **Leases.** The lifetime can be that of a lease. Then the driver waits until the viewleaders say that the lease
//!   has ended, and takeovers here make no difference. `lease_keys.rs` is faster, for the keys that the viewleaders know of.
//! - **Locked keys** expire after their transaction.
//! - **Orphans.** P94 (no orphans): if a key is deleted, or written again without a lifetime, its hidden record is an *orphan*. An
//!   entry of its own deletes it, in the same flush. It can't be the client's entry: watchers recognise an expiry by an entry that
//!   deletes both records.
//!
//! When a term begins to serve, the primary reads the hidden records page by page, like a scan. The timer of an orphan among them is
//! due at once, so the driver sets the pace at which they go.

use super::transactions::LockTable;
use crate::effect::Effect;
use crate::local_replica::LocalReplica;
use crate::outbox::Outbox;
use crate::partition_data::PartitionData;
use crate::state::{State, StateDamaged};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use types::{Change, Expiry, Lifetime, Page, Record, RecordKey, RecordKind, Seq};

/// What the driver will be told about timers.
#[derive(Clone, Hash, Debug, Default)]
pub(super) struct KeyExpiry {
    /// Timers to start or stop once an entry is committed, in the order of the log.
    appended: VecDeque<(Seq, Effect)>,
    /// Whether the driver has a timer for each lifetime of earlier terms.
    has_listed: bool,
    /// Whether a lifetime has begun or ended in this term.
    has_changed: bool,
    /// Whether earlier terms have left a lifetime.
    has_inherited: bool,
    /// Keys that were written or deleted since the last flush, while their hidden records were left alone.
    replaced: Vec<Bytes>,
}

fn hidden_record(key: &Bytes) -> RecordKey {
    RecordKey { kind: RecordKind::Expiry, name: key.clone() }
}

/// Gives a key a lifetime. [`KeyExpiry::begin`] adds the version, which nobody knows before the entry is appended.
pub(super) fn hidden_change(key: &Bytes, lifetime: Lifetime) -> Change {
    Change { key: hidden_record(key), value: Some(Expiry { version: Seq(0), lifetime }.encode()) }
}

/// The lifetime of this version of a key, as of the end of the log. `None`: it lives forever.
pub(super) fn lifetime(
    data: &PartitionData,
    state: &dyn State,
    key: &Bytes,
    version: Seq,
) -> Result<Option<Lifetime>, StateDamaged> {
    Ok(newest_expiry(data, state, key)?.filter(|expiry| expiry.version == version).map(|expiry| expiry.lifetime))
}

/// The lifetime that this version of a key had before an entry that is not committed yet.
pub(super) fn lifetime_before(
    data: &PartitionData,
    state: &dyn State,
    key: &Bytes,
    version: Seq,
    seq: Seq,
) -> Result<Option<Lifetime>, StateDamaged> {
    lifetime_in(data.record_before(&hidden_record(key), seq, state)?, version)
}

/// The record of an earlier version may still be there.
fn lifetime_in(hidden: Option<Record>, version: Seq) -> Result<Option<Lifetime>, StateDamaged> {
    let expiry = hidden.map(|record| Expiry::decode(&record.value)).transpose().map_err(|_| StateDamaged)?;
    Ok(expiry.filter(|expiry| expiry.version == version).map(|expiry| expiry.lifetime))
}

/// The key's hidden record as of the end of the log. It may be an orphan.
fn newest_expiry(data: &PartitionData, state: &dyn State, key: &Bytes) -> Result<Option<Expiry>, StateDamaged> {
    let (hidden, _) = data.newest(&hidden_record(key), state)?;
    hidden.map(|record| Expiry::decode(&record.value)).transpose().map_err(|_| StateDamaged)
}

/// Whether the key has this version at the end of the log.
fn is_current(data: &PartitionData, state: &dyn State, key: &Bytes, version: Seq) -> Result<bool, StateDamaged> {
    Ok(data.newest_version(&RecordKey::user(key.clone()), state)?.0 == Some(version))
}

impl KeyExpiry {
    /// Starts a timer for each hidden record of a page.
    pub(super) fn start_timers(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        page: Page,
    ) -> Result<(), StateDamaged> {
        for item in page.items {
            self.has_inherited = true;
            let mut expiry = item.value.and_then(|value| Expiry::decode(&value).ok()).ok_or(StateDamaged)?;
            if !is_current(&local.data, state, &item.name, expiry.version)? {
                expiry.lifetime = Lifetime::Until(0);
            }
            local.outbox.push(Effect::StartKeyTimer { key: item.name, expiry });
        }
        Ok(())
    }

    /// The timers for the last page of hidden records are started.
    pub(super) fn on_listed(&mut self) {
        self.has_listed = true;
    }

    pub(super) fn has_listed(&self) -> bool {
        self.has_listed
    }

    /// False if the partition has certainly had no lifetime in this term.
    pub(super) fn may_have_any(&self) -> bool {
        self.has_changed || self.has_inherited || !self.has_listed
    }

    /// False if the key's TTL is certainly not over. This reads nothing from the state.
    pub(super) fn may_be_over(&self, data: &PartitionData, state: &dyn State, key: &Bytes) -> bool {
        // The driver may not have heard of the newest changes yet.
        let is_new = || self.has_changed && data.overlay.newest(&hidden_record(key)).is_some();
        !self.has_listed || state.may_have_expired(key) || is_new()
    }

    /// Everything up to this entry is committed.
    pub(super) fn on_commit(&mut self, through: Seq, outbox: &mut Outbox) {
        while let Some((_, effect)) = self.appended.pop_front_if(|(seq, _)| *seq <= through) {
            outbox.push(effect);
        }
    }

    /// These changes are about to be appended: the lifetimes among them belong to the versions that they create.
    pub(super) fn begin(&mut self, changes: &mut [Change], version: Seq) {
        if self.may_have_any() {
            self.note_replaced(changes);
        }
        for change in changes.iter_mut().filter(|change| change.key.kind == RecordKind::Expiry) {
            self.has_changed = true;
            let Some(Ok(Expiry { lifetime, .. })) = change.value.as_ref().map(Expiry::decode) else { continue };
            let expiry = Expiry { version, lifetime };
            change.value = Some(expiry.encode());
            self.appended.push_back((version, Effect::StartKeyTimer { key: change.key.name.clone(), expiry }));
        }
    }

    /// A change of a hidden record directly follows that of its key.
    fn note_replaced(&mut self, changes: &[Change]) {
        for (place, change) in changes.iter().enumerate().filter(|(_, change)| change.key.kind == RecordKind::User) {
            let is_own_record = |next: &Change| next.key.kind == RecordKind::Expiry && next.key.name == change.key.name;
            if !changes.get(place + 1).is_some_and(is_own_record) {
                self.replaced.push(change.key.name.clone());
            }
        }
    }

    /// P94 (no orphans): the orphans that entries have made since the last call, with the versions that they belonged to.
    pub(super) fn take_orphans(
        &mut self,
        data: &PartitionData,
        state: &dyn State,
    ) -> Result<Vec<(Bytes, Seq)>, StateDamaged> {
        let mut orphans = Vec::new();
        for key in std::mem::take(&mut self.replaced) {
            // The driver may not have heard of the newest changes yet.
            let may_have_record =
                !self.has_listed || state.may_have_timer(&key) || data.overlay.newest(&hidden_record(&key)).is_some();
            if may_have_record
                && let Some(Expiry { version, .. }) = newest_expiry(data, state, &key)?
                && !is_current(data, state, &key, version)?
            {
                orphans.push((key, version));
            }
        }
        Ok(orphans)
    }

    /// The timers of these keys have run out, or their versions are replaced. Returns the changes to append as the next entry.
    pub(super) fn on_expired(
        &mut self,
        local: &mut LocalReplica,
        locks: &LockTable,
        state: &dyn State,
        keys: Vec<(Bytes, Seq)>,
    ) -> Result<Vec<Change>, StateDamaged> {
        // A key has one timer, that of its greatest version.
        let keys: BTreeMap<Bytes, Seq> = keys.into_iter().collect();
        let (mut changes, mut expired, mut outdated) = (Vec::new(), Vec::new(), Vec::new());
        for (key, version) in keys {
            if is_current(&local.data, state, &key, version)? {
                if locks.conflict([(&key, true)]).is_some() {
                    continue; // the driver will ask again
                }
                changes.push(Change { key: RecordKey::user(key.clone()), value: None });
                changes.push(Change { key: hidden_record(&key), value: None });
                expired.push((key, version));
                continue;
            }
            // The key was written or deleted since. The hidden record may belong to another version by now.
            if newest_expiry(&local.data, state, &key)?.is_some_and(|expiry| expiry.version == version) {
                changes.push(Change { key: hidden_record(&key), value: None });
                expired.push((key, version));
            } else {
                outdated.push((key, version));
            }
        }
        if !outdated.is_empty() {
            local.outbox.push(Effect::StopKeyTimers { keys: outdated });
        }
        if !changes.is_empty() {
            let seq = local.data.log.last().seq.next();
            self.appended.push_back((seq, Effect::StopKeyTimers { keys: expired }));
        }
        Ok(changes)
    }
}

/// The lifetime of this committed version of a key, if it expires.
pub(super) fn committed_lifetime(
    data: &PartitionData,
    state: &dyn State,
    key: &Bytes,
    version: Seq,
) -> Result<Option<Lifetime>, StateDamaged> {
    lifetime_in(data.committed_record(&hidden_record(key), state)?, version)
}
