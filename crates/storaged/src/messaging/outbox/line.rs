//! What a node knows about the line to one peer: whether it works, how long messages wait in it, and how long it is.
//!
//! | Figure | Source | Rule |
//! | --- | --- | --- |
//! | silence | batches, and the bytes of a long batch that is still arriving | P19 (failover) |
//! | delay | pings that follow the data, and the time that messages wait in the outboxes of both nodes | P78 (slow is not dead) |
//! | round trip | the questions for the time, while the line carries little | P79 (far nodes) |

use replcore::RecentDelay;
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use wire::timing::DISTANT_FROM;
use wire::v1;

/// The bytes of one long batch are a sign of life for at most this long. They don't show that the peer receives anything.
const ARRIVING_MAX: Duration = Duration::from_secs(10);
/// A line that has been silent for this long is no longer slow, but broken. That is longer than TCP needs to repeat a lost packet, and
/// shorter than a primary waits before it reports that it is stuck.
const MOVING_SILENCE_MAX: Duration = Duration::from_millis(400);
/// A ping follows this many bytes, to find out whether they form a queue.
const PING_AFTER_BYTES: u64 = 64 << 10;
/// A round trip counts only if fewer bytes have crossed since the last question. Otherwise it may show this node's own queue.
const QUIET_BYTES_MAX: u64 = 512 << 10;
/// The round trip is the least of this many, so that a busy machine doesn't look far away.
const ROUND_TRIPS: usize = 8;

#[derive(Debug)]
pub(super) struct Line {
    /// The zero of the delay's clock.
    began: Instant,
    /// When something last arrived, and when that was the end of a batch.
    heard: Option<Instant>,
    batch_heard: Instant,
    /// When the line last worked in both directions. `None` until the peer has answered a ping.
    answered: Option<Instant>,
    /// When the oldest unanswered ping was requested.
    pinged: Option<Instant>,
    /// Of all messages, in both directions; and their number at the last ping.
    bytes: u64,
    bytes_at_ping: u64,
    /// When the line was last found broken. What has waited longer than since then says nothing about a queue.
    broken: Instant,
    delay: RecentDelay,
    question: Option<Question>,
    bytes_at_question: u64,
    /// The oldest first.
    round_trips: VecDeque<Duration>,
    /// The number of all answered questions, also on a busy line, and the least of their round trips.
    answers: usize,
    quickest_answer: Duration,
}

/// An unanswered question for the peer's time.
#[derive(Debug)]
struct Question {
    number: u64,
    asked: Instant,
    /// [`Line::bytes`] at the question before.
    bytes_before: u64,
}

impl Default for Line {
    fn default() -> Line {
        let now = Instant::now();
        Line {
            began: now,
            heard: None,
            batch_heard: now,
            answered: None,
            pinged: None,
            bytes: 0,
            bytes_at_ping: 0,
            broken: now,
            delay: RecentDelay::default(),
            question: None,
            bytes_at_question: 0,
            round_trips: VecDeque::new(),
            answers: 0,
            quickest_answer: Duration::MAX,
        }
    }
}

impl Line {
    /// A new stream is up.
    pub(super) fn open(&mut self, now: Instant) {
        (self.heard, self.batch_heard, self.pinged, self.question) = (Some(now), now, None, None);
    }

