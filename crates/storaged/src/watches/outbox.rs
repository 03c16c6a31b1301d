//! The parts that wait for one stream of watches.
//!
//! A full queue takes no more changes, but it always takes the end or the pause of a subscription. A client could get around the
//! limit with subscriptions that end at once, so it can't subscribe while its queue is full.

use dispatcher::memory::{Held, STREAMS};
use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeSet, VecDeque};
use std::task::{Context, Poll};
use tokio::sync::Notify;
use wire::v1;
use wire::v1::watch_part::End;
use wire::watches::window_bytes;

/// A queue this long takes no more parts.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// A batch ends once it has this many bytes.
const BATCH_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct Outbox {
    pub(super) id: u64,
    state: Mutex<State>,
    writer: AtomicWaker,
    room: Notify,
}

#[derive(Debug, Default)]
struct State {
    parts: VecDeque<v1::WatchPart>,
    bytes: usize,
    /// The bytes of the batch that the transport is sending.
    sending_bytes: usize,
    memory: Held,
    /// Something was refused because the queue was full, such as a part of these watches.
    refused: bool,
    refused_watches: BTreeSet<u64>,
    /// The next batch is sent even if it is empty.
    show_alive: bool,
    closed: bool,
}

impl State {
    fn has_room_for(&self, bytes: usize) -> bool {
        STREAMS.admits(self.bytes, bytes, QUEUE_BYTES_MAX)
    }

    fn count_memory(&mut self) {
        self.memory.set(self.bytes + self.sending_bytes);
    }
}

impl Outbox {
    pub(super) fn new(id: u64) -> Outbox {
        Outbox { id, state: Mutex::default(), writer: AtomicWaker::new(), room: Notify::new() }
    }

    /// Whether the client may subscribe to more now. If not, [`Outbox::has_room`] waits until it may.
    pub(super) fn takes_subscriptions(&self) -> bool {
        let mut state = self.state.lock();
        let has_room = state.has_room_for(0);
        state.refused |= !has_room;
        has_room
    }

    /// Adds a part. Returns false if the queue is full. Then [`Outbox::has_room`] will name the watch. Otherwise, `on_taken` runs
    /// before the client can see the part.
    #[must_use]
    pub(super) fn offer(&self, part: v1::WatchPart, watch: Option<u64>, on_taken: impl FnOnce()) -> bool {
        let (bytes, mut state) = (part_bytes(&part), self.state.lock());
        if !state.has_room_for(bytes) {
            state.refused = true;
            state.refused_watches.extend(watch);
            return false;
        }
        on_taken();
        self.add(state, part, bytes);
        true
    }

    /// Adds a part, even to a full queue.
    pub(super) fn push(&self, part: v1::WatchPart) {
        let bytes = part_bytes(&part);
        self.add(self.state.lock(), part, bytes);
    }

    fn add(&self, mut state: MutexGuard<'_, State>, part: v1::WatchPart, bytes: usize) {
        if state.closed {
            return;
        }
        state.bytes += bytes;
        state.count_memory();
        state.parts.push_back(part);
        drop(state);
        self.writer.wake();
    }

    /// Lets the client know that the node is alive.
    pub(super) fn show_alive(&self) {
        self.state.lock().show_alive = true;
        self.writer.wake();
    }

    /// Ends the stream, and drops the parts that wait.
    pub(super) fn close(&self) {
        *self.state.lock() = State { closed: true, ..State::default() };
        self.writer.wake();
        self.room.notify_one();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// Waits until the queue takes parts again after it has refused one, or until it is closed. Returns the watches that
    /// were refused. Safe to cancel.
    pub(super) async fn has_room(&self) -> BTreeSet<u64> {
        self.room.notified().await;
        std::mem::take(&mut self.state.lock().refused_watches)
    }

    /// The parts that wait, or `None` when the stream is over.
    pub(super) fn poll_parts(&self, context: &mut Context<'_>) -> Poll<Option<Vec<v1::WatchPart>>> {
        // Registered before the check, so that no part is missed.
        self.writer.register(context.waker());
        let mut state = self.state.lock();
        // The transport asks for the next batch when it has sent the previous one.
        state.sending_bytes = 0;
        state.count_memory();
        if !std::mem::take(&mut state.show_alive) && state.parts.is_empty() {
            return if state.closed { Poll::Ready(None) } else { Poll::Pending };
        }
        let mut batch = Vec::new();
        while state.sending_bytes < BATCH_BYTES
            && let Some(part) = state.parts.pop_front()
        {
            state.sending_bytes += part_bytes(&part);
            batch.push(part);
        }
        state.bytes -= state.sending_bytes;
        if state.parts.is_empty() {
            state.parts.shrink_to(16);
        }
        if state.refused && state.bytes < QUEUE_BYTES_MAX / 2 && state.has_room_for(0) {
            state.refused = false;
            self.room.notify_one();
        }
        Poll::Ready(Some(batch))
    }
}

fn part_bytes(part: &v1::WatchPart) -> usize {
    let reason = if let Some(End::Error(error)) = &part.end { error.message.len() } else { 0 };
    size_of::<v1::WatchPart>() + reason + window_bytes(part)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::future::poll_fn;

    fn part(through: u64, bytes: usize) -> v1::WatchPart {
        let change = v1::WatchedChange { value: Some(vec![0; bytes].into()), ..Default::default() };
        v1::WatchPart { through, changes: vec![change], ..Default::default() }
    }

    fn end() -> v1::WatchPart {
        v1::WatchPart { end: Some(End::Compacted(7)), ..Default::default() }
    }

    /// Guards against a client that fills the node's memory with changes that it never reads, and against a shard that is
    /// never told that there is room again.
    #[tokio::test]
    async fn a_full_queue_refuses_until_it_was_read() {
        let outbox = Outbox::new(1);
        let mut pushed = 0;
        while outbox.offer(part(pushed, 100 << 10), Some(7), || ()) {
            pushed += 1;
        }
        assert!((10..=11).contains(&pushed), "{pushed}");
        outbox.push(end());
        assert_eq!(outbox.has_room().now_or_never(), None);
        let mut taken = Vec::new();
        while taken.len() < pushed as usize + 1 {
            taken.extend(poll_fn(|context| outbox.poll_parts(context)).await.unwrap());
        }
        assert_eq!(outbox.has_room().await, [7].into());
        assert!(taken.iter().take(pushed as usize).map(|part| part.through).eq(0..pushed), "in order");
        assert!(outbox.offer(part(0, 1), None, || ()));
        outbox.close();
        outbox.push(part(0, 1));
        assert_eq!(poll_fn(|context| outbox.poll_parts(context)).await, None);
    }

    /// Guards against a client that fills the node's memory by watching partitions that don't exist: even a full queue takes refusals.
    #[tokio::test]
    async fn a_client_that_does_not_read_refusals_can_not_subscribe() {
        let outbox = Outbox::new(1);
        let mut refused = 0;
        while outbox.takes_subscriptions() {
            outbox.push(end());
            refused += 1;
            assert!(refused < QUEUE_BYTES_MAX / 64, "{refused} refusals wait");
        }
        while outbox.has_room().now_or_never().is_none() {
            assert!(poll_fn(|context| outbox.poll_parts(context)).await.is_some());
        }
        assert!(outbox.takes_subscriptions());
    }
}
