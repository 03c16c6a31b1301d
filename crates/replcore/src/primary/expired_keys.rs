//! P31 (expired keys): a request that meets a key whose TTL is over deletes it, and is answered once that is committed.
//!
//! Hiding the key would not be enough: the next primary may have another time, and would show it again.
//!
//! A write looks at the end of the log and goes on at once, because its answer waits for the deletion anyway (P12,
//! conditions see appended entries). A read looks at what is committed, and waits.

use super::transactions::Conflict;
use super::{Primary, key_expiry};
use crate::local_replica::LocalReplica;
use crate::state::{State, StateDamaged};
use bytes::Bytes;
use types::{Batch, Lifetime, RecordKey, Seq, Time};

/// The most keys that one request deletes at a time.
const KEYS_MAX: usize = 256;

/// Whether a key may be shown, from the best case to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Ttl {
    /// It has none, or it is not over.
    Running,
    Over,
    /// P30 (agreed time): the node can't tell until other servers have answered. The client should try again.
    InDoubt,
}

impl Ttl {
    fn of(lifetime: Option<Lifetime>, state: &dyn State) -> Ttl {
        if matches!(lifetime, Some(Lifetime::Until(_))) { Ttl::at(lifetime, state.time()) } else { Ttl::Running }
    }

    pub(super) fn at(lifetime: Option<Lifetime>, time: Time) -> Ttl {
        let Some(Lifetime::Until(end_ms)) = lifetime else { return Ttl::Running };
        match time {
            time if end_ms < time.earliest_ms => Ttl::Over,
            time if end_ms < time.latest_ms && !time.is_settled => Ttl::InDoubt,
            _ => Ttl::Running,
        }
    }
}

/// A TTL that doesn't end before this is running at that time.
pub(super) fn over_before_ms(time: Time) -> u64 {
    if time.is_settled { time.earliest_ms } else { time.latest_ms }
}

/// Why a write can't go on.
pub(super) enum Obstacle {
    /// A transaction has locked this key, or a range with it. The key must be deleted first.
    Locked(Bytes, Conflict),
    TimeInDoubt,
}

impl Primary {
    /// Appends the deletion of those keys whose TTL is over at the end of the log.
    pub(super) fn delete_expired<'a>(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        keys: impl IntoIterator<Item = &'a Bytes>,
    ) -> Result<Option<Obstacle>, StateDamaged> {
        let (mut expired, mut obstacle) = (Vec::new(), None);
        for key in keys.into_iter().filter(|key| self.key_expiry.may_be_over(&local.data, state, key)) {
            let (Some(version), _) = local.data.newest_version(&RecordKey::user(key.clone()), state)? else { continue };
            match Ttl::of(key_expiry::lifetime(&local.data, state, key, version)?, state) {
                Ttl::Running => {}
                Ttl::InDoubt => obstacle = Some(Obstacle::TimeInDoubt),
                Ttl::Over => match self.transactions.locks.conflict([(key, true)]) {
                    Some(conflict) => obstacle = obstacle.or(Some(Obstacle::Locked(key.clone(), conflict))),
                    None => expired.push((key.clone(), version)),
                },
            }
        }
        for keys in expired.chunks(KEYS_MAX) {
            self.append_expiry(local, state, keys.to_vec())?;
        }
        Ok(obstacle)
    }

    /// Appends the deletion of these versions, unless they are locked or replaced.
    pub(super) fn append_expiry(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        keys: Vec<(Bytes, Seq)>,
    ) -> Result<(), StateDamaged> {
        let changes = self.key_expiry.on_expired(local, &self.transactions.locks, state, keys)?;
        if !changes.is_empty() {
            self.append(local, Batch { changes, ..Batch::default() });
        }
        Ok(())
    }

    /// P94 (no orphans): appends the deletion of the hidden records whose keys were deleted or overwritten since the last flush.
    pub(super) fn delete_orphans(&mut self, local: &mut LocalReplica, state: &dyn State) -> Result<(), StateDamaged> {
        for orphans in self.key_expiry.take_orphans(&local.data, state)?.chunks(KEYS_MAX) {
            self.append_expiry(local, state, orphans.to_vec())?;
        }
        Ok(())
    }

    /// The TTL of the key's committed version.
    pub(super) fn committed_ttl(
        &self,
        local: &LocalReplica,
        state: &dyn State,
        key: &Bytes,
    ) -> Result<Ttl, StateDamaged> {
        Ok(Ttl::of(self.lifetime_if_due(local, state, key)?, state))
    }

    /// The lifetime of the key's committed version, unless it is certainly not over.
    fn lifetime_if_due(
        &self,
        local: &LocalReplica,
        state: &dyn State,
        key: &Bytes,
    ) -> Result<Option<Lifetime>, StateDamaged> {
        if !self.key_expiry.may_be_over(&local.data, state, key) {
            return Ok(None);
        }
        let Some(version) = local.data.committed_version(&RecordKey::user(key.clone()), state)? else {
            return Ok(None);
        };
        key_expiry::committed_lifetime(&local.data, state, key, version)
    }

    /// The TTL of the key's version at the end of the log.
    pub(super) fn newest_ttl(&self, local: &LocalReplica, state: &dyn State, key: &Bytes) -> Result<Ttl, StateDamaged> {
        if !self.key_expiry.may_be_over(&local.data, state, key) {
            return Ok(Ttl::Running);
        }
        let (Some(version), _) = local.data.newest_version(&RecordKey::user(key.clone()), state)? else {
            return Ok(Ttl::Running);
        };
        Ok(Ttl::of(key_expiry::lifetime(&local.data, state, key, version)?, state))
    }

    /// The place of the first key that a reader must not see, and the worst reason. After [`Ttl::Over`], another commit
    /// will follow, and the reader should look again. TTLs that don't end before `as_of_ms` count as running.
    pub(super) fn expire_for_reader<'a>(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        keys: impl IntoIterator<Item = &'a Bytes>,
        as_of_ms: Option<u64>,
    ) -> Result<Option<(usize, Ttl)>, StateDamaged> {
        let (mut found, mut expired): (Option<(usize, Ttl)>, Vec<&Bytes>) = (None, Vec::new());
        for (place, key) in keys.into_iter().enumerate() {
            let counts = |lifetime: &Lifetime| {
                as_of_ms.is_none_or(|ms| Ttl::at(Some(*lifetime), Time::exactly(ms)) == Ttl::Over)
            };
            let ttl = Ttl::of(self.lifetime_if_due(local, state, key)?.filter(counts), state);
            if ttl != Ttl::Running && expired.len() < KEYS_MAX {
                found = Some(found.map_or((place, ttl), |(first, worst)| (first, worst.max(ttl))));
                expired.push(key);
            }
        }
        self.delete_when_unlocked(local, state, expired)?;
        Ok(found)
    }

    /// As [`Primary::delete_expired`], but waits for a locked key without a request.
    pub(super) fn delete_when_unlocked(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        keys: Vec<&Bytes>,
    ) -> Result<(), StateDamaged> {
        if let Some(Obstacle::Locked(key, conflict)) = self.delete_expired(local, state, keys)? {
            self.transactions.wait_to_expire(key, conflict.key);
        }
        Ok(())
    }
}