    /// Messages of this size have left or arrived.
    pub(super) fn count(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    pub(super) fn on_batch(&mut self, now: Instant, batch: &v1::PeerBatch) {
        (self.heard, self.batch_heard) = (Some(now), now);
        if self.answered.is_some() || batch.pong {
            // P19 (failover): a peer that sends, but receives nothing, is of no more use than a dead one.
            let heard_ago = Duration::from_millis(batch.heard_ago_ms.into());
            self.answered = self.answered.max(now.checked_sub(heard_ago));
        }
        if batch.pong {
            self.pinged = None;
        }
        self.note_wait(now, Duration::from_millis(batch.waited_ms.into()));
        let is_answered =
            |open: &mut Question| batch.clock_answer.as_ref().is_some_and(|it| it.question == open.number);
        let Some(question) = self.question.take_if(is_answered) else { return };
        (self.answers, self.quickest_answer) = (self.answers + 1, self.quickest_answer.min(now - question.asked));
        if self.bytes - question.bytes_before < QUIET_BYTES_MAX {
            self.round_trips.push_back(now - question.asked);
            self.round_trips.drain(..self.round_trips.len().saturating_sub(ROUND_TRIPS));
        }
    }

    /// A part of a long batch has arrived.
    pub(super) fn on_bytes(&mut self, now: Instant) {
        if now - self.batch_heard < ARRIVING_MAX {
            self.heard = Some(now);
            self.answered = self.answered.and(Some(now));
        }
    }

    pub(super) fn on_ping(&mut self, now: Instant) {
        self.pinged.get_or_insert(now);
        self.bytes_at_ping = self.bytes;
    }

    /// The question for the time leaves.
    pub(super) fn on_question(&mut self, now: Instant, number: u64) {
        let bytes_before = std::mem::replace(&mut self.bytes_at_question, self.bytes);
        self.question = Some(Question { number, asked: now, bytes_before });
    }

    /// Whether a ping is due: none is open, and the line has carried much, or the peer has sent nothing for `quiet_max`.
    pub(super) fn wants_ping(&self, now: Instant, quiet_max: Duration) -> bool {
        let is_quiet = self.heard_ago(now).is_some_and(|ago| ago > quiet_max);
        let is_busy = self.bytes - self.bytes_at_ping >= PING_AFTER_BYTES || self.heard > Some(self.batch_heard);
        self.pinged.is_none() && (is_quiet || is_busy)
    }

    /// Something has waited this long for the line.
    pub(super) fn note_wait(&mut self, now: Instant, waited: Duration) {
        self.delay.note(millis(now - self.began), millis(waited.min(now - self.broken)));
    }

    /// P78 (slow is not dead): how long a message and its answer take, if the line is slow but moving. Otherwise 0. Must be called
    /// many times per second.
    pub(super) fn delay_ms(&mut self, now: Instant) -> u64 {
        if self.silence(now).is_none_or(|silence| silence > MOVING_SILENCE_MAX) {
            (self.broken, self.delay) = (now, RecentDelay::default());
        }
        self.note_wait(now, self.pinged.map_or(Duration::ZERO, |pinged| now - pinged));
        self.delay.ms(millis(now - self.began))
    }

    pub(super) fn heard_ago(&self, now: Instant) -> Option<Duration> {
        self.heard.map(|heard| now - heard)
    }

    /// The time since the line last worked in both directions. `None` if the peer has never answered a ping.
    pub(super) fn silence(&self, now: Instant) -> Option<Duration> {
        self.answered.map(|answered| now - answered)
    }

    /// For how long a ping has had neither an answer nor another sign that the line works.
    pub(super) fn awaits_pong_for(&self, now: Instant) -> Option<Duration> {
        self.pinged.map(|pinged| (now - pinged).min(self.silence(now).unwrap_or(Duration::MAX)))
    }

    /// P79 (far nodes): the round trip without queues. `None` until there are enough measurements.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.round_trips.iter().min().copied().filter(|_| self.round_trips.len() == ROUND_TRIPS)
    }

    /// P103 (early answers): whether a round trip costs more than one more message. That is also so if the line has never been quiet,
    /// and each answer has waited in its queue.
    pub(super) fn is_distant(&self) -> bool {
        self.answers >= ROUND_TRIPS && self.round_trip().unwrap_or(self.quickest_answer) > DISTANT_FROM
    }
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A line whose peer has just answered a ping, and a clock in milliseconds since then.
    fn working_line() -> (Line, impl Fn(u64) -> Instant) {
        let (mut line, began) = (Line::default(), Instant::now());
        line.open(began);
        line.on_batch(began, &v1::PeerBatch { pong: true, ..Default::default() });
        (line, move |ms| began + Duration::from_millis(ms))
    }

