//! Sends fewer and larger batches of reads to a node that is busy.
//!
//! Each batch costs the node system calls, however few requests it has. If requests queue at the node anyway, they had better
//! wait here until the last batch is answered, and then leave together. A batch that is smaller than usual also waits for the
//! answers of other nodes, because their callers are likely to read again.
//!
//! A node counts as busy while its answers take several times as long as its fastest one. So nothing waits for a node that
//! is only far away. Writes never wait for answers: the node's log combines them anyway.
//!
//! Any batch may grow for as long as this process is busy making more requests. That needs no timer, and costs nothing when the
//! process has nothing else to do.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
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
/// A batch of this size leaves even if more requests keep coming.
const GROWN: usize = 16;
/// A batch below this part of the usual size is small. With more, all nodes work in step, and idle while the client works.
const SMALL_PART: f32 = 0.65;

/// Belongs to one connection.
#[derive(Debug, Default)]
pub(crate) struct BatchPacer {
    /// One read at a time stands for its batch.
    timed: Option<TimedRead>,
    latency: Option<Latency>,
    /// A moving average of the batches' sizes.
    usual_requests: f32,
    /// How many requests the client had made when [`BatchPacer::lets_grow`] was last asked.
    requests_seen: u64,
    /// How often the next batch has been left to grow.
    turns: usize,
}

#[derive(Debug)]
struct TimedRead {
    number: u64,
    sent: Instant,
    open: OpenBatch,
}

/// The timed reads of all connections of a client. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct OpenBatches(Arc<Mutex<Open>>);

#[derive(Debug, Default)]
struct Open {
    count: usize,
    /// Connections that hold back a small batch until none is open.
    waiting: Vec<Waker>,
}

/// Counts as open until it is dropped.
#[derive(Debug)]
pub(crate) struct OpenBatch(OpenBatches);

impl OpenBatches {
    fn lock(&self) -> MutexGuard<'_, Open> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open(&self) -> OpenBatch {
        self.lock().count += 1;
        OpenBatch(self.clone())
    }

    /// Whether any is open. If so, `waker` is woken when the next one is answered.
    fn wait_for_any(&self, waker: &Waker) -> bool {
        let mut open = self.lock();
        if open.count > 0 && !open.waiting.iter().any(|waiting| waiting.will_wake(waker)) {
            open.waiting.push(waker.clone());
        }
        open.count > 0
    }
}

impl Drop for OpenBatch {
    fn drop(&mut self) {
        let mut open = self.0.lock();
        open.count -= 1;
        open.waiting.drain(..).for_each(Waker::wake);
    }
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
    pub(crate) fn holds_back(
        &self,
        outbox: &[v1::Request],
        in_flight: usize,
        all: &OpenBatches,
        waker: &Waker,
    ) -> bool {
        let is_busy = self.latency.is_some_and(|latency| latency.recent > latency.fastest * BUSY_FACTOR);
        if !is_busy || outbox.len() >= WAITING_MAX || !outbox.iter().all(is_read) {
            return false;
        }
        let is_small = ((outbox.len() + 1) as f32) < self.usual_requests * SMALL_PART;
        self.timed.is_some() && in_flight >= IN_FLIGHT_MIN || is_small && all.wait_for_any(waker)
    }

    /// Whether the outbox should wait for one more turn of the runtime. `requests` counts those to all nodes.
    pub(crate) fn lets_grow(&mut self, outbox: usize, requests: u64) -> bool {
        let are_coming = std::mem::replace(&mut self.requests_seen, requests) != requests;
        self.turns += 1;
        are_coming && self.usual_requests >= 2.0 && outbox.max(self.turns) < GROWN
    }

    pub(crate) fn sent(&mut self, batch: &[v1::Request], now: Instant, all: &OpenBatches) {
        self.turns = 0;
        self.usual_requests += (batch.len() as f32 - self.usual_requests) / 8.0;
        if let Some(last) = batch.last().filter(|last| is_read(last)) {
            self.timed.get_or_insert_with(|| TimedRead { number: last.number, sent: now, open: all.open() });
        }
    }

