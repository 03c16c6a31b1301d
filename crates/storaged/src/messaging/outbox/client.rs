//! The answers that wait for one client's stream, and how many requests it has pending.
//!
//! Shards add answers as they get them. The stream takes everything that waits as one batch, when the transport is ready. The
//! node stops reading from a client with [`PENDING_MAX`] requests or [`PENDING_BYTES_MAX`] pending. So a client that sends
//! without reading answers takes a bounded amount of memory.
//!
//! A small request can have a large answer, whose size is known only when the value is read. So there are two more rules for
//! reads:
//! - A shard reads no value for a client with [`ANSWER_BYTES_MAX`] waiting. It gives the request back, and the stream's task
//!   repeats it when the client has read.
//! - If a request can't be given back, because another thread or node answers it, the stream's task first reserves memory for
//!   the largest possible answer. Reservations hold up only the requests that need one too.

use crate::messaging::client_request::ClientRequest;
use crate::messaging::outbox::responses;
use dispatcher::Response;
use dispatcher::memory::{Held, REQUESTS, STREAMS};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Notify;
use wire::v1;

pub(crate) const PENDING_MAX: usize = 16_384;
/// Limit on the bytes of one client's pending requests. The limit is lower when many clients compete for the memory.
const PENDING_BYTES_MAX: usize = 16 << 20;
/// A client with this many bytes of answers waiting gets no more until it reads. The limit is lower when many clients compete for
/// the memory.
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// The most requests that are repeated at a time.
const REPEATED_MAX: usize = 256;
/// How often a waiting task checks whether other clients have freed memory.
const RECHECK_EVERY: Duration = Duration::from_millis(10);
/// A batch of answers ends once it has this many bytes.
const BATCH_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct ClientOutbox {
    state: Mutex<State>,
    writer: AtomicWaker,
    /// Notified when the client may be able to send more requests.
    room: Notify,
    /// Notified when requests can be repeated, or the stream is over.
    repeat: Notify,
    /// Notified when a reservation that was refused may fit.
    reservation: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The queued answers, each with the number of its request.
    answers: Vec<(u64, Response)>,
    answer_bytes: usize,
    /// The numbers of the pending requests that are a `Request.scan`.
    scans: HashSet<u64>,
    /// The receipt is sent with the next answers, or alone if the client waits for it.
    receipt: Option<v1::Receipt>,
    is_receipt_awaited: bool,
    /// The client has yet to hear that its batch is arriving slowly.
    is_receiving: bool,
    /// The bytes of the batch that the transport is sending.
    sending_bytes: usize,
    /// The bytes reserved for answers that another thread or node produces, by request number. Each reservation is one item.
    reserved: HashMap<u64, Vec<usize>>,
    reserved_bytes: usize,
    /// The last reservation was refused.
    awaits_reservation: bool,
    memory: Held,
    /// Reads that a shard gave back, because the client had no capacity for their answers.
    given_back: Vec<(u64, ClientRequest)>,
    /// The largest of those answers, as far as they were read.
    given_back_bytes: usize,
    /// The number of batches sent so far.
    batches: u64,
    /// The number of requests whose answers have not been sent.
    pending: usize,
    /// Approximate bytes of the pending requests. Each answer that is sent subtracts the average size.
    pending_bytes: usize,
    pending_memory: Option<Held>,
    /// The client sends no more requests.
    finishing: bool,
    /// The client takes no more answers.
    gone: bool,
}

impl State {
    /// Whether the client must read before it may send more.
    fn is_full(&self) -> bool {
        !self.given_back.is_empty() || !self.has_room_for_answer(0, 0) || self.has_too_many_requests()
    }

    fn has_too_many_requests(&self) -> bool {
        self.pending >= PENDING_MAX
            || self.pending_bytes > 0 && self.pending_bytes >= PENDING_BYTES_MAX.min(REQUESTS.share())
    }

    fn set_pending(&mut self, count: usize, bytes: usize) {
        (self.pending, self.pending_bytes) = (count, bytes);
        self.pending_memory.get_or_insert_with(|| REQUESTS.take(0)).set(bytes);
    }

    fn count_memory(&mut self) {
        self.memory.set(self.held_bytes());
    }

    fn held_bytes(&self) -> usize {
        self.answer_bytes + self.sending_bytes + self.reserved_bytes
    }

