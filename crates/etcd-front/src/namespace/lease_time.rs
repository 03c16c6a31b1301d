//! P50 (leases): what a front knows about the time of one namespace's leases, whether it has the namespace in memory or not.
//!
//! The log says where each lease was last renewed, but not when. So the front notes when it first saw each head. A renewal is at least
//! as old as the first head that includes it.

use super::uptime::{COUNTED_WAIT, Running, Uptime, Uptimes};
use crate::machine::State;
use crate::storage::{Head, Log, Position};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Time for a front that has the namespace in memory to end a lease itself.
const GRACE_MS: i64 = 3_000;
/// Heads that follow each other faster share a sighting.
const RESOLUTION_MS: i64 = 250;

#[derive(Debug)]
pub(crate) struct LeaseTime {
    uptime: Arc<Uptime>,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    /// Time that the writer has waited for the store, and that doesn't count toward TTLs.
    skipped_ms: i64,
    sightings: Sightings,
    /// The namespace's ID and the end of its log, as the watch has last reported them.
    heard: Option<(u64, Position)>,
    /// When a front that doesn't have the namespace in memory must load it.
    wakes_at_ms: Option<i64>,
    has_leases_in_memory: bool,
    running: Option<Running>,
    /// [`Uptime::lapses`] at the last commit. `None`: the front has not seen its leases begin.
    lapses: Option<u64>,
    /// Until then, a lease may be older than this front thinks.
    vague_until_ms: i64,
}

/// A wait for the store.
#[must_use]
#[derive(Clone, Copy)]
pub(super) struct Wait {
    began_ms: i64,
}

/// What a commit changes in [`Known`].
#[derive(Clone, Copy)]
pub(super) struct Vagueness {
    lapses: u64,
    until_ms: i64,
}

/// When the front first saw each end of the log, by slot.
#[derive(Clone, Debug, Default)]
pub(super) struct Sightings {
    id: Option<u64>,
    first_ms: BTreeMap<u64, (Position, i64)>,
    /// The time of the last sighting that the log turned out not to contain, because the store has lost writes.
    refuted_ms: Option<i64>,
}

impl Sightings {
    fn add(&mut self, head: &Head, now_ms: i64) {
        if self.id != Some(head.id) {
            self.id = Some(head.id);
            self.first_ms.clear();
        }
        // A checkpoint records the ages of its leases, so earlier sightings are not needed.
        let needed = if head.lease_left_ms().is_some() { head.checkpoint.at.slot } else { head.end.slot };
        while self.first_ms.first_key_value().is_some_and(|(slot, _)| *slot < needed) {
            self.first_ms.pop_first();
        }
        // Drop the last sighting if the one before it is recent, too. Its slots then get the time of the new one.
        let mut earlier = self.first_ms.range(..head.end.slot).rev();
        if let Some((&last, _)) = earlier.next()
            && let Some((_, (_, before_ms))) = earlier.next()
            && now_ms - before_ms < RESOLUTION_MS
        {
            self.first_ms.remove(&last);
        }
        if self.first_ms.get(&head.end.slot).is_none_or(|(position, _)| *position != head.end) {
            self.first_ms.insert(head.end.slot, (head.end, now_ms));
        }
    }

    /// Prepares the sightings for a load. The head must have been read after the last sighting.
    pub(super) fn up_to(mut self, head: &Head) -> Sightings {
        if self.id != Some(head.id) {
            return Sightings::default();
        }
        let beyond_head = self.first_ms.split_off(&(head.end.slot + 1));
        self.refuted_ms = beyond_head.into_values().map(|(_, ms)| ms).max();
        self
    }

    /// When the front first saw a head that includes `place`. Call it with each place of the log. The times count only
    /// if [`LeaseTime::confirm`] agrees afterwards.
    pub(super) fn date(&mut self, place: Position) -> Option<i64> {
        let (_, &(position, ms)) = self.first_ms.range(place.slot..).next()?;
        if position.slot == place.slot && position != place {
            self.refuted_ms = self.refuted_ms.max(Some(ms));
        }
        Some(ms)
    }
}

fn earliest(a_ms: Option<i64>, b_ms: Option<i64>) -> Option<i64> {
    [a_ms, b_ms].into_iter().flatten().min()
}

impl LeaseTime {
    pub(crate) fn new(log: &Log, uptimes: &Uptimes) -> LeaseTime {
        LeaseTime { uptime: uptimes.of(log), known: Mutex::default() }
    }

