//! The stream on which one node reports changes.

use futures::stream::StreamExt;
use std::convert::Infallible;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::UnboundedReceiverStream;
use types::access::Sender;
use types::limits::MESSAGE_BYTES_MAX;
use wire::connection::{endpoint, root_cause, status_text};
use wire::sender::signed;
use wire::timing::WATCH_SILENCE_MAX;
use wire::v1::kv_client::KvClient;
use wire::{Connector, v1};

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
        (connector, address): (Connector, String),
        sender: Sender,
        first_request: v1::WatchRequest,
        events: mpsc::Sender<NodeEvent>,
    ) -> NodeConnection {
        let (requests, queue) = mpsc::unbounded_channel();
        let task = tokio::spawn(async move {
            let event = match run(number, (&connector, &address), &sender, first_request, queue, &events).await {
                Ok(never) => match never {},
                Err(End::Broken(why)) => NodeEvent::Disconnected { connection: number, why },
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
    Denied(String),
}

impl From<String> for End {
    fn from(why: String) -> End {
        End::Broken(why)
    }
}

async fn run(
    connection: u64,
    (connector, address): (&Connector, &str),
    sender: &Sender,
    first_request: v1::WatchRequest,
    queue: mpsc::UnboundedReceiver<v1::WatchRequest>,
    events: &mpsc::Sender<NodeEvent>,
) -> Result<Infallible, End> {
    let endpoint =
        endpoint(address)?.initial_stream_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let channel = connector.connect(&endpoint).await.map_err(|error| root_cause(&error))?;
    let mut client = KvClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let requests = futures::stream::iter([first_request]).chain(UnboundedReceiverStream::new(queue));
    let silent = |_| format!("{address} has been silent for {} s", WATCH_SILENCE_MAX.as_secs());
    let call = client.watch(signed(sender, requests));
    let mut batches = match tokio::time::timeout(WATCH_SILENCE_MAX, call).await.map_err(silent)? {
        Ok(batches) => batches.into_inner(),
        Err(status) if status.code() == tonic::Code::PermissionDenied => return Err(End::Denied(status_text(&status))),
        Err(status) => return Err(status_text(&status).into()),
    };
    loop {
        match tokio::time::timeout(WATCH_SILENCE_MAX, batches.message()).await.map_err(silent)? {
            Ok(Some(batch)) => {
                let sent = events.send(NodeEvent::Batch { connection, batch }).await;
                sent.map_err(|_| "the watch has ended".to_owned())?;
            }
            Ok(None) => return Err("the node closed the stream".to_owned().into()),
            Err(status) => return Err(status_text(&status).into()),
        }
    }
}
