//! Decides when a call to the store may begin while others are in flight.
//!
//! With one call at a time, a request waits for the call before its own. That doubles its time if the store is far away. So calls
//! overlap then, spread evenly over a round trip. Near the store, and under heavy load, large batches gain more.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Calls that can be this quick don't overlap.
const QUICK: Duration = Duration::from_millis(2);
const CALLS_PER_ROUND_TRIP: u32 = 8;
/// Leaves room for calls that take longer than the shortest one.
const IN_FLIGHT_MAX: usize = 2 * CALLS_PER_ROUND_TRIP as usize;
/// The next call waits this long for each request of the last one. So no calls overlap above 10,000 requests per second, where
/// the processor is the limit.
const GAP_PER_REQUEST: Duration = Duration::from_micros(100);
/// How long the shortest call stands for the round trip. The primary may move.
const REMEMBERED_FOR: Duration = Duration::from_secs(1);

pub(super) struct Pace {
    /// When recent calls have ended, and how long they took. Each is shorter than all later ones, so the first is the round trip.
    shortest: VecDeque<(Instant, Duration)>,
    /// A moving average of the calls' times.
    usual: Duration,
    started_at: Instant,
    /// How many requests the last call has served.
    requests: u32,
}

impl Pace {
    pub(super) fn new() -> Pace {
        Pace { shortest: VecDeque::new(), usual: Duration::ZERO, started_at: Instant::now(), requests: 0 }
    }

    pub(super) fn note_start(&mut self, requests: usize) {
        self.started_at = Instant::now();
        self.requests = u32::try_from(requests).unwrap_or(u32::MAX);
    }

    pub(super) fn note_end(&mut self, took: Duration) {
        let now = Instant::now();
        self.shortest.retain(|(ended, earlier)| *earlier < took && now - *ended <= REMEMBERED_FOR);
        self.shortest.push_back((now, took));
        // One call that has met a failover says little about the next ones.
        self.usual = (3 * self.usual + took.min(2 * self.round_trip())) / 4;
    }

    fn round_trip(&self) -> Duration {
        self.shortest.front().map_or(Duration::ZERO, |(_, took)| *took)
    }

    /// The time from the start of the last call to the next one. `None`: the next one waits for an answer.
    fn gap(&self, in_flight: usize) -> Option<Duration> {
        if in_flight == 0 {
            return Some(Duration::ZERO);
        }
        let round_trip = self.round_trip();
        // Distance delays all calls alike. If most take much longer, they wait in a queue, which more calls would only lengthen.
        let is_far = round_trip > QUICK && self.usual < round_trip * 3 / 2;
        let gap = (round_trip / CALLS_PER_ROUND_TRIP).max(GAP_PER_REQUEST * self.requests);
        (is_far && in_flight < IN_FLIGHT_MAX).then_some(gap)
    }

    /// Returns when another call may begin beside this many.
    pub(super) async fn ready(&self, in_flight: usize) {
        match self.gap(in_flight) {
            None => std::future::pending().await,
            Some(gap) if self.started_at.elapsed() < gap => sleep_until(self.started_at + gap).await,
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Guards against small batches on loopback, also while load makes some calls slow.
    #[tokio::test(start_paused = true)]
    async fn calls_overlap_only_while_the_store_is_far() {
        let mut pace = Pace::new();
        assert_eq!((pace.gap(0), pace.gap(1)), (Some(Duration::ZERO), None));
        pace.note_end(MS);
        pace.note_end(40 * MS);
        assert_eq!(pace.gap(1), None);
        tokio::time::advance(2 * REMEMBERED_FOR).await;
        pace.note_end(40 * MS);
        assert_eq!((pace.gap(1), pace.gap(IN_FLIGHT_MAX)), (Some(5 * MS), None));
        pace.note_end(MS);
        assert_eq!(pace.gap(1), None);
    }

    /// Guards against small batches on a machine that is so busy that no call is quick.
    #[tokio::test(start_paused = true)]
    async fn calls_that_wait_in_a_queue_do_not_overlap() {
        let mut pace = Pace::new();
        let mut gap_after = |times_ms: &[u32]| {
            for ms in times_ms {
                pace.note_end(*ms * MS);
            }
            pace.gap(1)
        };
        assert_eq!(gap_after(&[8, 9, 8, 900, 9]), Some(MS));
        assert_eq!(gap_after(&[20, 12, 25, 18]), None);
    }

    /// Guards against small batches at a front that is so busy that all its calls are slow.
    #[tokio::test(start_paused = true)]
    async fn large_batches_do_not_overlap() {
        let mut pace = Pace::new();
        pace.note_end(25 * MS);
        pace.note_start(500);
        assert!(pace.gap(1) > Some(25 * MS));
    }
}
