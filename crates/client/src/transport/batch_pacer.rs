//! Sends fewer and larger batches of reads to a node that is busy.
//!
//! Each batch costs the node system calls, however few requests it has. If requests queue at the node anyway, they had better
//! wait here until the last batch is answered, and then leave together.
//!
//! A node counts as busy while its answers take several times as long as its fastest one. So nothing waits for a node that
//! is only far away. Writes never wait for answers: the node's log combines them anyway.

use std::time::Duration;
use tokio::time::Instant;
use wire::v1;

/// How long requests wait at most. The timer may add another millisecond.
pub(crate) const WAIT_MAX: Duration = Duration::from_millis(1);
/// The answers of a busy node take this many times as long as its fastest one.
const BUSY_FACTOR: u32 = 2;
/// A node that answers reads within this time has no queue worth mentioning.
const QUICK_MAX: Duration = Duration::from_millis(1);
/// With fewer requests in flight, there is too little to combine.
const IN_FLIGHT_MIN: usize = 4;
/// A larger batch would save no more.
const WAITING_MAX: usize = 64;

/// Belongs to one connection.
#[derive(Debug, Default)]
pub(crate) struct BatchPacer {
    /// One read at a time stands for its batch.
    timed: Option<TimedRead>,
    latency: Option<Latency>,
}

#[derive(Debug)]
struct TimedRead {
    number: u64,
    sent: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Latency {
    fastest: Duration,
    /// A moving average.
    recent: Duration,
}

impl BatchPacer {
    pub(crate) fn are_reads_quick(&self) -> bool {
        self.latency.is_some_and(|latency| latency.recent <= QUICK_MAX)
    }

    /// Whether the requests in the outbox should wait for more.
    pub(crate) fn holds_back(&self, outbox: &[v1::Request], in_flight: usize) -> bool {
        let is_busy = self.latency.is_some_and(|latency| latency.recent > latency.fastest * BUSY_FACTOR);
        let can_combine = self.timed.is_some() && in_flight >= IN_FLIGHT_MIN && outbox.len() < WAITING_MAX;
        is_busy && can_combine && outbox.iter().all(is_read)
    }

    pub(crate) fn sent(&mut self, batch: &[v1::Request], now: Instant) {
        if let Some(last) = batch.last().filter(|last| is_read(last)) {
            self.timed.get_or_insert(TimedRead { number: last.number, sent: now });
        }
    }

    pub(crate) fn answered(&mut self, response: &v1::Response, now: Instant) {
        let Some(timed) = self.timed.take_if(|timed| timed.number == response.number) else { return };
        // A refusal is quick, and says nothing about the node's speed.
        if !matches!(response.result, Some(v1::response::Result::Error(_))) {
            let took = now - timed.sent;
            let latency = self.latency.get_or_insert(Latency { fastest: took, recent: took });
            latency.fastest = latency.fastest.min(took);
            latency.recent = (latency.recent * 7 + took) / 8;
        }
    }

    /// Some requests get no answer, so later ones must not wait for one.
    pub(crate) fn given_up(&mut self, is_given_up: impl Fn(u64) -> bool) {
        self.timed.take_if(|timed| is_given_up(timed.number));
    }

    /// Requests have waited for [`WAIT_MAX`]. The timed one may be waiting for a lock, and must not delay others again.
    pub(crate) fn waited_in_vain(&mut self) {
        self.timed = None;
    }
}

fn is_read(request: &v1::Request) -> bool {
    matches!(request.operation, Some(v1::request::Operation::Get(_)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use v1::request::Operation::{Get, Put};

    fn batch(operation: v1::request::Operation) -> [v1::Request; 1] {
        [v1::Request { operation: Some(operation), ..Default::default() }]
    }

    /// The batch was answered after each of these times, and is in flight once more.
    fn after(batch: &[v1::Request], latencies_ms: &[u64]) -> BatchPacer {
        let (mut pacer, now) = (BatchPacer::default(), Instant::now());
        for latency_ms in latencies_ms {
            pacer.sent(batch, now);
            pacer.answered(&v1::Response::default(), now + Duration::from_millis(*latency_ms));
        }
        pacer.sent(batch, now);
        pacer
    }

    /// Guards against latency that is added where it saves nothing.
    #[test]
    fn reads_wait_only_for_a_busy_node() {
        let (read, write) = (batch(Get(Default::default())), batch(Put(Default::default())));
        assert!(!after(&read, &[20, 25, 22]).holds_back(&read, 100), "the node is only far away");
        assert!(!after(&write, &[1, 20, 20]).holds_back(&read, 100), "a read must not wait for a disk");
        let mut busy = after(&read, &[1, 20, 20]);
        assert!(busy.holds_back(&read, 100));
        assert!(!busy.holds_back(&read, 1), "this client is not the reason");
        assert!(!busy.holds_back(&write, 100));
        busy.answered(&v1::Response::default(), Instant::now());
        assert!(!busy.holds_back(&read, 100));
    }

    /// Guards against lone clients that send more and more to a cluster that is already overloaded.
    #[test]
    fn reads_stop_being_quick_when_they_queue() {
        let are_quick = |latencies_ms| after(&batch(Get(Default::default())), latencies_ms).are_reads_quick();
        assert_eq!([are_quick(&[]), are_quick(&[0, 0, 3]), are_quick(&[0, 3, 3, 3, 3])], [false, true, false]);
    }
}
