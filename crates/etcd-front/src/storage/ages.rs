//! Records a namespace's revision over time, so that its history can be compacted by age.
//!
//! The times are those of the fronts' clocks. A wrong clock makes the history shorter or longer, and does no other harm.

use serde::{Deserialize, Serialize};

/// The time to keep is divided into this many steps. History is kept up to one step longer than required.
const STEPS: u64 = 4;

/// Seconds since 1970, each with the revision at that time. There is one for each step in which the revision has changed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Ages(Vec<(u64, i64)>);

impl Ages {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Call it with each commit. With a `keep_for_s` of 0, nothing is noted.
    pub(super) fn note(&mut self, revision: i64, now_s: u64, keep_for_s: u64) {
        if keep_for_s == 0 {
            self.0.clear();
            return;
        }
        let step_s = (keep_for_s / STEPS).max(1);
        // Rounded up, so that no revision is compacted early.
        let at_s = now_s + 1;
        // An entry that lies far in the future comes from a wrong clock, and would stop all compactions.
        self.0.retain(|(noted_s, _)| *noted_s <= at_s.saturating_add(keep_for_s));
        // Of the entries that are due, the newest one covers the others.
        let due = self.0.iter().take_while(|(noted_s, _)| noted_s.saturating_add(keep_for_s) <= now_s).count();
        self.0.drain(..due.saturating_sub(1));
        match self.0.last_mut() {
            Some((_, last_revision)) if *last_revision == revision => {}
            Some((last_s, last_revision)) if *last_s / step_s >= at_s / step_s => {
                *last_s = at_s.max(*last_s);
                *last_revision = revision;
            }
            _ => self.0.push((at_s, revision)),
        }
    }

    /// Each revision with the time from which it may be compacted, the earliest first.
    pub(super) fn schedule(&self, keep_for_s: u64) -> impl Iterator<Item = (u64, i64)> {
        self.0.iter().map(move |(noted_s, revision)| (noted_s.saturating_add(keep_for_s), *revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against compacting what is too young, against keeping too much, and against a head that grows.
    #[test]
    fn history_lasts_its_time_and_at_most_a_step_more() {
        let mut ages = Ages::default();
        for now_s in 1..1000_u64 {
            ages.note(now_s.cast_signed(), now_s, 100);
            let compacted = ages.schedule(100).filter(|(due_s, _)| *due_s <= now_s).last().map_or(0, |(_, it)| it);
            let kept = now_s - compacted.cast_unsigned();
            assert!((100.min(now_s)..=126).contains(&kept) && ages.0.len() <= 6, "{now_s}: {ages:?}");
        }
        ages.note(1000, 1 << 40, 100);
        ages.note(1001, 1001, 100);
        assert_eq!(ages.schedule(100).last(), Some((1102, 1001)), "a clock in the future stops all compactions");
        ages.note(1002, 1002, 0);
        assert!(ages.is_empty());
    }
}
