//! Tracks when keys expire: one timer for each version with a lifetime.
//!
//! Timers are ordered by when they are due, so that the shard sleeps until the first one. A TTL ends at a time of day, so those
//! timers follow the wall clock when it jumps. If there are too many timers, those that end last move to a
//! [file](super::distant_timers). A timer in the file can't be stopped. Such timers are pruned when they are many; one that fires
//! is ignored by the replica. The timers of leases stay in memory, and the replicas make room for them.
//!
//! A timer stays until its replica stops it, and fires repeatedly until then. So a refused proposal to delete a key costs nothing
//! but time. A key that is bound to a lease expires when the viewleaders report that the lease has ended, and not before.

use super::distant_timers::{DistantTimer, DistantTimers};
use crate::basics::clock::{Clock, Moment};
use bytes::Bytes;
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use types::{Expiry, LeaseId, Lifetime, Seq, Time};

/// The most keys that one burst proposes to delete. Each costs a read of the engine.
const KEYS_MAX: usize = 256;
/// A timer that has fired fires again after this time, unless its replica stops it. A failed write to the file is retried after
/// the same time.
const RETRY_MS: u64 = 5_000;
/// The wall clock may jump, so the shard reads it at least this often while a TTL runs.
const SLEEP_MAX_MS: u64 = 1_000;
/// The pause between two blocks of the file that an idle shard prunes.
const PRUNE_EVERY_MS: u64 = 2;
/// The memory of a timer, without its key.
const TIMER_BYTES: usize = 224;

/// The timers of a shard. A key is named by its replica's slot and its bytes.
#[derive(Debug, Default)]
pub(crate) struct ExpiryTimers {
    /// Timers that wait for a moment of the steady clock. These include all timers that have fired.
    due: BTreeSet<(Moment, usize, Bytes)>,
    /// Timers that wait for a time of day, in milliseconds since 1970.
    ends: BTreeSet<(u64, usize, Bytes)>,
    keys: FxHashMap<usize, FxHashMap<Bytes, Timer>>,
    leases: BTreeMap<LeaseId, LeaseKeys>,
    /// Leases that began (true) or ceased (false) to have keys here.
    lease_changes: Vec<(LeaseId, bool)>,
    /// The memory that the timers of TTLs take, and its limit.
    bytes: usize,
    bytes_max: usize,
    /// The memory of all other timers, which can't move to the file.
    pinned_bytes: usize,
    distant: DistantTimers,
    /// How many timers in the file their replicas have stopped since the last sweep of the file began, at most.
    stopped_in_file: usize,
    /// By slot: how often its replica has ceased to serve.
    tenures: FxHashMap<usize, u32>,
    /// How many timers in the file are still to be checked, because most timers there belong to replaced versions.
    to_prune: usize,
    /// The file could not be written, and is left alone until then.
    paused_until: Option<Moment>,
}

#[derive(Clone, Copy, Debug)]
struct Timer {
    version: Seq,
    /// When the timer fires next. `None` while it waits for its time of day, or for the end of its lease.
    due: Option<Moment>,
    lifetime: Lifetime,
}

impl Timer {
    fn lease(&self) -> Option<LeaseId> {
        if let Lifetime::Lease(lease) = self.lifetime { Some(lease) } else { None }
    }
}

/// The timers of one replica, for its queries during a step.
pub(crate) struct SlotTimers<'a> {
    timers: &'a ExpiryTimers,
    slot: usize,
    clock: &'a Clock,
}

