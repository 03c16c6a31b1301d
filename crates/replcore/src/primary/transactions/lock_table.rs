//! P22 (lock lifetime): which keys of a partition are locked, by whom, and until when.
//!
//! - For writers, a lock lasts from when its entry is appended until the entry that releases it is appended, because
//!   their conditions see appended entries.
//! - For readers, it begins with the vote: before that, the home can't have decided. It ends when the release is
//!   committed, because they see committed entries. So readers get their turn between any two transactions.
//!
//! A home locks its own keys only in memory. Such locks do not concern readers: until the decision is committed, the
//! old value is the right one.
//!
//! P76 (ranges in transactions): a home also locks the ranges that its transaction has listed, against writers of any key in
//! them. Those wait under the name of the range's prefix. P97 (pauses): a pause is such a lock too.
//!
//! A transaction with a fencing token also locks the token's name. Transactions with the same token share that lock. A
//! newer token waits for them, because their writes must not follow those of the newer token.
//!
//! The table belongs to one term of one primary, and entries are truncated only when that term is over. So a lock is
//! never taken back.

use crate::stable_hash::hash_table;
use bytes::Bytes;
use rustc_hash::FxHashMap;
use std::hash::{Hash, Hasher};
use types::{AttemptId, KeyRange};

/// A key, and whether it is locked exclusively, to write it, or shared, to read it.
pub(crate) type LockedKey = (Bytes, bool);

#[derive(Clone, Debug, Default)]
pub(crate) struct LockTable {
    by_key: FxHashMap<Bytes, Lock>,
    /// By the name of a fencing token: the attempts that have its newest token.
    fences: FxHashMap<Bytes, Vec<AttemptId>>,
    ranges: Vec<(AttemptId, KeyRange)>,
}

impl Hash for LockTable {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hash_table(&self.by_key, hasher);
        hash_table(&self.fences, hasher);
        self.ranges.hash(hasher);
    }
}

#[derive(Clone, Hash, Debug, Default)]
struct Lock {
    exclusive: Option<AttemptId>,
    /// Whether readers must wait for the holder of the exclusive lock, whose home may already have decided.
    exclusive_hides: bool,
    shared: Vec<AttemptId>,
    /// Exclusive locks whose release is not committed yet. They concern only readers.
    released: Vec<AttemptId>,
}

/// Why some keys can't be locked or written now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Conflict {
    /// The first locked key.
    pub(crate) key: Bytes,
    /// The holders of all locked keys.
    pub(crate) holders: Vec<AttemptId>,
}

impl LockTable {
    /// Whether other locks prevent these keys from being locked. The flag means an exclusive lock.
    pub(crate) fn conflict<'a>(&self, keys: impl IntoIterator<Item = (&'a Bytes, bool)>) -> Option<Conflict> {
        let mut conflict: Option<Conflict> = None;
        for (key, exclusive) in keys {
            for (holder, range) in self.ranges.iter().filter(|(_, range)| exclusive && range.contains(key)) {
                let found = conflict.get_or_insert_with(|| Conflict { key: range.prefix.clone(), holders: Vec::new() });
                found.holders.push(*holder);
            }
            let Some(lock) = self.by_key.get(key) else { continue };
            let shared = if exclusive { lock.shared.as_slice() } else { &[] };
            let mut holders = lock.exclusive.iter().chain(shared).copied().peekable();
            if holders.peek().is_some() {
                let found = conflict.get_or_insert_with(|| Conflict { key: key.clone(), holders: Vec::new() });
                found.holders.extend(holders);
            }
        }
        conflict
    }

    /// The first key of the range that an attempt may write.
    pub(crate) fn written_in(&self, range: &KeyRange) -> Option<Bytes> {
        let written = self.by_key.iter().filter(|(key, lock)| lock.exclusive.is_some() && range.contains(key));
        written.map(|(key, _)| key).min().cloned()
    }

    /// The locked keys of a range, in no particular order, each with whether an attempt may write it.
    pub(crate) fn locked_in(&self, range: &KeyRange) -> impl Iterator<Item = (&Bytes, bool)> {
        self.by_key.iter().filter(|(key, _)| range.contains(key)).map(|(key, lock)| (key, lock.exclusive.is_some()))
    }

    /// Locks a range against writers.
    pub(crate) fn lock_range(&mut self, attempt: AttemptId, range: KeyRange) {
        self.ranges.push((attempt, range));
    }

    /// Returns the names under which writers have waited for the attempt's ranges.
    pub(crate) fn release_ranges(&mut self, attempt: AttemptId) -> Vec<Bytes> {
        self.ranges.extract_if(.., |(holder, _)| *holder == attempt).map(|(_, range)| range.prefix).collect()
    }

    /// Whether attempts with the newest token of this name prevent a newer one from being used.
    pub(crate) fn fence_conflict(&self, name: &Bytes) -> Option<Conflict> {
        let holders = self.fences.get(name)?.clone();
        Some(Conflict { key: name.clone(), holders })
    }

    /// Locks free keys against writers, and the name of the attempt's fencing token.
    pub(crate) fn lock(&mut self, attempt: AttemptId, keys: &[LockedKey], fence: Option<&Bytes>) {
        for (key, exclusive) in keys {
            let lock = self.by_key.entry(key.clone()).or_default();
            if *exclusive {
                (lock.exclusive, lock.exclusive_hides) = (Some(attempt), false);
            } else {
                lock.shared.push(attempt);
            }
        }
        if let Some(name) = fence {
            self.fences.entry(name.clone()).or_default().push(attempt);
        }
    }

    /// From now on the attempt's home may decide. Readers of the keys that it has locked exclusively must wait.
    pub(crate) fn hide(&mut self, attempt: AttemptId, keys: &[LockedKey]) {
        for (key, _) in keys {
            if let Some(lock) = self.by_key.get_mut(key).filter(|lock| lock.exclusive == Some(attempt)) {
                lock.exclusive_hides = true;
            }
        }
    }

    /// The release is appended, or there is nothing to release in the log. Writers may continue.
    pub(crate) fn release(&mut self, attempt: AttemptId, keys: &[LockedKey], fence: Option<&Bytes>) {
        for (key, exclusive) in keys {
            let Some(lock) = self.by_key.get_mut(key) else { continue };
            if *exclusive {
                if lock.exclusive.take_if(|holder| *holder == attempt).is_some() && lock.exclusive_hides {
                    lock.released.push(attempt);
                }
            } else {
                lock.shared.retain(|holder| *holder != attempt);
            }
            self.remove_if_free(key);
        }
        if let Some(name) = fence
            && let Some(holders) = self.fences.get_mut(name)
        {
            holders.retain(|holder| *holder != attempt);
            if holders.is_empty() {
                self.fences.remove(name);
            }
        }
    }

    /// The release is committed. Readers may continue.
    pub(crate) fn on_release_committed(&mut self, attempt: AttemptId, keys: &[LockedKey]) {
        for (key, _) in keys {
            if let Some(lock) = self.by_key.get_mut(key) {
                lock.released.retain(|holder| *holder != attempt);
                self.remove_if_free(key);
            }
        }
    }

    fn remove_if_free(&mut self, key: &Bytes) {
        let is_free = |lock: &Lock| lock.exclusive.is_none() && lock.shared.is_empty() && lock.released.is_empty();
        if self.by_key.get(key).is_some_and(is_free) {
            self.by_key.remove(key);
        }
    }

    /// Whether readers of the key must wait.
    pub(crate) fn hides(&self, key: &Bytes) -> bool {
        self.by_key.get(key).is_some_and(Lock::hides)
    }

    /// The attempts for which readers wait, with repetitions.
    pub(crate) fn hiding_attempts(&self) -> impl Iterator<Item = AttemptId> {
        let locks = self.by_key.values();
        locks.flat_map(|lock| lock.exclusive.iter().filter(|_| lock.exclusive_hides).chain(&lock.released)).copied()
    }

    /// All keys whose readers must wait, in no particular order.
    pub(crate) fn hidden(&self) -> impl Iterator<Item = &Bytes> {
        self.by_key.iter().filter(|(_, lock)| lock.hides()).map(|(key, _)| key)
    }
}