    /// Drop the result after the callers have their answers.
    pub(crate) fn answered(&mut self, response: &v1::Response, now: Instant) -> Option<OpenBatch> {
        let timed = self.timed.take_if(|timed| timed.number == response.number)?;
        // A refusal is quick, and says nothing about the node's speed.
        if !matches!(response.result, Some(v1::response::Result::Error(_))) {
            let took = now - timed.sent;
            let latency = self.latency.get_or_insert(Latency { fastest: took, recent: took });
            latency.fastest = latency.fastest.min(took);
            latency.recent = (latency.recent * 7 + took) / 8;
        }
        Some(timed.open)
    }

    /// Some requests get no answer, so batches for other nodes must not wait for one.
    pub(crate) fn given_up(&mut self, is_given_up: impl Fn(u64) -> bool) {
        self.timed.take_if(|timed| is_given_up(timed.number));
    }

    /// Requests have waited for [`WAIT_MAX`]. The timed one may be waiting for a lock, and must not delay others again.
    pub(crate) fn waited_in_vain(&mut self) {
        self.timed = None;
        self.usual_requests /= 2.0;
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
            pacer.sent(batch, now, &OpenBatches::default());
            pacer.answered(&v1::Response::default(), now + Duration::from_millis(*latency_ms));
        }
        pacer.sent(batch, now, &OpenBatches::default());
        pacer
    }

    /// Guards against latency that is added where it saves nothing.
    #[test]
    fn reads_wait_only_for_a_busy_node() {
        let (read, write) = (batch(Get(Default::default())), batch(Put(Default::default())));
        let (none, waker) = (&OpenBatches::default(), Waker::noop());
        assert!(!after(&read, &[20, 25, 22]).holds_back(&read, 100, none, waker), "the node is only far away");
        assert!(!after(&write, &[1, 20, 20]).holds_back(&read, 100, none, waker), "a read must not wait for a disk");
        let mut busy = after(&read, &[1, 20, 20]);
        assert!(busy.holds_back(&read, 100, none, waker));
        assert!(!busy.holds_back(&read, 1, none, waker), "this client is not the reason");
        assert!(!busy.holds_back(&write, 100, none, waker));
        busy.answered(&v1::Response::default(), Instant::now());
        assert!(!busy.holds_back(&read, 100, none, waker));
    }

    /// Guards against lone clients that send more and more to a cluster that is already overloaded.
    #[test]
    fn reads_stop_being_quick_when_they_queue() {
        let are_quick = |latencies_ms| after(&batch(Get(Default::default())), latencies_ms).are_reads_quick();
        assert_eq!([are_quick(&[]), are_quick(&[0, 0, 3]), are_quick(&[0, 3, 3, 3, 3])], [false, true, false]);
    }

    /// Guards against a lone request that waits for company, and against one that never leaves because other nodes keep
    /// getting requests.
    #[test]
    fn a_batch_grows_only_while_requests_keep_coming() {
        let read = batch(Get(Default::default()));
        assert!(!after(&read, &[1; 50]).lets_grow(1, 1));
        let mut pacer = after(&vec![read[0].clone(); 20], &[1]);
        assert!(pacer.lets_grow(1, 1) && pacer.lets_grow(1, 2));
        assert!(!pacer.lets_grow(1, 2) && !pacer.lets_grow(GROWN, 3));
        assert!((4..4 + GROWN as u64).any(|requests| !pacer.lets_grow(1, requests)));
    }

    /// Guards against a single read after a burst that waits although no answer will bring more.
    #[test]
    fn a_small_batch_waits_only_while_another_is_open() {
        let (read, all) = (batch(Get(Default::default())), OpenBatches::default());
        let burst = vec![read[0].clone(); 20];
        let mut pacer = after(&burst, &[1, 20, 20]);
        pacer.answered(&v1::Response::default(), Instant::now());
        let holds_back = |outbox| pacer.holds_back(outbox, 0, &all, Waker::noop());
        let mut silent = BatchPacer::default();
        silent.sent(&read, Instant::now(), &all);
        assert!(holds_back(&read) && !holds_back(&burst));
        silent.given_up(|_| true);
        assert!(!holds_back(&read));
    }
}
