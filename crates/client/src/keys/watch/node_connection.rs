//! The stream on which one node reports changes.

use crate::transport::ways::{Line, Ways, endpoint};
use futures::stream::StreamExt;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use types::access::Sender;
use types::limits::MESSAGE_BYTES_MAX;
use wire::connection::{root_cause, status_text};
use wire::sender::signed;
use wire::timing::{WATCH_PROGRESS_EVERY, WATCH_SILENCE_MAX};
use wire::v1;
use wire::v1::kv_client::KvClient;

/// How much a node may send before the watch takes it.
const WINDOW_BYTES: u32 = 512 << 10;

#[derive(Debug)]
pub(super) enum NodeEvent {
    Batch {
        /// The connection's number.
        connection: u64,
        batch: v1::WatchBatch,
    },
    Disconnected {
        /// The connection's number.
        connection: u64,
        why: String,
        /// When the silence or the vain attempt to connect began. Otherwise, now.
        heard_at: Instant,
    },
    /// The client may not watch this. No other node will allow it either.
    Denied(String),
}

/// A connection to one node. It closes when it is dropped.
#[derive(Debug)]
pub(super) struct NodeConnection {
    pub(super) number: u64,
    /// Unbounded, but it never contains more than one subscription per partition.
    requests: mpsc::UnboundedSender<v1::WatchRequest>,
    task: JoinHandle<()>,
}

impl NodeConnection {
    pub(super) fn open(
        number: u64,
        (ways, address): (Arc<Ways>, String),
        sender: Sender,
        first_request: v1::WatchRequest,
        events: mpsc::Sender<NodeEvent>,
    ) -> NodeConnection {
        let (requests, queue) = mpsc::unbounded_channel();
        let task = tokio::spawn(async move {
            let event = match run(number, (&ways, &address), &sender, first_request, queue, &events).await {
                Ok(never) => match never {},
                Err(End::Broken(why)) => NodeEvent::Disconnected { connection: number, why, heard_at: Instant::now() },
                Err(End::SilentSince(heard_at)) => {
                    NodeEvent::Disconnected { connection: number, why: format!("{address} is silent"), heard_at }
                }
                Err(End::Unreachable { why, since }) => {
                    NodeEvent::Disconnected { connection: number, why, heard_at: since }
                }
                Err(End::Denied(why)) => NodeEvent::Denied(why),
            };
            // Fails if the watch has ended.
            let _dropped = events.send(event).await;
        });
        NodeConnection { number, requests, task }
    }

    /// Subscribes to more partitions.
    pub(super) fn subscribe(&self, request: v1::WatchRequest) {
        // Fails if the connection has ended. A `Disconnected` event is then on its way.
        let _disconnected = self.requests.send(request);
    }
}

impl Drop for NodeConnection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Why a connection ends.
enum End {
    Broken(String),
    SilentSince(Instant),
    Unreachable { why: String, since: Instant },
    Denied(String),
}

impl From<String> for End {
    fn from(why: String) -> End {
        End::Broken(why)
    }
}

async fn run(
    connection: u64,
    (ways, address): (&Arc<Ways>, &str),
    sender: &Sender,
    first_request: v1::WatchRequest,
    queue: mpsc::UnboundedReceiver<v1::WatchRequest>,
    events: &mpsc::Sender<NodeEvent>,
) -> Result<Infallible, End> {
    let endpoint =
        endpoint(address)?.initial_stream_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let line = Line::default();
    let requests = futures::stream::iter([first_request]).chain(UnboundedReceiverStream::new(queue));
    let (silence_max, began) = (ways.stretch(WATCH_SILENCE_MAX), Instant::now());
    // The search for a way counts as silence, because the watch misses changes meanwhile.
    let call = async {
        let channel = ways.connector(&line).connect(&endpoint).await.map_err(|error| root_cause(&error))?;
        let mut client = KvClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        Ok::<_, String>(client.watch(signed(sender, requests)).await)
    };
    let called = tokio::time::timeout(silence_max, call).await.map_err(|_| End::SilentSince(began))?;
    let mut batches = match called.map_err(|why| End::Unreachable { why, since: began })? {
        Ok(batches) => batches.into_inner(),
        Err(status) if status.code() == tonic::Code::PermissionDenied => return Err(End::Denied(status_text(&status))),
        Err(status) => return Err(status_text(&status).into()),
    };
    loop {
        let heard_at = Instant::now();
        match line.meter.while_arriving(silence_max, batches.message()).await {
            Some(Ok(Some(batch))) => {
                let sent = events.send(NodeEvent::Batch { connection, batch }).await;
                sent.map_err(|_| "the watch has ended".to_owned())?;
            }
            Some(Ok(None)) => return Err("the node closed the stream".to_owned().into()),
            Some(Err(status)) if heard_at.elapsed() < 2 * WATCH_PROGRESS_EVERY => {
                return Err(status_text(&status).into());
            }
            Some(Err(_)) | None => return Err(End::SilentSince(heard_at)),
        }
    }
}