    fn has_room_for_answer(&self, unqueued: usize, bytes: usize) -> bool {
        STREAMS.admits(self.answer_bytes + self.sending_bytes + unqueued, bytes, ANSWER_BYTES_MAX)
    }

    /// A single reservation may exceed the client's share, like a single answer.
    fn has_room_for_reservation(&self, bytes: usize) -> bool {
        self.reserved_bytes == 0 && self.has_room_for_answer(0, bytes)
            || self.held_bytes() + bytes < ANSWER_BYTES_MAX.min(STREAMS.share())
    }

    fn is_over(&self) -> bool {
        self.gone || (self.finishing && self.pending == 0)
    }

    /// Frees one reservation of this request, if it has any.
    fn release(&mut self, number: u64) {
        if self.reserved.is_empty() {
            return;
        }
        if let Some(reserved) = self.reserved.get_mut(&number) {
            self.reserved_bytes -= reserved.pop().unwrap_or_default();
            if reserved.is_empty() {
                self.reserved.remove(&number);
            }
        }
    }

    /// Counts `count` requests as no longer pending.
    fn remove_pending(&mut self, count: usize) {
        let left = self.pending.saturating_sub(count);
        let left_bytes = if left == 0 { 0 } else { self.pending_bytes / self.pending * left };
        self.set_pending(left, left_bytes);
    }
}

impl ClientOutbox {
    /// The client has sent `count` requests with `bytes` in all. Each gets exactly one answer.
    pub(crate) fn requests_taken(&self, count: usize, bytes: usize) {
        let mut state = self.state.lock();
        let (count, bytes) = (state.pending + count, state.pending_bytes + bytes);
        state.set_pending(count, bytes);
    }

    /// The request with this number is a `Request.scan`, so its answer must be a page.
    pub(crate) fn expect_page(&self, number: u64) {
        self.state.lock().scans.insert(number);
    }

    /// Adds an answer. If this returns true, the caller must [`ClientOutbox::wake`] the stream after its last answer.
    #[must_use]
    pub(crate) fn answer(&self, number: u64, mut response: Response) -> bool {
        let mut state = self.state.lock();
        state.release(number);
        if !state.scans.is_empty() && state.scans.remove(&number) {
            response = responses::for_scan(response);
        }
        if state.gone {
            state.count_memory();
            state.remove_pending(1);
            return false;
        }
        state.answer_bytes += response.bytes();
        state.count_memory();
        state.answers.push((number, response));
        state.answers.len() == 1
    }

    /// Replaces the receipt for an earlier batch. If the client waits for it, the caller must [`ClientOutbox::wake`] the stream.
    pub(crate) fn set_receipt(&self, receipt: v1::Receipt, is_awaited: bool) {
        let mut state = self.state.lock();
        state.receipt = Some(receipt);
        state.is_receipt_awaited |= is_awaited;
    }

    /// P72 (travelling data): tells the client that its batch is arriving slowly.
    pub(crate) fn show_receiving(&self) {
        self.state.lock().is_receiving = true;
        self.wake();
    }

    /// Whether a batch has to leave, even without answers.
    pub(crate) fn has_urgent_news(&self) -> bool {
        let state = self.state.lock();
        state.is_receipt_awaited || state.is_receiving
    }

    /// The next batch, apart from its answers and epoch.
    pub(crate) fn take_news(&self) -> v1::ResponseBatch {
        let mut state = self.state.lock();
        state.is_receipt_awaited = false;
        let receiving = std::mem::take(&mut state.is_receiving);
        v1::ResponseBatch { receipt: state.receipt.take(), receiving, ..Default::default() }
    }

    /// Whether a shard may add an answer of `bytes`, which is 0 before it has read the value. `unqueued` is the size of the other values
    /// that it has read.
    pub(crate) fn has_room_for_answer(&self, unqueued: usize, bytes: usize) -> bool {
        self.state.lock().has_room_for_answer(unqueued, bytes)
    }

    /// Whether the client takes no more answers.
    pub(crate) fn is_gone(&self) -> bool {
        self.state.lock().gone
    }

