//! P28 (request IDs): which timestamps a partition accepts, and when it may forget a request.
//!
//! Both follow the agreed time. But `forgotten_before` never goes back, so after all clocks were ahead, it lies in the
//! future. The partition then has a time of its own. Refused clients are told that time, and requests are forgotten by it.
//! It runs at half speed until the agreed time has caught up.

use types::limits::REQUEST_MEMORY;
use types::{Stamp, Time};

const MEMORY_MS: u64 = REQUEST_MEMORY.as_millis() as u64;
/// A client's clock may be this far ahead.
const AHEAD_MAX_MS: u64 = 5 * 60_000;
/// The same at half speed. Clients run away from such a partition, which would have to remember their requests for long.
const SLOW_AHEAD_MAX_MS: u64 = 30_000;

/// The time of one partition.
#[derive(Clone, Copy, Debug, Default)]
pub struct StampClock {
    /// The last moment at which `forgotten_before` was ahead: the driver's steady clock, and the partition's time.
    ahead: Option<(u64, u64)>,
}

impl StampClock {
    /// `steady_ms` never jumps. `refused_before` is [`Replica::refused_before`](crate::Replica::refused_before).
    pub fn window(&mut self, time: Time, steady_ms: u64, refused_before: Stamp) -> StampWindow {
        let reached_ms = refused_before.0.saturating_add(MEMORY_MS);
        let slow_ms =
            self.ahead.map_or(0, |(since_ms, own_ms)| own_ms.saturating_add(steady_ms.saturating_sub(since_ms) / 2));
        if reached_ms > slow_ms.max(time.now_ms) {
            self.ahead = Some((steady_ms, reached_ms));
        }
        let own_ms = slow_ms.max(reached_ms);
        // P30 (agreed time): forgetting can't be undone, so it needs a certain time. Accepting a stamp only costs memory.
        let (certain_ms, likely_ms) = (own_ms.max(time.earliest_ms), own_ms.max(time.now_ms));
        let is_slow = own_ms > time.now_ms.saturating_add(MEMORY_MS);
        let newest = Stamp(likely_ms.saturating_add(if is_slow { SLOW_AHEAD_MAX_MS } else { AHEAD_MAX_MS }));
        StampWindow { certain_ms, newest, suggested: Stamp(likely_ms) }
    }
}

/// What holds for a partition at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StampWindow {
    certain_ms: u64,
    /// Later stamps are refused.
    pub newest: Stamp,
    /// For a client whose stamp was refused.
    pub suggested: Stamp,
}

impl StampWindow {
    /// How far `forgotten_before` may advance with a write. It stays behind both the time and the write's stamp.
    pub fn forget_before(&self, stamp: Stamp) -> Stamp {
        Stamp(self.certain_ms.min(stamp.0).saturating_sub(MEMORY_MS))
    }

    /// How far `forgotten_before` may advance without a write: up to the newest request.
    pub fn forget_at_rest(&self, newest: Stamp) -> Stamp {
        Stamp(self.certain_ms.saturating_sub(MEMORY_MS)).min(newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const NOW_MS: u64 = 1_000 * HOUR_MS;

    fn window(time: Time) -> StampWindow {
        StampClock::default().window(time, 0, Stamp(NOW_MS - MEMORY_MS))
    }

    #[test]
    fn a_time_that_is_ahead_of_the_clients_forgets_none_of_their_requests_early() {
        let (ahead, newest) = (window(Time::exactly(NOW_MS + 34 * HOUR_MS)), Stamp(NOW_MS));
        assert_eq!(ahead.forget_before(newest), Stamp(NOW_MS - MEMORY_MS));
        assert_eq!(ahead.forget_at_rest(newest), newest);
        assert_eq!(window(Time::exactly(NOW_MS + 30_000)).forget_at_rest(newest), Stamp(NOW_MS - 30_000));
    }

    #[test]
    fn a_suggested_stamp_is_accepted() {
        let in_doubt = Time { now_ms: NOW_MS + HOUR_MS, earliest_ms: 0, latest_ms: u64::MAX, is_settled: false };
        let settled = [NOW_MS - 28 * HOUR_MS, NOW_MS, NOW_MS + 28 * HOUR_MS].map(Time::exactly);
        for time in settled.into_iter().chain([in_doubt]) {
            let window = window(time);
            assert!((Stamp(NOW_MS)..=window.newest).contains(&window.suggested), "{time:?}");
        }
        assert_eq!(window(in_doubt).forget_before(Stamp(in_doubt.now_ms)), Stamp(NOW_MS - MEMORY_MS));
    }

    /// Guards against a partition that forgets nothing until the wrong time has come, and so refuses writes for lack of memory.
    #[test]
    fn after_all_clocks_were_ahead_a_partition_goes_on_forgetting_and_returns_to_the_agreed_time() {
        let (mut clock, mut refused_before) = (StampClock::default(), Stamp(NOW_MS + HOUR_MS));
        let mut stamps = Vec::new();
        for steady_ms in (0..3 * HOUR_MS).step_by(1_000) {
            let window = clock.window(Time::exactly(NOW_MS + steady_ms), steady_ms, refused_before);
            assert!(window.suggested >= refused_before);
            stamps.push(window.suggested);
            refused_before = refused_before.max(window.forget_before(window.suggested));
            stamps.retain(|stamp| *stamp >= refused_before);
            assert!(stamps.len() <= 121 && stamps.len() as u64 >= (steady_ms / 1_000).min(60), "at {steady_ms}");
        }
        assert_eq!(stamps.last(), Some(&Stamp(NOW_MS + 3 * HOUR_MS - 1_000)));
    }
}
