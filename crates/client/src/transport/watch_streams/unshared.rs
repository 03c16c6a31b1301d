//! The stream of an [essential](super::Rank::Essential) watch below protocol level 0.8.
//!
//! At that level, a node may give its reserve of memory only to the call `Kv/Watch`. This adapter makes that call look like a
//! shared stream with one seat, so the watch notices no difference.

use super::batches::{Batches, Destination, NodeEvent};
use super::seats::Seats;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use wire::sender::signed;
use wire::v1;
use wire::v1::watch_order::Order;
use wire::watches::{WINDOW_BYTES, window_bytes};

/// Runs until the watch with this number leaves its seat, or the stream ends.
pub(super) async fn run(
    node: Destination,
    number: u64,
    orders: mpsc::UnboundedReceiver<v1::WatchOrder>,
    seats: Arc<Mutex<Seats>>,
) {
    let (requests, to_send) = mpsc::unbounded_channel();
    let unhandled_bytes = watch::Sender::new(0);
    tokio::select! {
        () = obey(orders, &requests, &unhandled_bytes) => {}
        Err(why) = read(&node, number, to_send, &seats, &unhandled_bytes) => seats.lock().end(&why),
    }
}

async fn obey(
    mut orders: mpsc::UnboundedReceiver<v1::WatchOrder>,
    requests: &mpsc::UnboundedSender<v1::WatchRequest>,
    unhandled_bytes: &watch::Sender<usize>,
) {
    loop {
        match orders.recv().await.and_then(|order| order.order) {
            Some(Order::Subscribe(request)) => {
                // Fails if the stream has ended. `read` reports that.
                let _disconnected = requests.send(request);
            }
            Some(Order::HandledBytes(bytes)) => unhandled_bytes.send_modify(|unhandled| *unhandled -= bytes as usize),
            Some(Order::Cancel(_)) | None => return,
        }
    }
}

async fn read(
    node: &Destination,
    number: u64,
    requests: mpsc::UnboundedReceiver<v1::WatchRequest>,
    seats: &Mutex<Seats>,
    unhandled_bytes: &watch::Sender<usize>,
) -> Result<Infallible, NodeEvent> {
    let requests = signed(&node.sender, UnboundedReceiverStream::new(requests));
    let mut batches = Batches::open(node, |mut kv| async move { kv.watch(requests).await }).await?;
    let mut window = unhandled_bytes.subscribe();
    loop {
        // The call has no acknowledgements. The node stops because the stream is not read.
        let _is_open = window.wait_for(|unhandled| *unhandled < WINDOW_BYTES).await.is_ok();
        let mut batch = batches.next().await?;
        for part in &mut batch.parts {
            part.watch = number;
            // The call has no positions for the whole stream, so this can't let a subscription skip changes.
            part.live = part.end.is_none();
        }
        let bytes: usize = batch.parts.iter().map(window_bytes).sum();
        unhandled_bytes.send_modify(|unhandled| *unhandled += bytes);
        seats.lock().distribute(batch);
    }
}