    /// Bytes of answers that are queued, being sent or reserved.
    #[cfg(test)]
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.state.lock().held_bytes()
    }

    /// Takes back a read that a shard did not answer, because the client had no capacity for the answer. It is repeated later.
    pub(crate) fn give_back(&self, number: u64, request: ClientRequest, answer_bytes: usize) {
        let mut state = self.state.lock();
        if state.gone {
            state.remove_pending(1);
            return;
        }
        let largest = if state.given_back.is_empty() { 0 } else { state.given_back_bytes };
        state.given_back_bytes = largest.max(answer_bytes);
        state.given_back.push((number, request));
        drop(state);
        self.repeat.notify_one();
    }

    /// Returns the requests to repeat, once there is capacity for answers. `None` when the stream is over.
    pub(crate) async fn requests_to_repeat(&self) -> Option<Vec<(u64, ClientRequest)>> {
        loop {
            let waits = {
                let mut state = self.state.lock();
                if state.is_over() {
                    return None;
                }
                if !state.given_back.is_empty() && state.has_room_for_answer(0, state.given_back_bytes) {
                    let count = state.given_back.len().min(REPEATED_MAX);
                    return Some(state.given_back.drain(..count).collect());
                }
                !state.given_back.is_empty()
            };
            wait_for_change(&self.repeat, waits).await;
        }
    }

    /// Reserves memory for an answer of up to `bytes`. Returns false if there is not enough now.
    pub(crate) fn try_reserve(&self, number: u64, bytes: usize) -> bool {
        let mut state = self.state.lock();
        state.awaits_reservation = !state.has_room_for_reservation(bytes);
        if state.awaits_reservation {
            return false;
        }
        state.reserved.entry(number).or_default().push(bytes);
        state.reserved_bytes += bytes;
        state.count_memory();
        true
    }

    /// Like [`ClientOutbox::try_reserve`], but waits until there is enough memory.
    pub(crate) async fn reserve(&self, number: u64, bytes: usize) {
        while !self.try_reserve(number, bytes) {
            wait_for_change(&self.reservation, true).await;
        }
    }

    /// Resolves when answers have waited for `patience` and none has been sent.
    pub(crate) async fn stalled(&self, patience: Duration) {
        let mut before = None;
        loop {
            tokio::time::sleep(patience).await;
            let state = self.state.lock();
            let waits = !state.gone && state.answer_bytes + state.sending_bytes > 0;
            let now = waits.then_some(state.batches);
            if now.is_some() && now == before {
                return;
            }
            before = now;
        }
    }

    /// Adds an answer and wakes the stream.
    pub(crate) fn answer_now(&self, number: u64, response: Response) {
        if self.answer(number, response) {
            self.wake();
        }
    }

    pub(crate) fn wake(&self) {
        self.writer.wake();
    }

    /// The client sends no more requests: the stream ends once all pending ones are answered.
    pub(crate) fn finish(&self) {
        self.state.lock().finishing = true;
        self.wake();
        self.repeat.notify_one();
    }

    /// The client takes no more answers.
    pub(crate) fn client_gone(&self) {
        let mut state = self.state.lock();
        state.gone = true;
        let waiting = std::mem::take(&mut state.answers).len() + std::mem::take(&mut state.given_back).len();
        state.remove_pending(waiting);
        (state.answer_bytes, state.sending_bytes) = (0, 0);
        state.count_memory();
        drop(state);
        self.room.notify_one();
        self.repeat.notify_one();
    }

    /// Waits until the client may send more requests.
    pub(crate) async fn has_room(&self) {
        loop {
            {
                let state = self.state.lock();
                if !state.is_full() || state.gone {
                    return;
                }
            }
            wait_for_change(&self.room, true).await;
        }
    }

    /// The answers that wait, or `None` when the stream is over.
    pub(crate) fn poll_answers(&self, context: &mut Context<'_>) -> Poll<Option<Vec<(u64, Response)>>> {
        // Registered before the check, so that no answer is missed.
        self.writer.register(context.waker());
        let mut state = self.state.lock();
        // The transport asks for the next batch when it has sent the previous one.
        state.sending_bytes = 0;
        if state.awaits_reservation {
            self.reservation.notify_one();
        }
        if state.answers.is_empty() {
            state.count_memory();
            if state.is_over() || !state.given_back.is_empty() {
                self.repeat.notify_one();
            }
            return if state.is_over() { Poll::Ready(None) } else { Poll::Pending };
        }
        let was_full = state.is_full();
        let mut bytes = 0;
        let fitting = state.answers.iter().take_while(|(_, answer)| {
            let before = bytes;
            bytes += answer.bytes();
            before < BATCH_BYTES
        });
        let count = fitting.count();
        let batch = if count == state.answers.len() {
            // The next batch is likely of the same size.
            std::mem::replace(&mut state.answers, Vec::with_capacity(count.min(256)))
        } else {
            state.answers.drain(..count).collect()
        };
        state.sending_bytes = batch.iter().map(|(_, answer)| answer.bytes()).sum();
        state.answer_bytes -= state.sending_bytes;
        state.count_memory();
        state.batches += 1;
        state.remove_pending(count);
        if was_full && !state.is_full() {
            self.room.notify_one();
        }
        if !state.given_back.is_empty() {
            self.repeat.notify_one();
        }
        Poll::Ready(Some(batch))
    }
}