impl SlotTimers<'_> {
    pub(crate) fn time(&self) -> Time {
        self.clock.time()
    }

    pub(crate) fn keys_of_lease(&self, lease: LeaseId) -> impl Iterator<Item = Bytes> {
        let own = (self.slot, Bytes::new())..(self.slot + 1, Bytes::new());
        let keys = self.timers.leases.get(&lease).map(|bound| bound.keys.range(own));
        keys.into_iter().flatten().map(|(_, key)| key.clone())
    }

    /// True for every key while there are timers in the file.
    pub(crate) fn may_have_timer(&self, key: &Bytes) -> bool {
        self.timers.has_file() || self.timers.keys.get(&self.slot).is_some_and(|timers| timers.contains_key(key))
    }

    /// P31 (expired keys): whether the key's TTL may have ended. This is true for every key if a timer in the file may be due.
    pub(crate) fn may_have_expired(&self, key: &Bytes) -> bool {
        let timer = self.timers.keys.get(&self.slot).and_then(|timers| timers.get(key));
        matches!(timer, Some(Timer { lifetime: Lifetime::Until(end_ms), .. }) if *end_ms <= self.time().latest_ms)
            || self.timers.distant.first_end_ms().is_some_and(|end_ms| end_ms <= self.time().latest_ms)
    }
}

/// The keys that are bound to one lease.
#[derive(Debug, Default)]
struct LeaseKeys {
    keys: BTreeSet<(usize, Bytes)>,
    has_ended: bool,
}

impl ExpiryTimers {
    /// Timers beyond `bytes_max` go to a file in `directory`.
    pub(crate) fn new(bytes_max: usize, directory: PathBuf) -> ExpiryTimers {
        ExpiryTimers { bytes_max, distant: DistantTimers::new(directory), ..ExpiryTimers::default() }
    }

    pub(crate) fn of<'a>(&'a self, slot: usize, clock: &'a Clock) -> SlotTimers<'a> {
        SlotTimers { timers: self, slot, clock }
    }

    /// Starts the lifetime of a version, unless a later version of the key is known.
    pub(crate) fn begin(&mut self, slot: usize, key: &Bytes, expiry: Expiry, now: Moment) {
        let known = self.keys.get(&slot).and_then(|timers| timers.get_key_value(key));
        let known = known.map(|(key, timer)| (key.clone(), *timer));
        if known.as_ref().is_some_and(|(_, timer)| timer.version >= expiry.version) {
            return;
        }
        // A copy: the key is a slice of its log entry, and would keep the whole entry in memory.
        let key = known.as_ref().map_or_else(|| Bytes::copy_from_slice(key), |(key, _)| key.clone());
        let (due, lease) = match expiry.lifetime {
            Lifetime::Milliseconds(ttl_ms) => (Some(now.after_ms(ttl_ms)), None),
            Lifetime::Until(_) => (None, None),
            Lifetime::Lease(lease) => (self.bind(lease, slot, &key).then_some(now), Some(lease)),
        };
        if let Some((key, timer)) = known {
            self.unschedule(slot, key, timer, lease);
        }
        if let Some(due) = due {
            self.due.insert((due, slot, key.clone()));
        }
        if let Lifetime::Until(end_ms) = expiry.lifetime {
            self.ends.insert((end_ms, slot, key.clone()));
            self.bytes += TIMER_BYTES + key.len();
        } else {
            self.pinned_bytes += TIMER_BYTES + key.len();
        }
        self.keys
            .entry(slot)
            .or_default()
            .insert(key, Timer { version: expiry.version, due, lifetime: expiry.lifetime });
    }

    /// Binds a key to a lease. Returns whether the lease has ended already.
    fn bind(&mut self, lease: LeaseId, slot: usize, key: &Bytes) -> bool {
        let bound = self.leases.entry(lease).or_default();
        if bound.keys.is_empty() {
            self.lease_changes.push((lease, true));
        }
        bound.keys.insert((slot, key.clone()));
        bound.has_ended
    }

    /// Removes a timer from `due` and `ends`. Also unbinds the key from its lease, unless that lease is `stays_on`.
    fn unschedule(&mut self, slot: usize, key: Bytes, timer: Timer, stays_on: Option<LeaseId>) {
        if let Some(due) = timer.due {
            self.due.remove(&(due, slot, key.clone()));
        }
        if let Lifetime::Until(end_ms) = timer.lifetime {
            self.ends.remove(&(end_ms, slot, key.clone()));
            self.bytes -= TIMER_BYTES + key.len();
        } else {
            self.pinned_bytes -= TIMER_BYTES + key.len();
        }
        if let Some(lease) = timer.lease().filter(|_| timer.lease() != stays_on)
            && let Some(bound) = self.leases.get_mut(&lease)
        {
            bound.keys.remove(&(slot, key));
            if bound.keys.is_empty() {
                self.leases.remove(&lease);
                self.lease_changes.push((lease, false));
            }
        }
    }

