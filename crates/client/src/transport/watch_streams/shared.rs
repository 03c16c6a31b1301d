//! One stream to each node, which carries any number of watches.
//!
//! The stream's task never waits for a watch. What can gather in a watch's inbox is bounded all the same: the node sends it no more
//! than a window of changes that it has not handled, and it has at most one report of progress waiting.
//!
//! The node sends positions once for the stream. The task keeps them, and passes them on to a few watches at a time. A watch that
//! loses its subscription gets the newest ones at once.

use super::batches::{Batches, Call, End, NodeEvent, Positions};
use crate::transport::ways::Ways;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use types::access::Sender;
use types::{ErrorCode, PartitionId, Seq};
use wire::sender::signed;
use wire::v1;
use wire::v1::watch_order::Order;
use wire::watches::WINDOW_BYTES;

const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// So many watches get the positions at a time, at most this often.
const PROGRESS_WATCHES: usize = 128;
const PROGRESS_PAUSE: Duration = Duration::from_millis(500);
/// A stream without watches stays open for this long.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// After this time, a node that has lacked the call is asked again.
const TOO_OLD_FOR: Duration = Duration::from_secs(10);

type Inbox = mpsc::UnboundedSender<(u64, NodeEvent)>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Nothing that runs under these locks can panic halfway.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// By address. They close when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct WatchStreams(Mutex<BTreeMap<String, Stream>>);

#[derive(Debug)]
struct Stream {
    orders: mpsc::UnboundedSender<v1::WatchOrder>,
    state: Arc<Mutex<State>>,
    _task: JoinSet<()>,
}

#[derive(Debug, Default)]
struct State {
    /// By the watch's number on this stream.
    watches: BTreeMap<u64, Watcher>,
    last_number: u64,
    positions: Positions,
    /// Counts the changes of `positions`.
    version: u64,
    /// The watch that has last got the positions in its turn, and when.
    last_turn: (u64, Option<Instant>),
    idle_since: Option<Instant>,
    has_ended: bool,
    too_old_until: Option<Instant>,
}

#[derive(Debug)]
struct Watcher {
    inbox: Inbox,
    /// The watch's own number for this stream.
    connection: u64,
    /// The version of the last positions that it was sent, and whether it has yet to handle them.
    version: u64,
    has_progress_waiting: bool,
}

impl Watcher {
    fn send(&self, event: NodeEvent) {
        // Fails if the watch is just ending.
        let _dropped = self.inbox.send((self.connection, event));
    }

    fn send_progress(&mut self, positions: &Positions, version: u64) {
        if std::mem::replace(&mut self.version, version) != version {
            self.has_progress_waiting = true;
            self.send(NodeEvent::Progress(positions.clone()));
        }
    }
}

impl WatchStreams {
    /// A place on the stream to a node. Each event comes with the number of this `connection`. `None` if the node is too old.
    pub(crate) fn join(
        &self,
        (ways, address): (&Arc<Ways>, &str),
        sender: &Sender,
        connection: u64,
        inbox: Inbox,
    ) -> Option<Seat> {
        let mut streams = lock(&self.0);
        if let Some(Stream { orders, state: shared, .. }) = streams.get(address) {
            let mut state = lock(shared);
            if state.is_too_old() {
                return None;
            } else if !state.has_ended {
                let number = state.add(connection, inbox);
                return Some(Seat { number, orders: orders.clone(), state: shared.clone(), handled_bytes: 0 });
            }
        }
        streams.retain(|_, stream| !lock(&stream.state).is_forgotten());
        let ((orders, queue), state, mut task) =
            (mpsc::unbounded_channel(), Arc::<Mutex<State>>::default(), JoinSet::new());
        // First, so that the watch hears if the stream ends at once.
        let number = lock(&state).add(connection, inbox);
        task.spawn(run((ways.clone(), address.to_owned()), sender.clone(), queue, state.clone()));
        streams.insert(address.to_owned(), Stream { orders: orders.clone(), state: state.clone(), _task: task });
        Some(Seat { number, orders, state, handled_bytes: 0 })
    }
}

async fn run(
    (ways, address): (Arc<Ways>, String),
    sender: Sender,
    orders: mpsc::UnboundedReceiver<v1::WatchOrder>,
    state: Arc<Mutex<State>>,
) {
    let call = Call::Shared(signed(&sender, UnboundedReceiverStream::new(orders)));
    let reading = async {
        let mut batches = Batches::open(&ways, &address, STREAM_WINDOW_BYTES, call).await?;
        loop {
            let batch = batches.next().await?;
            lock(&state).distribute(batch)?;
        }
    };
    let Err::<Infallible, End>(end) = reading.await;
    lock(&state).end(end);
}

impl State {
    /// Returns the watch's number.
    fn add(&mut self, connection: u64, inbox: Inbox) -> u64 {
        (self.last_number, self.idle_since) = (self.last_number + 1, None);
        self.watches.insert(
            self.last_number,
            Watcher { inbox, connection, version: self.version, has_progress_waiting: false },
        );
        self.last_number
    }

