//! One stream to each node, which carries any number of watches.

use super::batches::{Batches, Destination, NodeEvent};
use super::seats::{Inbox, Rank, Seats};
use super::unshared;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use types::ProtocolLevel;
use wire::sender::signed;
use wire::v1;
use wire::v1::watch_order::Order;
use wire::watches::WINDOW_BYTES;

/// By address. They close when this is dropped.
#[derive(Debug, Default)]
pub(crate) struct WatchStreams(Mutex<BTreeMap<String, Stream>>);

#[derive(Debug)]
struct Stream {
    orders: mpsc::UnboundedSender<v1::WatchOrder>,
    seats: Arc<Mutex<Seats>>,
    _task: JoinSet<()>,
}

impl WatchStreams {
    /// A seat on the stream to a node, which is opened if there is none. `level` is that of the cluster.
    pub(crate) fn join(&self, node: Destination, level: ProtocolLevel, inbox: Inbox, rank: Rank) -> Seat {
        // P83 (protocol level).
        if rank == Rank::Essential && level < ProtocolLevel::V0_8 {
            let (seat, orders) = Seat::first(inbox, rank);
            tokio::spawn(unshared::run(node, seat.number, orders, seat.seats.clone()));
            return seat;
        }
        let mut streams = self.0.lock();
        if let Some(stream) = streams.get(&node.address) {
            let mut seats = stream.seats.lock();
            if !seats.has_ended() {
                let number = seats.add(inbox, rank);
                return Seat { number, orders: stream.orders.clone(), seats: stream.seats.clone(), handled_bytes: 0 };
            }
        }
        streams.retain(|_, stream| !stream.seats.lock().has_ended());
        // The seat comes before the task, so that the watch hears if the stream ends at once.
        let (seat, orders) = Seat::first(inbox, rank);
        let address = node.address.clone();
        let mut task = JoinSet::new();
        task.spawn(run(node, orders, seat.seats.clone()));
        streams.insert(address, Stream { orders: seat.orders.clone(), seats: seat.seats.clone(), _task: task });
        seat
    }
}

async fn run(node: Destination, orders: mpsc::UnboundedReceiver<v1::WatchOrder>, seats: Arc<Mutex<Seats>>) {
    let Err(why) = read(&node, orders, &seats).await;
    seats.lock().end(&why);
}

async fn read(
    node: &Destination,
    orders: mpsc::UnboundedReceiver<v1::WatchOrder>,
    seats: &Mutex<Seats>,
) -> Result<Infallible, NodeEvent> {
    let orders = signed(&node.sender, UnboundedReceiverStream::new(orders));
    let mut batches = Batches::open(node, |mut kv| async move { kv.watch_many(orders).await }).await?;
    loop {
        let batch = batches.next().await?;
        let mut seats = seats.lock();
        seats.distribute(batch);
        if seats.is_abandoned() {
            return Err(NodeEvent::broken("no watch has used the stream".to_owned()));
        }
    }
}

/// A watch's place on a stream. The watch ends at the node when this is dropped.
#[derive(Debug)]
pub(crate) struct Seat {
    number: u64,
    orders: mpsc::UnboundedSender<v1::WatchOrder>,
    seats: Arc<Mutex<Seats>>,
    /// Bytes that the watch has handled since it last told the node.
    handled_bytes: usize,
}

impl Seat {
    /// The first seat of a new stream, and the orders that the stream's task has to send.
    fn first(inbox: Inbox, rank: Rank) -> (Seat, mpsc::UnboundedReceiver<v1::WatchOrder>) {
        let (orders, to_send) = mpsc::unbounded_channel();
        let mut seats = Seats::default();
        let number = seats.add(inbox, rank);
        (Seat { number, orders, seats: Arc::new(Mutex::new(seats)), handled_bytes: 0 }, to_send)
    }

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

    /// The watch has room for positions again.
    pub(crate) fn handled_progress(&self) {
        self.seats.lock().handled_progress(self.number);
    }

    /// Puts the newest positions into the watch's inbox, unless it has got them.
    pub(crate) fn request_progress(&self) {
        self.seats.lock().request_progress(self.number);
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.seats.lock().remove(self.number);
        self.order(Order::Cancel(true));
    }
}
