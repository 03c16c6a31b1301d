//! P55 (slow disks): a node that stops working for a moment, again and again.
//!
//! A **stall** is a time in which one process of a node is of no use: it is silent, its sickness puts it out, or its disk or its
//! line alone is very bad. Each one makes clients wait until the node's partitions have other primaries.

use serde::{Deserialize, Serialize};

/// Stalls that follow each other within this time are a series.
const PAUSE_MAX_MS: u64 = 60_000;
/// After this many stalls in a series, the node is avoided as a primary, so that clients don't wait during its next stall.
const AVOIDED_FROM: u32 = 2;
/// How long the node is avoided at first. Each further stall doubles the time, up to [`DOUBLINGS_MAX`] times.
const AVOIDED_MIN_MS: u64 = 60_000;
const DOUBLINGS_MAX: u32 = 4;
/// After this many stalls in a series, the node is reported as sick.
const SICK_FROM: u32 = 3;
/// The node is healthy again when it has worked for twice as long as between its last stalls, and at least for this long.
const CALM_MIN_MS: u64 = 15_000;
/// A disk that stays very slow counts as one stall per this time.
const SLOW_STALL_MS: u64 = 10_000;

/// A node's condition at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Activity {
    Working,
    /// Its disk is far slower than those of the others.
    Crawling,
    /// The node is dead in the view or gravely sick, or has had many [lapses](crate::lapses).
    Stopped,
}

/// The stalls of one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Stalls {
    /// When the current stall began; `None` if the node is working.
    began_ms: Option<u64>,
    /// The number of ended stalls in the current series.
    count: u32,
    last_ended_ms: u64,
    /// The time between the ends of the last two stalls.
    pause_ms: u64,
}

impl Stalls {
    /// The same stalls, with their times converted to another clock.
    pub(crate) fn converted(&self, convert: impl Fn(u64) -> u64) -> Stalls {
        Stalls { began_ms: self.began_ms.map(&convert), last_ended_ms: convert(self.last_ended_ms), ..*self }
    }

    pub(crate) fn observe(&mut self, activity: Activity, now_ms: u64) {
        match (activity, self.began_ms) {
            (Activity::Working, Some(began_ms)) => self.end(began_ms, now_ms),
            (Activity::Crawling, Some(began_ms)) if now_ms >= began_ms + SLOW_STALL_MS => {
                self.end(began_ms, now_ms);
                self.began_ms = Some(now_ms);
            }
            (Activity::Crawling | Activity::Stopped, None) => self.began_ms = Some(now_ms),
            _ => {}
        }
    }

    fn end(&mut self, began_ms: u64, now_ms: u64) {
        let is_in_series = self.is_avoided(began_ms) || began_ms.saturating_sub(self.last_ended_ms) <= PAUSE_MAX_MS;
        self.count = if is_in_series { self.count.saturating_add(1) } else { 1 };
        self.pause_ms = now_ms.saturating_sub(self.last_ended_ms);
        self.last_ended_ms = now_ms;
        self.began_ms = None;
    }

    pub(crate) fn is_avoided(&self, now_ms: u64) -> bool {
        let Some(further) = self.count.checked_sub(AVOIDED_FROM) else { return false };
        now_ms.saturating_sub(self.last_ended_ms) < AVOIDED_MIN_MS << further.min(DOUBLINGS_MAX)
    }

    pub(crate) fn is_sick(&self, now_ms: u64) -> bool {
        let calm_ms = self.pause_ms.saturating_mul(2).clamp(CALM_MIN_MS, 2 * PAUSE_MAX_MS);
        let is_series_long = self.count >= SICK_FROM && now_ms.saturating_sub(self.last_ended_ms) < calm_ms;
        let stalls_while_avoided = self.began_ms.is_some_and(|began_ms| self.is_avoided(began_ms));
        is_series_long || stalls_while_avoided
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stall(stalls: &mut Stalls, at_s: u64) {
        stalls.observe(Activity::Stopped, at_s * 1_000 - 500);
        stalls.observe(Activity::Working, at_s * 1_000);
    }

    /// For how many seconds after `from_s` the condition holds.
    fn lasts(from_s: u64, holds: impl Fn(u64) -> bool) -> usize {
        (from_s..).take_while(|second| holds(second * 1_000)).count()
    }

    /// Guards against primaries that return to a node just before its next stall, and against a node that is blamed for ever.
    #[test]
    fn a_node_stays_out_of_the_way_for_longer_each_time() {
        let mut stalls = Stalls::default();
        let after = [100, 120, 140, 160, 400, 410, 420, 2_000].map(|at_s| {
            stall(&mut stalls, at_s);
            (lasts(at_s, |now_ms| stalls.is_avoided(now_ms)), lasts(at_s, |now_ms| stalls.is_sick(now_ms)))
        });
        assert_eq!(after, [(0, 0), (60, 0), (120, 40), (240, 40), (480, 120), (960, 20), (960, 20), (0, 0)]);
    }

    /// Guards against a disk that never ends its first stall.
    #[test]
    fn a_disk_that_stays_very_slow_is_a_series() {
        let (mut slow, mut dead) = (Stalls::default(), Stalls::default());
        for now_ms in (100_000..=120_000).step_by(50) {
            slow.observe(Activity::Crawling, now_ms);
            dead.observe(Activity::Stopped, now_ms);
        }
        assert!(slow.is_avoided(120_000) && slow.is_sick(120_000) && !dead.is_avoided(120_000));
    }
}