/// Waits for a notification. A task that waits for memory also returns after [`RECHECK_EVERY`], because other clients may have
/// freed some.
async fn wait_for_change(changed: &Notify, waits_for_memory: bool) {
    if waits_for_memory {
        let _either = tokio::time::timeout(RECHECK_EVERY, changed.notified()).await;
    } else {
        changed.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use futures::future::poll_fn;
    use std::sync::Arc;

    fn found(bytes: usize) -> Response {
        let record = types::Record { value: Bytes::from(vec![0; bytes]), seq: types::Seq(1) };
        Response { node: types::NodeId(1), result: Ok(dispatcher::Answer::Found(record)) }
    }

    /// Guards against a batch larger than a message may be, and against answers that are lost between two batches.
    #[tokio::test]
    async fn large_answers_leave_in_several_batches() {
        let connection = ClientOutbox::default();
        connection.requests_taken(5, 0);
        for number in 0..5 {
            connection.answer_now(number, found(700 << 10));
        }
        connection.finish();
        let mut numbers = Vec::new();
        while let Some(batch) = poll_fn(|context| connection.poll_answers(context)).await {
            assert!(batch.len() <= 2);
            numbers.extend(batch.into_iter().map(|(number, _)| number));
        }
        assert_eq!(numbers, [0, 1, 2, 3, 4]);
    }

    /// Guards against a client that fills the node's memory with answers that it never reads.
    #[tokio::test]
    async fn a_client_that_does_not_read_is_not_read_from() {
        let connection = Arc::new(ClientOutbox::default());
        connection.requests_taken(PENDING_MAX, 0);
        let waiting = tokio::spawn({
            let connection = connection.clone();
            async move { connection.has_room().await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        connection.answer_now(1, found(1));
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished(), "an answer that has not left takes room");
        assert!(poll_fn(|context| connection.poll_answers(context)).await.is_some());
        waiting.await.unwrap();
    }

    /// Guards against a few large requests that take more memory than many small ones may.
    #[tokio::test]
    async fn large_requests_count_by_their_bytes() {
        let connection = ClientOutbox::default();
        connection.requests_taken(2, PENDING_BYTES_MAX);
        assert!(connection.state.lock().is_full());
        connection.answer_now(1, found(1));
        assert!(poll_fn(|context| connection.poll_answers(context)).await.is_some());
        connection.has_room().await;
    }

    /// Guards against a client that is served nothing while one of its transactions waits for locks.
    #[test]
    fn a_reservation_delays_no_read() {
        let connection = ClientOutbox::default();
        connection.requests_taken(1, 0);
        assert!(connection.try_reserve(1, ANSWER_BYTES_MAX) && !connection.try_reserve(2, 1));
        assert!(!connection.state.lock().is_full() && connection.has_room_for_answer(0, 100));
    }

    /// Guards against answers that are kept for a client that has gone, and against a reader that waits for it forever.
    #[tokio::test]
    async fn a_client_that_has_gone_takes_no_memory() {
        let connection = ClientOutbox::default();
        connection.requests_taken(PENDING_MAX + 1, 0);
        connection.client_gone();
        assert!(!connection.answer(1, found(1)));
        connection.has_room().await;
        assert_eq!(poll_fn(|context| connection.poll_answers(context)).await, None);
    }
    /// Guards against memory that a client holds forever by never reading, and against cutting off a client that has nothing to read.
    #[tokio::test]
    async fn a_client_that_never_reads_is_noticed() {
        let (silent, idle) = (ClientOutbox::default(), ClientOutbox::default());
        silent.requests_taken(1, 0);
        silent.answer_now(1, found(1));
        tokio::select! {
            biased;
            () = idle.stalled(Duration::from_millis(1)) => panic!("nothing waits for this client"),
            () = silent.stalled(Duration::from_millis(2)) => {}
        }
    }
}
