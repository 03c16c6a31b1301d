//! The agreed time, as an archiver knows it. It has no I/O.
//!
//! The nodes send each value of a base with its remaining TTL, and the archiver turns that into a date. So the archiver must use the
//! same time as the nodes.

use tokio::time::Instant;

/// If this machine's wall clock is this near to the cluster's, the archiver uses it, because it can be read without a delay.
const CLOCKS_AGREE_MS: u64 = 1_000;
/// A smaller difference between two readings is no jump.
const JUMP_MIN_MS: u64 = 2_000;

/// P30 (agreed time), at one instant of the steady clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AgreedTime {
    time_ms: u64,
    at: Instant,
    /// How long the cluster took to tell its time.
    uncertainty_ms: u64,
}

impl AgreedTime {
    /// `agreed_ms` is the cluster's answer to a request that was sent at `asked`. `local_ms` is this machine's time now.
    pub(crate) fn read(agreed_ms: u64, asked: Instant, local_ms: u64) -> AgreedTime {
        let at = Instant::now();
        let uncertainty_ms = (at - asked).as_millis() as u64;
        let earliest_ms = agreed_ms.saturating_sub(CLOCKS_AGREE_MS);
        let latest_ms = agreed_ms + uncertainty_ms + CLOCKS_AGREE_MS;
        let possible = earliest_ms..=latest_ms;
        let time_ms = if possible.contains(&local_ms) { local_ms } else { agreed_ms + uncertainty_ms / 2 };
        AgreedTime { time_ms, at, uncertainty_ms }
    }

    /// In milliseconds since 1970.
    pub(crate) fn time_ms(self, at: Instant) -> u64 {
        // One of the two durations is zero.
        let later_ms = (at - self.at).as_millis() as u64;
        let earlier_ms = (self.at - at).as_millis() as u64;
        (self.time_ms + later_ms).saturating_sub(earlier_ms)
    }

    pub(crate) fn has_jumped_to(self, later: AgreedTime) -> bool {
        let expected_ms = self.time_ms(later.at);
        let tolerance_ms = JUMP_MIN_MS + self.uncertainty_ms + later.uncertainty_ms;
        expected_ms.abs_diff(later.time_ms) > tolerance_ms
    }

    /// Takes a later reading, unless that is much less precise.
    pub(crate) fn update(&mut self, later: AgreedTime) {
        if later.uncertainty_ms <= self.uncertainty_ms.max(CLOCKS_AGREE_MS) {
            *self = later;
        }
    }
}