impl Lock {
    fn hides(&self) -> bool {
        self.exclusive.is_some() && self.exclusive_hides || !self.released.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{PartitionId, Term};

    fn attempt(counter: u64) -> AttemptId {
        AttemptId { home: PartitionId(1), term: Term(1), counter }
    }

    fn keys(names: &[(&str, bool)]) -> Vec<LockedKey> {
        names.iter().map(|(name, exclusive)| (Bytes::copy_from_slice(name.as_bytes()), *exclusive)).collect()
    }

    fn holders(locks: &LockTable, names: &[(&str, bool)]) -> Vec<AttemptId> {
        let keys = keys(names);
        locks.conflict(keys.iter().map(|(key, exclusive)| (key, *exclusive))).map_or(Vec::new(), |c| c.holders)
    }

    /// Guards against readers that exclude each other, and writers that do not.
    #[test]
    fn only_shared_locks_can_be_shared() {
        let mut locks = LockTable::default();
        locks.lock(attempt(1), &keys(&[("a", false), ("b", true)]), None);
        assert_eq!(holders(&locks, &[("a", false), ("c", true)]), []);
        assert_eq!(holders(&locks, &[("c", true), ("a", true), ("b", false)]), [attempt(1), attempt(1)]);
        locks.lock(attempt(2), &keys(&[("a", false)]), None);
        assert_eq!(holders(&locks, &[("a", true)]), [attempt(1), attempt(2)]);
        locks.release(attempt(1), &keys(&[("a", false), ("b", true)]), None);
        assert_eq!(holders(&locks, &[("a", true), ("b", true)]), [attempt(2)]);
    }

    /// Guards against a lock that ends too early for readers, or never.
    #[test]
    fn readers_wait_until_the_release_is_committed() {
        let mut locks = LockTable::default();
        let held = keys(&[("a", true), ("b", false)]);
        locks.lock(attempt(1), &held, None);
        locks.hide(attempt(1), &held);
        assert!(locks.hides(&held[0].0) && !locks.hides(&held[1].0));
        locks.release(attempt(1), &held, None);
        assert_eq!(holders(&locks, &[("a", true), ("b", true)]), []);
        locks.lock(attempt(2), &keys(&[("a", false)]), None);
        assert!(locks.hides(&held[0].0));
        locks.on_release_committed(attempt(1), &held);
        assert!(!locks.hides(&held[0].0));
        locks.release(attempt(2), &keys(&[("a", false)]), None);
        assert!(locks.by_key.is_empty());
    }

    /// Guards against readers that wait for nothing: for a home's own locks, or before a participant has voted.
    #[test]
    fn locks_without_a_vote_do_not_concern_readers() {
        let mut locks = LockTable::default();
        let held = keys(&[("a", true)]);
        locks.lock(attempt(1), &held, None);
        assert!(!locks.hides(&held[0].0));
        locks.release(attempt(1), &held, None);
        assert!(!locks.hides(&held[0].0) && locks.by_key.is_empty());
    }
}