    /// Guards P19 (failover) against a node that counts as healthy because it keeps sending, although it receives nothing.
    #[test]
    fn a_peer_that_hears_nothing_is_silent() {
        let (mut line, at) = working_line();
        line.on_batch(at(5_000), &v1::PeerBatch { heard_ago_ms: 5_000, ..Default::default() });
        assert_eq!(line.silence(at(5_000)), Some(Duration::from_secs(5)));
        line.on_batch(at(5_100), &v1::PeerBatch::default());
        assert_eq!(line.silence(at(5_100)), Some(Duration::ZERO));
    }

    /// Guards P78 (slow is not dead) against a long batch that passes for silence, and against a trickle that hides it for ever.
    #[test]
    fn a_long_batch_is_a_sign_of_life_up_to_a_bound() {
        let (mut line, at) = working_line();
        for ms in (50..12_000).step_by(50) {
            line.on_bytes(at(ms));
            assert_eq!(line.silence(at(ms)) == Some(Duration::ZERO), ms < 10_000, "{ms}");
        }
    }

    /// Guards P78 (slow is not dead) against a queue that goes unnoticed, and against patience with a peer that is silent, or was.
    #[test]
    fn only_a_moving_line_has_a_delay() {
        let (mut line, at) = working_line();
        assert!(!line.wants_ping(at(0), Duration::MAX));
        line.count(1 << 20);
        assert!(line.wants_ping(at(0), Duration::MAX));
        line.on_ping(at(0));
        for ms in (50..=900).step_by(50) {
            line.on_batch(at(ms), &v1::PeerBatch::default());
            assert_eq!((line.delay_ms(at(ms)), line.awaits_pong_for(at(ms))), (ms, Some(Duration::ZERO)));
        }
        assert_eq!([1_350, 3_000].map(|ms| line.delay_ms(at(ms))), [0, 0]);
        line.on_batch(at(3_010), &v1::PeerBatch { waited_ms: 2_000, ..Default::default() });
        assert_eq!(line.delay_ms(at(3_020)), 0, "the peer was paused");
    }

    /// Asks for the time so many times, each after so many bytes. The answers take `ms`.
    fn ask(line: &mut Line, times: u64, ms: u64, bytes: usize) {
        for question in 1..=times {
            let asked = line.batch_heard + Duration::from_secs(1);
            line.count(bytes);
            line.on_question(asked, question);
            let clock_answer = Some(v1::ClockAnswer { question, ..Default::default() });
            line.on_batch(asked + Duration::from_millis(ms), &v1::PeerBatch { clock_answer, ..Default::default() });
        }
    }

    /// Guards P103 (early answers) against a node that starts under load, and never learns that its peers are in other zones.
    #[test]
    fn a_line_that_was_never_quiet_knows_its_distance() {
        let (mut line, _) = working_line();
        let mut is_distant_after = |times, ms| {
            ask(&mut line, times, ms, 1 << 20);
            line.is_distant()
        };
        assert_eq!(
            [(7, 20), (1, 20), (1, 0), (50, 20)].map(|(n, ms)| is_distant_after(n, ms)),
            [false, true, false, false]
        );
    }

    /// Guards P79 (far nodes) against a node that looks far because of its own writes, or because it is busy at times.
    #[test]
    fn the_round_trip_leaves_queues_out() {
        let (mut line, _) = working_line();
        let mut measure = |times: u64, ms: u64, bytes: usize| {
            ask(&mut line, times, ms, bytes);
            line.round_trip().map(millis)
        };
        assert_eq!(measure(7, 300, 0), None);
        assert_eq!(measure(1, 2, 0), Some(2));
        assert_eq!(measure(50, 300, 1 << 20), Some(2));
        assert_eq!(measure(7, 100, 1_000), Some(2));
        assert_eq!(measure(1, 100, 1_000), Some(100));
    }
}