    /// These leases have ended: their keys expire now.
    pub(crate) fn leases_ended(&mut self, leases: &[LeaseId], now: Moment) {
        for lease in leases {
            let Some(bound) = self.leases.get_mut(lease).filter(|bound| !bound.has_ended) else { continue };
            bound.has_ended = true;
            for (slot, key) in &bound.keys {
                let timer = self.keys.get_mut(slot).and_then(|timers| timers.get_mut(key));
                if let Some(timer) = timer.filter(|timer| timer.due.is_none()) {
                    timer.due = Some(now);
                    self.due.insert((now, *slot, key.clone()));
                }
            }
        }
    }

    /// Leases that began (true) or ceased (false) to have keys here since the last call, in order.
    pub(crate) fn take_lease_changes(&mut self) -> Vec<(LeaseId, bool)> {
        std::mem::take(&mut self.lease_changes)
    }

    /// Removes the timers of these versions.
    pub(crate) fn over(&mut self, slot: usize, keys: &[(Bytes, Seq)]) {
        for (key, version) in keys {
            let Some(timers) = self.keys.get_mut(&slot).filter(|timers| timers.contains_key(key)) else {
                self.stopped_in_file = self.distant.len().min(self.stopped_in_file + 1);
                continue;
            };
            if timers.get(key).is_some_and(|timer| timer.version == *version)
                && let Some((key, timer)) = timers.remove_entry(key)
            {
                if timers.is_empty() {
                    self.keys.remove(&slot);
                } else if timers.len() < timers.capacity() / 8 {
                    timers.shrink_to_fit();
                }
                self.unschedule(slot, key, timer, None);
            }
        }
    }

    /// Drops the timers of a replica that has ceased to serve.
    pub(crate) fn end(&mut self, slot: usize) {
        *self.tenures.entry(slot).or_default() += 1;
        for (key, timer) in self.keys.remove(&slot).into_iter().flatten() {
            self.unschedule(slot, key, timer, None);
        }
    }

    /// When to check the timers again. `passed_ms` gives the latest time of day that has certainly passed.
    pub(crate) fn next(&self, now: Moment, passed_ms: impl FnOnce() -> u64) -> Option<Moment> {
        let first_ms = self.ends.first().map(|(end_ms, ..)| *end_ms).into_iter().chain(self.next_distant_ms()).min();
        let left_ms = first_ms.map(|end_ms| end_ms.saturating_add(1).saturating_sub(passed_ms()));
        let end = left_ms.map(|left_ms| now.after_ms(left_ms.min(SLEEP_MAX_MS)));
        let prune = (self.is_mostly_stopped() || self.distant.is_sweeping()).then(|| now.after_ms(PRUNE_EVERY_MS));
        self.due.first().map(|(due, ..)| *due).into_iter().chain(end).chain(prune).min()
    }

    /// The keys whose timers are due, by slot, and at most [`KEYS_MAX`] in all. `passed_ms` is as in [`ExpiryTimers::next`].
    pub(crate) fn take_due(&mut self, now: Moment, passed_ms: u64) -> BTreeMap<usize, Vec<(Bytes, Seq)>> {
        let mut taken: BTreeMap<usize, Vec<(Bytes, Seq)>> = BTreeMap::new();
        for _ in 0..KEYS_MAX {
            let first = if self.due.first().is_some_and(|(due, ..)| *due <= now) {
                self.due.pop_first().map(|(_, slot, key)| (slot, key))
            } else if self.ends.first().is_some_and(|(end_ms, ..)| *end_ms < passed_ms) {
                self.ends.pop_first().map(|(_, slot, key)| (slot, key))
            } else {
                None
            };
            let Some((slot, key)) = first else { break };
            let Some(timer) = self.keys.get_mut(&slot).and_then(|timers| timers.get_mut(&key)) else { continue };
            match timer.lifetime {
                // The wall clock has gone back since the timer first fired.
                Lifetime::Until(end_ms) if end_ms >= passed_ms => {
                    timer.due = None;
                    self.ends.insert((end_ms, slot, key));
                }
                _ => {
                    let again = now.after_ms(RETRY_MS);
                    timer.due = Some(again);
                    self.due.insert((again, slot, key.clone()));
                    taken.entry(slot).or_default().push((key, timer.version));
                }
            }
        }
        taken
    }

