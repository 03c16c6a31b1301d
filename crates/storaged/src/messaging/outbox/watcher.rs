//! The changes that wait for one watching client, and which keys it watches.
//!
//! A full queue takes no more changes, but it always takes the end of a subscription. A client could get around the limit with
//! subscriptions that end at once, so it can't subscribe while its queue is full.

use bytes::Bytes;
use dispatcher::memory::{Held, STREAMS};
use futures::task::AtomicWaker;
use replcore::{ChangedKey, FeedError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use tokio::sync::Notify;
use types::limits::PARTITIONS_MAX;
use types::{ErrorCode, PartitionId, Seq};
use wire::v1;
use wire::v1::watch_part::End;

/// A queue this long takes no more parts.
const QUEUE_BYTES_MAX: usize = 1 << 20;
/// A batch ends once it has this many bytes.
const BATCH_BYTES: usize = 256 << 10;
/// The size of a change without its key and value.
const OVERHEAD_BYTES: usize = 32;
/// Limit on a client's open subscriptions. Only a faulty client has more.
const SUBSCRIPTIONS_MAX: usize = 2 * PARTITIONS_MAX as usize;

/// Which keys are watched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Filter {
    Key(Bytes),
    Prefix(Bytes),
    /// A prefix and a suffix.
    Ends(Bytes, Bytes),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Subscription {
    /// Chosen by the client; the parts carry it too.
    pub(crate) number: u64,
    pub(crate) partition: PartitionId,
    /// The client has every change through here.
    pub(crate) after: Seq,
}

/// The result of adding a part to the queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Push {
    Taken,
    /// The queue is full. [`WatcherOutbox::has_room`] waits until it takes parts again.
    Full,
    Gone,
}

#[derive(Debug)]
pub(crate) struct WatcherOutbox {
    filter: Filter,
    state: Mutex<State>,
    writer: AtomicWaker,
    room: Notify,
}

#[derive(Debug, Default)]
struct State {
    parts: Vec<v1::WatchPart>,
    bytes: usize,
    /// The bytes of the batch that the transport is sending.
    sending_bytes: usize,
    memory: Held,
    /// Subscriptions that have not ended.
    subscriptions: usize,
    /// A part was refused because the queue was full.
    refused: bool,
    /// The next batch is sent even if it is empty.
    show_alive: bool,
    /// No more parts come.
    finished: bool,
    /// The client takes no more parts.
    gone: bool,
}

impl State {
    fn is_full(&self) -> bool {
        !self.has_room_for(0)
    }

    fn has_room_for(&self, bytes: usize) -> bool {
        STREAMS.admits(self.bytes, bytes, QUEUE_BYTES_MAX)
    }

    fn count_memory(&mut self) {
        self.memory.set(self.bytes + self.sending_bytes);
    }
}

impl WatcherOutbox {
    pub(crate) fn new(filter: Filter) -> WatcherOutbox {
        WatcherOutbox { filter, state: Mutex::default(), writer: AtomicWaker::new(), room: Notify::new() }
    }

    pub(crate) fn filter(&self) -> &Filter {
        &self.filter
    }