    fn is_too_old(&self) -> bool {
        self.too_old_until.is_some_and(|until| Instant::now() < until)
    }

    fn is_forgotten(&self) -> bool {
        self.has_ended && !self.is_too_old()
    }

    /// Each watch gets what concerns it in the stream's order. Fails if the stream has had no watch for long.
    fn distribute(&mut self, v1::WatchBatch { epoch, parts }: v1::WatchBatch) -> Result<(), End> {
        let mut parts = parts.into_iter().peekable();
        while let Some(first) = parts.next() {
            let kind = |part: &v1::WatchPart| (part.watch, part.ends_watch, part.watch == 0 && part.end.is_some());
            let run_kind @ (number, ends_watch, ends_partitions) = kind(&first);
            let others = std::iter::from_fn(|| parts.next_if(|part| kind(part) == run_kind));
            let mut run: Vec<_> = std::iter::once(first).chain(others).collect();
            let positions = run.iter().map(|part| (PartitionId(part.partition), Seq(part.through)));
            if ends_partitions {
                let ended: Positions = Arc::new(positions.collect());
                Arc::make_mut(&mut self.positions).retain(|partition, _| !ended.contains_key(partition));
                self.watches.values().for_each(|watcher| watcher.send(NodeEvent::Ended(Arc::clone(&ended))));
            } else if number == 0 {
                Arc::make_mut(&mut self.positions).extend(positions);
                self.version += 1;
            } else if let Some(watcher) = self.watches.get(&number) {
                watcher.send(match run.pop_if(|_| ends_watch).and_then(|part| part.end) {
                    Some(v1::watch_part::End::Error(error)) => {
                        NodeEvent::Refused(ErrorCode::from_number(error.code), error.message)
                    }
                    _ => NodeEvent::Batch(v1::WatchBatch { epoch, parts: run }),
                });
            }
        }
        self.send_progress_in_turn();
        if self.watches.is_empty() && self.idle_since.get_or_insert_with(Instant::now).elapsed() >= IDLE_MAX {
            return Err(End::broken("no watch has used the stream".to_owned()));
        }
        Ok(())
    }

    fn send_progress_in_turn(&mut self) {
        let (last, at) = self.last_turn;
        if self.version == 0 || at.is_some_and(|at| at.elapsed() < PROGRESS_PAUSE) {
            return;
        }
        let in_turn = self.watches.range(last + 1..).chain(self.watches.range(..=last)).take(PROGRESS_WATCHES);
        for number in in_turn.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.last_turn.0 = number;
            let is_due = |watcher: &&mut Watcher| watcher.version != self.version && !watcher.has_progress_waiting;
            if let Some(watcher) = self.watches.get_mut(&number).filter(is_due) {
                watcher.send_progress(&self.positions, self.version);
                self.last_turn.1 = Some(Instant::now());
            }
        }
    }

    fn end(&mut self, end: End) {
        (self.has_ended, self.too_old_until) = (true, matches!(end, End::TooOld).then(|| Instant::now() + TOO_OLD_FOR));
        let event = end.into_event();
        for mut watcher in std::mem::take(&mut self.watches).into_values() {
            watcher.send_progress(&self.positions, self.version);
            watcher.send(event.clone());
        }
    }
}

/// A watch's place on a shared stream. The watch ends at the node when this is dropped.
#[derive(Debug)]
pub(crate) struct Seat {
    number: u64,
    orders: mpsc::UnboundedSender<v1::WatchOrder>,
    state: Arc<Mutex<State>>,
    /// That the node has not heard of.
    handled_bytes: usize,
}

impl Seat {
    fn order(&self, order: Order) {
        // Fails if the stream has ended. An event that says so is then on its way.
        let _disconnected = self.orders.send(v1::WatchOrder { watch: self.number, order: Some(order) });
    }

    /// Subscribes to more partitions.
    pub(crate) fn subscribe(&self, request: v1::WatchRequest) {
        self.order(Order::Subscribe(request));
    }

    /// The watch has room for as many changes again.
    pub(crate) fn handled(&mut self, bytes: usize) {
        self.handled_bytes += bytes;
        if self.handled_bytes >= WINDOW_BYTES / 4 {
            let bytes = std::mem::take(&mut self.handled_bytes);
            self.order(Order::HandledBytes(bytes as u64));
        }
    }

    pub(crate) fn handled_progress(&self) {
        lock(&self.state).watches.entry(self.number).and_modify(|watcher| watcher.has_progress_waiting = false);
    }

    /// Puts the newest positions into the watch's inbox, unless it has got them.
    pub(crate) fn request_progress(&self) {
        let State { watches, positions, version, .. } = &mut *lock(&self.state);
        watches.entry(self.number).and_modify(|watcher| watcher.send_progress(positions, *version));
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        lock(&self.state).watches.remove(&self.number);
        self.order(Order::Cancel(true));
    }
}
