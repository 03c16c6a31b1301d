//! The clock that timestamps requests (P28, request IDs).

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};
use types::Stamp;

/// This machine's clock, corrected when a server rejects a timestamp and names its own time.
#[derive(Debug, Default)]
pub(crate) struct RequestClock {
    /// How far this machine is behind the server; negative if it is ahead.
    behind_ms: AtomicI64,
}

impl RequestClock {
    /// The timestamp for a request that is made now.
    pub(crate) fn stamp(&self) -> Stamp {
        Stamp(system_ms().saturating_add_signed(self.behind_ms.load(Ordering::Relaxed)))
    }

    /// Corrects the clock to the time that a server names.
    pub(crate) fn correct(&self, server_ms: u64) {
        let behind_ms = i128::from(server_ms) - i128::from(system_ms());
        self.behind_ms.store(i64::try_from(behind_ms).unwrap_or(0), Ordering::Relaxed);
    }
}

/// Milliseconds since 1970; 0 on a machine whose clock is set before that.
fn system_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a correction that adds up when several requests learn of it.
    #[test]
    fn correcting_twice_is_the_same_as_once() {
        let clock = RequestClock::default();
        let ahead_ms = system_ms() + 3_600_000;
        (0..64).for_each(|_| clock.correct(ahead_ms));
        let stamp = clock.stamp().0;
        assert!((ahead_ms..ahead_ms + 3_600_000).contains(&stamp), "{stamp} for {ahead_ms}");
    }

    /// Guards against a client with a fast clock whose requests are all rejected.
    #[test]
    fn a_fast_clock_is_set_back() {
        let clock = RequestClock::default();
        let server_ms = system_ms() - 3_600_000;
        clock.correct(server_ms);
        assert!(clock.stamp().0 < server_ms + 3_600_000);
    }
}
