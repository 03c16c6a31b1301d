//! How far away a node is: the time of a receipt, for which the node neither reads nor commits anything.
//!
//! Queues only ever add time. So the distance is the least of the recent measurements, and a busy stream can only lower it.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;
use wire::timing::DISTANT_FROM;

const MEASURE_EVERY: Duration = Duration::from_secs(1);
const MEASUREMENTS_MAX: usize = 8;
/// A node counts as distant only after so many measurements. The first ones may all fall into a busy moment.
const MEASUREMENTS_MIN: usize = 4;
/// For how long no request goes through a follower that has failed to forward one.
const REST: Duration = Duration::from_secs(5);

/// The measurements of one connection.
#[derive(Debug, Default)]
pub(crate) struct Distance {
    recent: VecDeque<Duration>,
    timed: Option<Timed>,
    /// When the next measurement may begin.
    due: Option<Instant>,
    /// A batch has to leave for it, even an empty one.
    needs_batch: bool,
    rests_until: Option<Instant>,
}

#[derive(Debug)]
struct Timed {
    batch: u64,
    left: Instant,
    was_busy: bool,
}

impl Distance {
    /// `None` until it is known.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.least().filter(|least| *least <= DISTANT_FROM || self.recent.len() >= MEASUREMENTS_MIN)
    }

    fn least(&self) -> Option<Duration> {
        self.recent.iter().copied().min()
    }

    /// Asks for a measurement, even if no request goes to this node. Returns whether a batch has to leave now.
    pub(crate) fn refresh(&mut self, now: Instant) -> bool {
        let is_due = self.take_turn(now);
        self.needs_batch |= is_due;
        is_due
    }

    fn take_turn(&mut self, now: Instant) -> bool {
        let is_due = self.due.is_none_or(|due| due <= now);
        if is_due {
            self.due = Some(now + MEASURE_EVERY);
        }
        is_due
    }

    pub(crate) fn needs_batch(&self) -> bool {
        self.needs_batch
    }

    /// A batch leaves. Returns whether it has to ask for its receipt. `is_busy`: other requests are on their way.
    pub(crate) fn sent(&mut self, batch: u64, is_busy: bool, now: Instant) -> bool {
        let is_timed = (std::mem::take(&mut self.needs_batch) || self.take_turn(now)) && self.timed.is_none();
        if is_timed {
            self.timed = Some(Timed { batch, left: now, was_busy: is_busy });
        }
        is_timed
    }

    /// The receipt of this batch has arrived.
    pub(crate) fn arrived(&mut self, batch: u64, now: Instant) {
        let Some(Timed { left, was_busy, .. }) = self.timed.take_if(|timed| timed.batch <= batch) else { return };
        let ceiling = self.least().filter(|_| was_busy).unwrap_or(Duration::MAX);
        if self.recent.len() == MEASUREMENTS_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(ceiling.min(now - left));
        self.needs_batch |= self.recent.len() < MEASUREMENTS_MAX && self.least() > Some(DISTANT_FROM);
    }

    /// The connection has ended. The next one may take another way.
    pub(crate) fn forget(&mut self) {
        *self = Distance { due: self.due, rests_until: self.rests_until, ..Distance::default() };
    }

    pub(crate) fn rest(&mut self, now: Instant) {
        self.rests_until = Some(now + REST);
    }

    pub(crate) fn is_resting(&self, now: Instant) -> bool {
        self.rests_until.is_some_and(|until| now < until)
    }
}

/// Whether a follower at this distance saves a round trip. If it is only somewhat nearer than the primary, its own way to the primary may
/// be longer than what it saves.
pub(crate) fn is_much_nearer(follower: Duration, primary: Duration) -> bool {
    follower + DISTANT_FROM < primary && 3 * follower <= primary
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends batches of a second apart, and the empty ones that follow them. Returns the milliseconds that are then known.
    fn measure(distance: &mut Distance, now: &mut Instant, is_busy: bool, times_ms: &[u64]) -> Option<u128> {
        for ms in times_ms {
            if !distance.needs_batch() {
                *now += MEASURE_EVERY;
            }
            assert!(distance.sent(1, is_busy, *now));
            *now += Duration::from_millis(*ms);
            distance.arrived(1, *now);
        }
        distance.round_trip().map(|it| it.as_millis())
    }

    /// Guards against detours on loopback because of load, and against a distance that never follows a change of the network.
    #[test]
    fn only_an_idle_stream_shows_that_a_node_is_farther_away() {
        let (distance, now) = (&mut Distance::default(), &mut Instant::now());
        assert_eq!(measure(distance, now, false, &[9, 9, 9]), None);
        assert!(distance.needs_batch(), "a distant node is known without waiting for requests");
        assert_eq!(measure(distance, now, false, &[0]), Some(0));
        assert!(!distance.needs_batch() && !distance.sent(2, false, *now));
        assert_eq!(measure(distance, now, true, &[30; 20]), Some(0));
        assert_eq!(measure(distance, now, false, &[20; 8]), Some(20));
        assert_eq!(measure(distance, now, true, &[5]), Some(5));
    }

    /// Guards against a detour for a client that is far from all nodes.
    #[test]
    fn a_follower_must_be_much_nearer() {
        let pays =
            |(follower, primary)| is_much_nearer(Duration::from_micros(follower), Duration::from_micros(primary));
        let pairs = [(200, 2_000), (100, 900), (50_000, 60_000), (5_000, 60_000)];
        assert_eq!(pairs.map(pays), [true, false, false, true]);
    }
}