    /// The number of timers, in memory and in the file.
    pub(crate) fn len(&self) -> usize {
        self.keys.values().map(FxHashMap::len).sum::<usize>() + self.distant.len()
    }

    /// The memory of the timers that can't move to the file.
    pub(crate) fn pinned_bytes(&self) -> usize {
        self.pinned_bytes
    }

    // ------------------------------------------------------------------------------------------ the file

    pub(crate) fn has_file(&self) -> bool {
        self.distant.len() > 0
    }

    fn is_mostly_stopped(&self) -> bool {
        self.has_file() && 2 * self.stopped_in_file > self.distant.len()
    }

    fn tenure(&self, slot: usize) -> u32 {
        self.tenures.get(&slot).copied().unwrap_or(0)
    }

    /// If the memory is full, moves the half of the TTL timers that ends last to the file. `stored_keys` counts the node's keys.
    pub(crate) fn make_room(&mut self, now: Moment, stored_keys: impl FnOnce() -> usize) {
        if self.bytes <= self.bytes_max || self.ends.len() < KEYS_MAX || self.paused_until > Some(now) {
            return;
        }
        let (before, kept) = (self.distant.len(), self.ends.len() / 2);
        while self.ends.len() > kept {
            let last = self.ends.iter().rev().map(|(end_ms, slot, key)| DistantTimer {
                end_ms: *end_ms,
                version: self.keys[slot][key].version,
                slot: *slot,
                tenure: self.tenures.get(slot).copied().unwrap_or(0),
                key: key.clone(),
            });
            match self.distant.add(last) {
                Ok(moved) => moved.into_iter().for_each(|timer| self.over(timer.slot, &[(timer.key, timer.version)])),
                Err(error) => {
                    tracing::warn!(%error, "cannot move the timers of TTLs to the disk; they take memory instead");
                    self.paused_until = Some(now.after_ms(RETRY_MS));
                    return;
                }
            }
        }
        let is_mostly_replaced = before > 2 * stored_keys();
        self.to_prune =
            if is_mostly_replaced { before.min(self.to_prune + 2 * (self.distant.len() - before)) } else { 0 };
    }

    /// Drops the outdated timers of one block of the file, so that the file doesn't grow while TTLs are renewed, and
    /// shrinks when keys are deleted.
    pub(crate) fn prune_file(
        &mut self,
        now: Moment,
        is_replaced: impl Fn(usize, &Bytes, Seq) -> bool,
    ) -> io::Result<()> {
        if self.is_mostly_stopped() && !self.distant.is_sweeping() {
            self.stopped_in_file = 0;
            self.distant.begin_sweep();
        }
        if self.to_prune > 0 || self.distant.is_sweeping() {
            let mut timers = self.distant.take_next()?;
            let checked = timers.len();
            timers.retain(|it| it.tenure == self.tenure(it.slot) && !is_replaced(it.slot, &it.key, it.version));
            // Timers that are still valid add to `to_prune` again when they return to the file.
            self.to_prune = self.to_prune.saturating_sub(checked.max(1) + 2 * timers.len());
            self.bring_back(timers, now);
        }
        Ok(())
    }

    /// The earliest end time in the file, unless the memory is full of timers that have fired.
    fn next_distant_ms(&self) -> Option<u64> {
        self.distant.first_end_ms().filter(|_| self.due.len() * TIMER_BYTES <= self.bytes_max)
    }

