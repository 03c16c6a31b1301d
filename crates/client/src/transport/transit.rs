//! P72 (travelling data): whether a request without an answer is late, or only on a long or thin line.
//!
//! A request that is sent again makes a full line fuller, and leaves the outcome of a conditional write unknown. So a stream
//! excuses it in two cases: other answers have lately taken half as long, or a long message is on its way in either
//! direction. A silent node gives neither excuse.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;
use wire::meter::DATA_BYTES_MIN;

/// A slow answer counts at least for this long.
const SLOW_ANSWER_COUNTS: Duration = Duration::from_millis(500);
/// How long a long message may pause. TCP pauses for a round trip after a loss, and a full line has long round trips. So
/// the pause may be twice the time that the message has been on its way, within these bounds.
const STALL_MIN: Duration = Duration::from_millis(300);
const STALL_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Transit {
    /// The times of the last two answers.
    latest: [Duration; 2],
    /// The slowest of the recent answers, and until when it counts.
    slowest: Option<(Duration, Instant)>,
    /// What had arrived at the last check.
    bytes: u64,
    /// How many checks have seen more of the message that is arriving.
    growing: u32,
    /// The first and the latest sign of long messages.
    carrying: Option<(Instant, Instant)>,
}

impl Transit {
    /// Connecting takes at least one round trip, so that is the first estimate.
    pub(crate) fn connected_in(took: Duration) -> Transit {
        Transit { latest: [took; 2], ..Transit::default() }
    }

    pub(crate) fn answered(&mut self, took: Duration, now: Instant) {
        self.latest = [self.latest[1], took];
        if self.slowest.is_none_or(|(slowest, until)| took >= slowest || until <= now) {
            self.slowest = Some((took, now + took.max(SLOW_ANSWER_COUNTS)));
        }
    }

    /// A batch has arrived. `is_receiving`: the node says that a long one of ours is arriving there.
    pub(crate) fn heard(&mut self, is_receiving: bool, now: Instant) {
        self.growing = 0;
        if is_receiving {
            self.carries(now);
        }
    }

    /// Call this every few milliseconds, with all bytes that have arrived on the connection.
    pub(crate) fn check(&mut self, bytes: u64, now: Instant) {
        if bytes.saturating_sub(std::mem::replace(&mut self.bytes, bytes)) >= DATA_BYTES_MIN {
            self.growing += 1;
            // The first check may have seen the end of the message before.
            if self.growing > 1 {
                self.carries(now);
            }
        }
    }

    fn carries(&mut self, now: Instant) {
        let since = self.carrying.filter(|_| self.is_carrying(now)).map_or(now, |(since, _)| since);
        self.carrying = Some((since, now));
    }

    fn is_carrying(&self, now: Instant) -> bool {
        self.carrying.is_some_and(|(since, last)| now < last + (2 * (last - since)).clamp(STALL_MIN, STALL_MAX))
    }

    /// How long a request may wait, however little patience its caller has.
    fn excused_for(&self, now: Instant) -> Duration {
        if self.is_carrying(now) {
            return Duration::MAX;
        }
        let slowest = self.slowest.filter(|(_, until)| now < *until).map_or(Duration::ZERO, |(slowest, _)| slowest);
        2 * slowest.max(self.latest[0].min(self.latest[1]))
    }
}

/// The streams of a client may share one thin line. Then the first byte of a request waits behind the messages of others.
#[derive(Debug, Default)]
pub(crate) struct SharedLine {
    carried_at: Mutex<Option<Instant>>,
}

impl SharedLine {
    /// [`Transit::excused_for`] of one stream, and a little more while another carries a long message.
    pub(crate) fn excused_for(&self, stream: &Transit, now: Instant) -> Duration {
        let mut carried_at = self.carried_at.lock().unwrap_or_else(PoisonError::into_inner);
        if stream.is_carrying(now) {
            *carried_at = Some(now);
        }
        let is_busy = carried_at.is_some_and(|at| now < at + STALL_MIN);
        stream.excused_for(now).max(if is_busy { STALL_MAX } else { Duration::ZERO })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// Guards against a client that waits longer for a silent node because one answer was slow, long ago.
    #[test]
    fn a_single_slow_answer_is_soon_forgotten_but_a_distance_is_not() {
        let (now, mut transit) = (Instant::now(), Transit::connected_in(ms(1)));
        transit.answered(ms(800), now);
        assert_eq!([now, now + ms(800)].map(|now| transit.excused_for(now)), [ms(1600), ms(2)]);
        transit.answered(ms(700), now);
        assert_eq!(transit.excused_for(now + ms(60_000)), ms(1400));
    }

    /// Guards against a lost request that waits for ever because its stream is busy with others.
    #[test]
    fn only_a_message_that_outlasts_a_check_excuses_all_requests() {
        let (began, mut transit) = (Instant::now(), Transit::default());
        for step in 1..=100 {
            transit.check(step * 100_000, began + ms(10 * step));
            transit.heard(false, began + ms(10 * step));
            assert_eq!(transit.excused_for(began + ms(10 * step)), Duration::ZERO);
        }
        (101..=200).for_each(|step| transit.check(step * 100_000, began + ms(10 * step)));
        assert_eq!([3900, 4100].map(|at| transit.excused_for(began + ms(at))), [Duration::MAX, Duration::ZERO]);
    }
}