    fn change(&self, change: impl FnOnce(&mut Known, i64)) {
        let mut known = self.known.lock();
        let now_ms = self.uptime.now_ms() - known.skipped_ms;
        change(&mut known, now_ms);
        let is_needed = known.wakes_at_ms.is_some() || known.has_leases_in_memory;
        if !is_needed {
            known.running = None;
        } else if known.running.is_none() {
            known.running = Some(self.uptime.run());
        }
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.uptime.now_ms() - self.known.lock().skipped_ms
    }

    /// Only the writer may call this, and its waits must not overlap. Otherwise time would be skipped twice.
    pub(super) fn begin_wait(&self) -> Wait {
        Wait { began_ms: self.uptime.now_ms() }
    }

    /// A long wait hardly counts, so that no lease ends while its grant is being committed.
    pub(super) fn end_wait(&self, wait: Wait) {
        let skipped_ms = self.uptime.now_ms() - wait.began_ms - COUNTED_WAIT.as_millis() as i64;
        if skipped_ms > 0 {
            self.change(|known, _| {
                known.skipped_ms += skipped_ms;
                known.lapses = None;
            });
        }
    }

    /// The watch has reported this head.
    pub(crate) fn note_head(&self, head: &Head) {
        self.change(|known, now_ms| {
            if known.heard == Some((head.id, head.end)) {
                return;
            }
            known.heard = Some((head.id, head.end));
            self.sight(known, head, now_ms);
            let told_ms = head.lease_left_ms().map(|left_ms| now_ms + left_ms + GRACE_MS);
            let own_ms = known.wakes_at_ms.filter(|_| head.is_lease_left_vague);
            known.wakes_at_ms = earliest(told_ms, own_ms);
        });
    }

    fn sight(&self, known: &mut Known, head: &Head, now_ms: i64) {
        known.sightings.add(head, now_ms);
        if head.lease_left_ms().is_none() {
            known.lapses = Some(self.uptime.lapses());
            known.vague_until_ms = i64::MIN;
        }
    }

    /// The front has this state in memory now.
    pub(super) fn publish(&self, head: &Head, state: &State) {
        self.change(|known, now_ms| {
            self.sight(known, head, now_ms);
            known.has_leases_in_memory = state.next_deadline_ms().is_some();
        });
    }

    /// The front unloads this state.
    pub(crate) fn unload(&self, head: &Head, state: &State) {
        self.change(|known, _| {
            // If the watch has reported another head, that one may have leases which this state lacks.
            let has_heard_other_head = known.heard != Some((head.id, head.end));
            let other_head_ms = if has_heard_other_head { known.wakes_at_ms } else { None };
            known.wakes_at_ms = earliest(state.next_deadline_ms(), other_head_ms);
            known.has_leases_in_memory = false;
        });
    }

    /// Whether a lease should have ended while the namespace is not loaded.
    pub(crate) fn is_due(&self) -> bool {
        let now_ms = self.now_ms();
        self.known.lock().wakes_at_ms.is_some_and(|ms| ms <= now_ms)
    }

    pub(super) fn sightings(&self) -> Sightings {
        self.known.lock().sightings.clone()
    }

    /// The front can't load the namespace, and perhaps no front can. So all time up to the next load doesn't count.
    pub(super) fn forget_sightings(&self) {
        self.change(|known, _| {
            known.sightings.first_ms.clear();
            known.lapses = None;
        });
    }

    /// Returns `false` if the store has lost writes. Renewals may be among them, so all earlier sightings are forgotten.
    pub(super) fn confirm(&self, used: &Sightings) -> bool {
        let Some(refuted_ms) = used.refuted_ms else { return true };
        self.change(|known, _| {
            known.sightings.first_ms.retain(|_, (_, ms)| *ms > refuted_ms);
            known.lapses = None;
        });
        false
    }

    /// Whether another front may know better when the leases of this state end. That is the case after this front has
    /// started, or was cut off. Pass the second result to [`LeaseTime::note_commit`] when the state is committed.
    pub(super) fn is_vague(&self, state: &State) -> (bool, Vagueness) {
        let lapses = self.uptime.lapses();
        let now_ms = self.now_ms();
        let known = self.known.lock();
        let until_ms = if known.lapses == Some(lapses) {
            known.vague_until_ms
        } else {
            state.deadlines_ms().map(|(_, ms)| ms).max().unwrap_or(i64::MIN)
        };
        (now_ms < until_ms, Vagueness { lapses, until_ms })
    }

    pub(super) fn note_commit(&self, vagueness: Vagueness) {
        self.change(|known, _| {
            known.lapses = Some(vagueness.lapses);
            known.vague_until_ms = vagueness.until_ms;
        });
    }
}