    /// Loads a block from the file if it has a timer that is due, and that ends before those in memory.
    pub(crate) fn fetch_due(&mut self, now: Moment, passed_ms: u64) -> io::Result<()> {
        let first_ms = self.ends.first().map_or(u64::MAX, |(end_ms, ..)| *end_ms);
        if self.next_distant_ms().is_some_and(|end_ms| end_ms < passed_ms.min(first_ms)) {
            let timers = self.distant.take_first()?;
            self.bring_back(timers, now);
        }
        Ok(())
    }

    fn bring_back(&mut self, timers: Vec<DistantTimer>, now: Moment) {
        for DistantTimer { end_ms, version, slot, tenure, key } in timers {
            if tenure == self.tenure(slot) {
                self.begin(slot, &key, Expiry { version, lifetime: Lifetime::Until(end_ms) }, now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WALL_CLOCK_MS: u64 = 1_800_000_000_000;

    /// Guards against a TTL that starts over when another node takes over, or that ignores a jump of the wall clock.
    #[test]
    fn a_ttl_ends_at_its_time_of_day() {
        let mut timers = ExpiryTimers::default();
        for (key, left_ms) in [("a", 300), ("b", -1)] {
            let lifetime = Lifetime::until(WALL_CLOCK_MS.saturating_add_signed(left_ms));
            timers.begin(3, &Bytes::from(key), Expiry { version: Seq(7), lifetime }, Moment(50));
        }
        assert_eq!(timers.take_due(Moment(50), WALL_CLOCK_MS)[&3], [(Bytes::from("b"), Seq(7))]);
        assert_eq!(timers.next(Moment(50), || WALL_CLOCK_MS), Some(Moment(351)));
        assert_eq!(timers.take_due(Moment(51), WALL_CLOCK_MS + 301)[&3], [(Bytes::from("a"), Seq(7))]);
        let corrected = timers.take_due(Moment(51 + RETRY_MS), WALL_CLOCK_MS);
        assert_eq!(corrected[&3], [(Bytes::from("b"), Seq(7))]);
    }

    fn expiry(version: u64, ttl_ms: u64) -> Expiry {
        Expiry { version: Seq(version), lifetime: Lifetime::Milliseconds(ttl_ms) }
    }

    fn bound(version: u64, lease: u64) -> Expiry {
        Expiry { version: Seq(version), lifetime: Lifetime::Lease(LeaseId(lease)) }
    }

    /// Guards against a key that expires before its lease ends, or that stays afterwards, also when it was written late; and
    /// against leases that are never forgotten.
    #[test]
    fn a_key_bound_to_a_lease_expires_when_the_lease_ends() {
        let mut timers = ExpiryTimers::default();
        let (a, b, c) = (Bytes::from("a"), Bytes::from("b"), Bytes::from("c"));
        timers.begin(3, &a, bound(7, 1), Moment(0));
        timers.begin(4, &b, bound(8, 1), Moment(0));
        assert_eq!(timers.take_lease_changes(), [(LeaseId(1), true)]);
        timers.leases_ended(&[LeaseId(2)], Moment(5));
        assert!(timers.next(Moment(0), || WALL_CLOCK_MS).is_none() && timers.len() == 2);
        timers.begin(4, &b, bound(9, 2), Moment(6));
        assert_eq!(
            timers.take_lease_changes(),
            [(LeaseId(2), true)],
            "lease 2 ended before any key was bound to it here"
        );
        timers.leases_ended(&[LeaseId(1), LeaseId(1)], Moment(10));
        assert_eq!(
            timers.take_due(Moment(10), WALL_CLOCK_MS),
            BTreeMap::from([(3, vec![(a.clone(), Seq(7))])]),
            "b has another lease"
        );
        timers.begin(3, &c, bound(10, 1), Moment(11));
        assert_eq!(
            timers.take_due(Moment(11), WALL_CLOCK_MS),
            BTreeMap::from([(3, vec![(c.clone(), Seq(10))])]),
            "lease 1 is known to have ended"
        );
        timers.over(3, &[(a, Seq(7)), (c, Seq(10))]);
        assert_eq!(timers.take_lease_changes(), [(LeaseId(1), false)]);
        timers.begin(4, &b, expiry(11, 100), Moment(20));
        assert_eq!(timers.take_lease_changes(), [(LeaseId(2), false)], "the key was written again without the lease");
        timers.end(4);
        assert!(timers.len() == 0 && timers.leases.is_empty() && timers.due.is_empty() && timers.keys.is_empty());
    }

    /// Guards against a timer that outlives its version, a timer that is lost with its proposal, and leaked memory.
    #[test]
    fn a_timer_fires_until_it_is_over() {
        let mut timers = ExpiryTimers::default();
        let (a, b) = (Bytes::from("a"), Bytes::from("b"));
        timers.begin(3, &a, expiry(7, 100), Moment(0));
        timers.begin(3, &b, expiry(8, 50), Moment(0));
        timers.begin(3, &a, expiry(9, 500), Moment(10));
        timers.begin(3, &a, expiry(7, 1), Moment(10));
        assert_eq!(
            (timers.next(Moment(0), || WALL_CLOCK_MS), timers.len()),
            (Some(Moment(50)), 2),
            "the later version counts"
        );
        assert!(timers.take_due(Moment(49), WALL_CLOCK_MS).is_empty());
        assert_eq!(timers.take_due(Moment(50), WALL_CLOCK_MS), BTreeMap::from([(3, vec![(b.clone(), Seq(8))])]));
        assert!(timers.take_due(Moment(50), WALL_CLOCK_MS).is_empty(), "it does not fire again at once");
        let later = timers.take_due(Moment(50 + RETRY_MS), WALL_CLOCK_MS);
        assert_eq!(later[&3], [(a.clone(), Seq(9)), (b.clone(), Seq(8))]);
        timers.over(3, &[(b.clone(), Seq(7)), (a.clone(), Seq(9))]);
        assert_eq!(timers.len(), 1, "the end of another version changes nothing");
        timers.over(3, &[(b, Seq(8))]);
        assert!(timers.len() == 0 && timers.keys.is_empty());
        timers.begin(3, &a, expiry(1, 1), Moment(0));
        timers.end(3);
        assert!(timers.next(Moment(0), || WALL_CLOCK_MS).is_none() && timers.keys.is_empty());
    }

    fn begin_bounded(timers: &mut ExpiryTimers, slot: usize, key: u64, version: u64, left_ms: u64) {
        let expiry = Expiry { version: Seq(version), lifetime: Lifetime::Until(WALL_CLOCK_MS + left_ms) };
        timers.begin(slot, &key.to_string().into(), expiry, Moment(0));
        timers.make_room(Moment(0), || 5_000);
        assert!(timers.bytes <= timers.bytes_max);
    }

    /// The versions that fire until this time.
    fn fire(timers: &mut ExpiryTimers, passed_ms: u64) -> BTreeSet<u64> {
        let mut fired = BTreeSet::new();
        while timers.next(Moment(0), || passed_ms) == Some(Moment(0)) {
            timers.fetch_due(Moment(0), passed_ms).unwrap();
            for (slot, keys) in timers.take_due(Moment(0), passed_ms) {
                timers.over(slot, &keys);
                fired.extend(keys.iter().map(|(_, version)| version.0));
            }
            timers.make_room(Moment(0), || 5_000);
        }
        fired
    }

    /// Guards against timers that the file loses or delays, and against timers of an earlier term that still fire.
    #[test]
    fn timers_beyond_the_memory_fire_on_time() {
        let mut timers = ExpiryTimers::new(400_000, std::env::temp_dir());
        for number in (0..20_000).map(|number| number * 7_919 % 20_000) {
            begin_bounded(&mut timers, number as usize % 2, number, number, number);
        }
        timers.end(1);
        for from in (0..20_000).step_by(500) {
            assert_eq!(fire(&mut timers, WALL_CLOCK_MS + from + 500), (from..from + 500).step_by(2).collect());
        }
        assert_eq!((timers.len(), timers.bytes), (0, 0));
    }

    /// Guards against a file that grows with the writes instead of the keys.
    #[test]
    fn renewed_ttls_leave_no_pile_of_timers() {
        let mut timers = ExpiryTimers::new(400_000, std::env::temp_dir());
        for version in 0..60_000 {
            begin_bounded(&mut timers, 0, version % 5_000, version, version);
            timers.prune_file(Moment(0), |_, _, old| old.0 + 5_000 <= version).unwrap();
            assert!(timers.len() < 25_000);
        }
        assert!(fire(&mut timers, WALL_CLOCK_MS + 60_000).is_superset(&(55_000..60_000).collect()));
    }

    /// P94 (no orphans). Guards against timers in the file that wait for the end of a long TTL although their keys are deleted.
    #[test]
    fn the_file_shrinks_when_its_timers_are_stopped() {
        let mut timers = ExpiryTimers::new(400_000, std::env::temp_dir());
        (0..20_000).for_each(|number| begin_bounded(&mut timers, 0, number, number, 86_400_000 + number));
        let is_deleted = |version: u64| !version.is_multiple_of(100);
        for number in (0..20_000).filter(|number| is_deleted(*number)) {
            timers.over(0, &[(number.to_string().into(), Seq(number))]);
        }
        while timers.next(Moment(0), || WALL_CLOCK_MS) == Some(Moment(PRUNE_EVERY_MS)) {
            timers.prune_file(Moment(0), |_, _, version| is_deleted(version.0)).unwrap();
        }
        assert!(timers.len() <= 2 * 200, "{} timers for 200 keys", timers.len());
        assert!(fire(&mut timers, WALL_CLOCK_MS + 90_000_000).is_superset(&(0..20_000).step_by(100).collect()));
    }

    /// P94 (no orphans). Guards against timers that stay in the file because their keys were deleted in the middle of a sweep.
    #[test]
    fn no_timer_stays_whenever_the_file_is_pruned() {
        for prunes_every in [7, 128, 1_000, 3_000] {
            let mut timers = ExpiryTimers::new(400_000, std::env::temp_dir());
            (0..10_000).for_each(|number| begin_bounded(&mut timers, 0, number, number, 86_400_000 + number));
            let mut deleted = BTreeSet::new();
            // In the order of partitions, which has nothing to do with that of the TTLs.
            for number in (0..10_000).map(|step| step * 7_919 % 10_000) {
                timers.over(0, &[(number.to_string().into(), Seq(number))]);
                deleted.insert(Seq(number));
                if deleted.len() % prunes_every == 0 {
                    timers.prune_file(Moment(0), |_, _, version| deleted.contains(&version)).unwrap();
                    timers.make_room(Moment(0), || 10_000);
                }
            }
            while timers.next(Moment(0), || WALL_CLOCK_MS) == Some(Moment(PRUNE_EVERY_MS)) {
                timers.prune_file(Moment(0), |_, _, _| true).unwrap();
            }
            assert_eq!(timers.len(), 0, "pruned after every {prunes_every} deletions");
        }
    }

    /// Guards against timers of leases that take memory beyond the budget unnoticed.
    #[test]
    fn the_memory_of_the_timers_of_leases_is_counted() {
        let mut timers = ExpiryTimers::default();
        let (a, long) = (Bytes::from("a"), Bytes::from(vec![b'x'; 1_000]));
        timers.begin(3, &a, bound(7, 1), Moment(0));
        timers.begin(4, &long, bound(8, 1), Moment(0));
        timers.begin(4, &long, bound(9, 2), Moment(0));
        assert_eq!(timers.pinned_bytes(), 2 * TIMER_BYTES + 1_001);
        timers.over(3, &[(a, Seq(7))]);
        timers.end(4);
        assert_eq!(timers.pinned_bytes(), 0);
    }

    /// Guards against a burst that does nothing but delete expired keys.
    #[test]
    fn many_expired_keys_are_taken_in_pieces() {
        let mut timers = ExpiryTimers::default();
        for number in 0..1_000u64 {
            timers.begin(0, &Bytes::from(number.to_string()), expiry(number + 1, 5), Moment(0));
        }
        let sizes: Vec<usize> =
            (0..5).map(|_| timers.take_due(Moment(5), WALL_CLOCK_MS).values().map(Vec::len).sum()).collect();
        assert_eq!(sizes, [256, 256, 256, 232, 0]);
    }
}
