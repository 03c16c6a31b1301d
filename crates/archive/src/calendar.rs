//! The cluster's calendar, as a follower knows it. It has no I/O.
//!
//! With the values of a base, nodes tell what is left of each TTL, and the follower makes a date of that. So it must use the calendar that the nodes use.

use tokio::time::Instant;

/// This machine's calendar is the more precise one if it is this near to the cluster's.
const CALENDARS_AGREE_MS: u64 = 1_000;
/// A smaller difference between two readings is no jump.
const JUMP_MIN_MS: u64 = 2_000;

/// P30 (agreed time), at one instant of the steady clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Calendar {
    time_ms: u64,
    at: Instant,
    /// How long the answer took.
    uncertainty_ms: u64,
}

impl Calendar {
    /// The cluster has answered `agreed_ms` to a question from the instant `asked`. `local_ms` is this machine's time now.
    pub(crate) fn read(agreed_ms: u64, asked: Instant, local_ms: u64) -> Calendar {
        let at = Instant::now();
        let uncertainty_ms = (at - asked).as_millis() as u64;
        let possible = agreed_ms.saturating_sub(CALENDARS_AGREE_MS)..=agreed_ms + uncertainty_ms + CALENDARS_AGREE_MS;
        let time_ms = if possible.contains(&local_ms) { local_ms } else { agreed_ms + uncertainty_ms / 2 };
        Calendar { time_ms, at, uncertainty_ms }
    }

    /// In milliseconds since 1970.
    pub(crate) fn time_ms(self, at: Instant) -> u64 {
        // One of the two durations is zero.
        let later_ms = (at - self.at).as_millis() as u64;
        let earlier_ms = (self.at - at).as_millis() as u64;
        (self.time_ms + later_ms).saturating_sub(earlier_ms)
    }

    pub(crate) fn has_jumped_to(self, later: Calendar) -> bool {
        self.time_ms(later.at).abs_diff(later.time_ms) > JUMP_MIN_MS + self.uncertainty_ms + later.uncertainty_ms
    }

    /// Takes a later reading, unless that is much less precise.
    pub(crate) fn update(&mut self, later: Calendar) {
        if later.uncertainty_ms <= self.uncertainty_ms.max(CALENDARS_AGREE_MS) {
            *self = later;
        }
    }
}
