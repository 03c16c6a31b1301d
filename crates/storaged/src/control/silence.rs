//! Measures for how long the viewleader has sent nothing.
//!
//! A pause of this process doesn't count as silence: the viewleader's messages may be waiting, perhaps with a view that replaces this node.

use std::time::{Duration, Instant};
use types::limits::HEARTBEAT_EVERY;

/// The session calls `Silence::length` at least once per heartbeat. A longer gap between two calls means that the process did not run.
const GAP_MAX: Duration = HEARTBEAT_EVERY.saturating_mul(3);

pub(super) struct Silence {
    since: Instant,
    /// When `length` was last called.
    asked: Instant,
    /// Only one pause is excused. Otherwise a starved node would keep a dead session for ever.
    has_paused: bool,
}

impl Silence {
    /// Starts to measure. The session calls this whenever a message from the viewleader arrives.
    pub(super) fn begin(now: Instant) -> Silence {
        Silence { since: now, asked: now, has_paused: false }
    }

    pub(super) fn length(&mut self, now: Instant) -> Duration {
        let gap = now - std::mem::replace(&mut self.asked, now);
        if gap > GAP_MAX && !std::mem::replace(&mut self.has_paused, true) {
            self.since = now;
        }
        now - self.since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a paused node that drops its healthy session, and against one that never gives up a dead one.
    #[test]
    fn one_pause_of_the_process_is_no_silence() {
        let began = Instant::now();
        let mut silence = Silence::begin(began);
        let lengths = [100, 200, 5_000, 5_100, 9_000].map(|ms| silence.length(began + Duration::from_millis(ms)));
        assert_eq!(lengths.map(|length| length.as_millis()), [100, 200, 0, 100, 4_000]);
    }
}
