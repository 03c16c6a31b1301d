//! P38 (tasks): remembers the tasks, so that a task without any program is noticed, even after a restart of all viewleaders.
//!
//! The roster is not in the Raft log. Nothing is decided by it. Each member keeps a copy, and
//! [merges](Roster::merge) those of the others: for each task, the latest change wins.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::health::Task;

/// How long the roster keeps a task that is done. A member that returns after a longer time may bring the task back.
const DONE_KEPT_MS: u64 = 30 * 24 * 3_600_000;
/// Of the tasks that are done, the roster keeps only the latest.
const DONE_MAX: usize = 256;
/// Members send each other the whole roster in one message.
pub(crate) const TASKS_MAX: usize = 16_384;
/// P62 (lasting knowledge): kind and name of the entry with the leader's notes. It counts as done, so it is never listed as a task.
const NOTES: (&str, &str) = ("leader", "notes");

/// All tasks, by kind and name. It is stored and sent as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Roster(BTreeMap<String, BTreeMap<String, Entry>>);

/// Of two entries for a task, the greater one is the newer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    changed_ms: u64,
    pub(crate) stage: Stage,
    pub(crate) note: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    Open,
    /// Its last program was stopped on purpose.
    Left,
    Done,
}

impl Roster {
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&String, &String, &Entry)> {
        self.0.iter().flat_map(|(kind, named)| named.iter().map(move |(name, entry)| (kind, name, entry)))
    }

    pub(crate) fn get(&self, kind: &str, name: &str) -> Option<&Entry> {
        self.0.get(kind)?.get(name)
    }

    /// Whether it takes no new task.
    pub(crate) fn is_full(&self) -> bool {
        self.0.values().map(BTreeMap::len).sum::<usize>() >= TASKS_MAX
    }

    /// When each task that is done has ended.
    fn ends_ms(&self) -> impl Iterator<Item = u64> {
        let is_done = |kind: &str, entry: &Entry| entry.stage == Stage::Done && kind != NOTES.0;
        self.entries().filter(move |(kind, _, entry)| is_done(kind, entry)).map(|(_, _, entry)| entry.changed_ms)
    }

    /// The roster may have forgotten tasks that ended before this time. So if it lacks an older task, that task is done.
    pub(crate) fn horizon_ms(&self) -> u64 {
        let mut ends_ms = Vec::from_iter(self.ends_ms());
        ends_ms.len().checked_sub(DONE_MAX).map_or(0, |oldest_kept| *ends_ms.select_nth_unstable(oldest_kept).1)
    }

    /// The notes stay in any case.
    fn retain(&mut self, is_needed: impl Fn(&str, &str, &Entry) -> bool) {
        for (kind, named) in self.0.iter_mut().filter(|(kind, _)| *kind != NOTES.0) {
            named.retain(|name, entry| is_needed(kind, name, entry));
        }
        self.0.retain(|_, named| !named.is_empty());
    }

    fn forget_old_ends(&mut self, agreed_ms: u64) {
        let horizon_ms = self.horizon_ms().max(agreed_ms.saturating_sub(DONE_KEPT_MS));
        self.retain(|_, _, entry| entry.stage != Stage::Done || entry.changed_ms >= horizon_ms);
    }

    fn put(&mut self, kind: &str, name: &str, entry: Entry) -> bool {
        let has_room = !self.is_full() || kind == NOTES.0;
        let is_newer = self.get(kind, name).map_or(has_room, |known| *known < entry);
        if is_newer {
            self.0.entry(kind.to_owned()).or_default().insert(name.to_owned(), entry);
        }
        is_newer
    }

    pub(crate) fn set(&mut self, task: &Task, stage: Stage, agreed_ms: u64) -> bool {
        let known = self.get(&task.kind, &task.name);
        if known.is_some_and(|known| (known.stage, &known.note) == (stage, &task.note)) {
            return false;
        }
        let changed_ms = known.map_or(0, |known| known.changed_ms.saturating_add(1)).max(agreed_ms);
        self.put(&task.kind, &task.name, Entry { changed_ms, stage, note: task.note.clone() })
    }

    /// Ends a task if it is known. Returns whether the roster has changed.
    pub fn finish(&mut self, task: &Task, agreed_ms: u64) -> bool {
        let has_changed = self.get(&task.kind, &task.name).is_some() && self.set(task, Stage::Done, agreed_ms);
        if has_changed {
            self.forget_old_ends(agreed_ms);
        }
        has_changed
    }

    /// The leader's [notes](crate::notes) as text. It is empty if no leader has written notes yet.
    pub fn notes(&self) -> &str {
        self.get(NOTES.0, NOTES.1).map_or("", |entry| &entry.note)
    }

    /// Returns whether the roster has changed.
    pub fn set_notes(&mut self, note: String, agreed_ms: u64) -> bool {
        self.set(&Task { note, ..Task::new(NOTES.0, NOTES.1) }, Stage::Done, agreed_ms)
    }

    /// Merges another member's roster into this one. Returns whether the roster has changed.
    pub fn merge(&mut self, other: &Roster, agreed_ms: u64) -> bool {
        let before = self.clone();
        let (own_horizon_ms, other_horizon_ms) = (self.horizon_ms(), other.horizon_ms());
        self.retain(|kind, name, entry| entry.changed_ms >= other_horizon_ms || other.get(kind, name).is_some());
        for (kind, name, entry) in other.entries() {
            if entry.changed_ms >= own_horizon_ms || kind == NOTES.0 || self.get(kind, name).is_some() {
                self.put(kind, name, entry.clone());
            }
        }
        self.forget_old_ends(agreed_ms);
        *self != before
    }
}