    pub(crate) fn wants(&self, key: &[u8]) -> bool {
        match &self.filter {
            Filter::Key(watched) => key == watched,
            _ if types::namespaces::is_secret(key) => false,
            Filter::Prefix(prefix) => key.starts_with(prefix),
            Filter::Ends(prefix, suffix) => key.starts_with(prefix) && key.ends_with(suffix),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Nothing that runs under the lock leaves the state half-changed.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts new subscriptions. Returns false if the client has too many.
    #[must_use]
    pub(crate) fn begin(&self, count: usize) -> bool {
        let mut state = self.lock();
        state.subscriptions += count;
        state.subscriptions <= SUBSCRIPTIONS_MAX
    }

    /// Whether the client may subscribe to more now. If not, [`WatcherOutbox::has_room`] waits until it may.
    pub(crate) fn takes_subscriptions(&self) -> bool {
        let mut state = self.lock();
        let full = state.is_full();
        state.refused |= full;
        !full
    }

    /// Adds the changes that follow `subscription.after`, unless the queue is full.
    pub(crate) fn tell<'a>(
        &self,
        subscription: Subscription,
        changes: impl IntoIterator<Item = &'a ChangedKey>,
        through: Seq,
    ) -> Push {
        self.push(v1::WatchPart {
            through: through.0,
            changes: changes.into_iter().map(to_wire).collect(),
            ..empty_part(subscription)
        })
    }

    /// Ends a subscription, because its replica can't go on feeding it.
    pub(crate) fn end(&self, subscription: Subscription, why: FeedError) {
        match why {
            FeedError::Compacted(oldest) => self.end_with(subscription, End::Compacted(oldest.0)),
            FeedError::Refused(code) => {
                self.refuse(
                    subscription,
                    code,
                    "this node does not serve the partition any more; watch at its primary",
                );
            }
            FeedError::Beyond(end) => {
                let why = format!("the log ends at {end}, before the cursor; is the cursor of another cluster?");
                self.refuse(subscription, ErrorCode::Invalid, &why);
            }
        }
    }

    pub(crate) fn refuse(&self, subscription: Subscription, code: ErrorCode, why: &str) {
        let message = format!("{}: {why}", subscription.partition);
        self.end_with(subscription, End::Error(wire::convert::error(code, message)));
    }

    fn end_with(&self, subscription: Subscription, end: End) {
        // The client may have gone.
        let _gone = self.push(v1::WatchPart { end: Some(end), ..empty_part(subscription) });
    }

    /// Adds a part. Even a full queue takes the end of a subscription.
    fn push(&self, part: v1::WatchPart) -> Push {
        let (bytes, mut state) = (part_bytes(&part), self.lock());
        if state.gone {
            return Push::Gone;
        }
        if part.end.is_some() {
            state.subscriptions = state.subscriptions.saturating_sub(1);
        } else if !state.has_room_for(bytes) {
            state.refused = true;
            return Push::Full;
        }
        state.bytes += bytes;
        state.count_memory();
        state.parts.push(part);
        drop(state);
        self.writer.wake();
        Push::Taken
    }

    /// Lets the client know that the node is alive.
    pub(crate) fn show_alive(&self) {
        self.lock().show_alive = true;
        self.writer.wake();
    }

    /// No more parts come.
    pub(crate) fn finish(&self) {
        self.lock().finished = true;
        self.writer.wake();
    }

    /// The client takes no more parts.
    pub(crate) fn client_gone(&self) {
        let mut state = self.lock();
        *state = State { gone: true, ..State::default() };
        drop(state);
        self.room.notify_one();
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.lock().gone
    }

    /// Waits until the queue takes parts again after it has refused one, or until the client has gone.
    pub(crate) async fn has_room(&self) {
        self.room.notified().await;
    }

    /// The parts that wait, or `None` when the stream is over.
    pub(crate) fn poll_parts(&self, context: &mut Context<'_>) -> Poll<Option<Vec<v1::WatchPart>>> {
        // Registered before the check, so that no part is missed.
        self.writer.register(context.waker());
        let mut state = self.lock();
        // The transport asks for the next batch when it has sent the previous one.
        state.sending_bytes = 0;
        state.count_memory();
        if state.parts.is_empty() && !std::mem::take(&mut state.show_alive) {
            return if state.gone || state.finished { Poll::Ready(None) } else { Poll::Pending };
        }
        let mut bytes = 0;
        let fitting = state.parts.iter().take_while(|part| {
            let before = bytes;
            bytes += part_bytes(part);
            before < BATCH_BYTES
        });
        let count = fitting.count();
        let batch: Vec<_> = state.parts.drain(..count).collect();
        state.sending_bytes = batch.iter().map(part_bytes).sum::<usize>();
        state.bytes -= state.sending_bytes;
        state.show_alive = false;
        if state.refused && state.bytes < QUEUE_BYTES_MAX / 2 && !state.is_full() {
            state.refused = false;
            self.room.notify_one();
        }
        Poll::Ready(Some(batch))
    }
}

fn part_bytes(part: &v1::WatchPart) -> usize {
    let change =
        |change: &v1::WatchedChange| OVERHEAD_BYTES + change.key.len() + change.value.as_ref().map_or(0, Bytes::len);
    let reason = match &part.end {
        Some(End::Error(error)) => error.message.len(),
        _ => 0,
    };
    size_of::<v1::WatchPart>() + reason + part.changes.iter().map(change).sum::<usize>()
}

fn empty_part(Subscription { number, partition, after }: Subscription) -> v1::WatchPart {
    let (subscription, partition) = (number, partition.0);
    v1::WatchPart { subscription, partition, after: after.0, through: after.0, changes: Vec::new(), end: None }
}

fn to_wire(change: &ChangedKey) -> v1::WatchedChange {
    let (ttl_ms, lease) = wire::lifetimes::lifetime_to_wire(change.lifetime);
    v1::WatchedChange {
        key: change.key.clone(),
        version: change.seq.0,
        value: change.value.clone(),
        ttl_ms,
        lease,
        expired: change.expired,
        expires_at_ms: change.expires_at_ms.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::future::poll_fn;
    use std::sync::Arc;

    fn part(through: u64, bytes: usize) -> v1::WatchPart {
        let change = v1::WatchedChange { value: Some(Bytes::from(vec![0; bytes])), ..Default::default() };
        v1::WatchPart { through, changes: vec![change], ..Default::default() }
    }

    /// Guards against a client that fills the node's memory with changes that it never reads, and against a shard that is
    /// never told that there is room again.
    #[tokio::test]
    async fn a_full_queue_refuses_until_it_was_read() {
        let watcher = Arc::new(WatcherOutbox::new(Filter::Prefix(Bytes::new())));
        let mut pushed = 0;
        while watcher.push(part(pushed, 100 << 10)) == Push::Taken {
            pushed += 1;
        }
        assert!((10..=11).contains(&pushed), "{pushed}");
        let end = v1::WatchPart { end: Some(v1::watch_part::End::Compacted(7)), ..Default::default() };
        assert_eq!(watcher.push(end), Push::Taken, "the end of a subscription always finds room");
        let room = tokio::spawn({
            let watcher = watcher.clone();
            async move { watcher.has_room().await }
        });
        let mut taken = Vec::new();
        while taken.len() < pushed as usize + 1 {
            taken.extend(poll_fn(|context| watcher.poll_parts(context)).await.unwrap());
        }
        room.await.unwrap();
        assert!(taken.iter().take(pushed as usize).map(|part| part.through).eq(0..pushed), "in order");
        assert_eq!(watcher.push(part(0, 1)), Push::Taken);
        watcher.client_gone();
        assert_eq!(watcher.push(part(0, 1)), Push::Gone);
        assert_eq!(poll_fn(|context| watcher.poll_parts(context)).await, None);
    }

    /// Guards against a client that fills the node's memory by watching partitions that don't exist: even a full queue takes refusals.
    #[tokio::test]
    async fn a_client_that_does_not_read_refusals_can_not_subscribe() {
        let watcher = WatcherOutbox::new(Filter::Prefix(Bytes::new()));
        let subscription = Subscription { number: 1, partition: PartitionId(9_999), after: Seq(0) };
        let mut refused = 0;
        while watcher.takes_subscriptions() {
            watcher.refuse(subscription, ErrorCode::Invalid, "there is no such partition");
            refused += 1;
            assert!(refused < QUEUE_BYTES_MAX / 100, "{refused} refusals wait");
        }
        while watcher.has_room().now_or_never().is_none() {
            assert!(poll_fn(|context| watcher.poll_parts(context)).await.is_some());
        }
        assert!(watcher.takes_subscriptions());
        assert!(watcher.begin(SUBSCRIPTIONS_MAX) && !watcher.begin(1));
    }
}
