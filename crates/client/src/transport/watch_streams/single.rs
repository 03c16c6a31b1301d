//! A stream that carries one watch. If the watch is not read, the stream stops.

use super::batches::{Batches, Call, End, NodeEvent};
use crate::transport::ways::Ways;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use types::access::Sender;
use wire::sender::signed;
use wire::v1;

/// How much a node may send before the watch takes it.
const WINDOW_BYTES: u32 = 512 << 10;

/// It closes when it is dropped.
#[derive(Debug)]
pub(crate) struct SingleStream {
    /// Unbounded, but it never contains more than one subscription per partition.
    requests: mpsc::UnboundedSender<v1::WatchRequest>,
    _task: JoinSet<()>,
}

impl SingleStream {
    /// Each event comes with the number of this `connection`.
    pub(crate) fn open(
        (ways, address): (Arc<Ways>, String),
        sender: Sender,
        connection: u64,
        events: mpsc::Sender<(u64, NodeEvent)>,
    ) -> SingleStream {
        let ((requests, queue), mut task) = (mpsc::unbounded_channel(), JoinSet::new());
        task.spawn(async move {
            let call = Call::Single(signed(&sender, UnboundedReceiverStream::new(queue)));
            let reading = async {
                let mut batches = Batches::open(&ways, &address, WINDOW_BYTES, call).await?;
                loop {
                    let sent = events.send((connection, NodeEvent::Batch(batches.next().await?))).await;
                    sent.map_err(|_| End::broken("the watch has ended".to_owned()))?;
                }
            };
            let Err::<Infallible, End>(end) = reading.await;
            // Fails if the watch has ended.
            let _dropped = events.send((connection, end.into_event())).await;
        });
        SingleStream { requests, _task: task }
    }

    /// Subscribes to more partitions.
    pub(crate) fn subscribe(&self, request: v1::WatchRequest) {
        // Fails if the stream has ended. An event that says so is then on its way.
        let _disconnected = self.requests.send(request);
    }
}
