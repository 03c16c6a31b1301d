//! Opens a stream of changes, and reads it until its node is silent.

use crate::transport::ways::{Line, Ways, endpoint};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Response, Status, Streaming};
use types::access::Sender;
use types::limits::MESSAGE_BYTES_MAX;
use types::{ErrorCode, PartitionId, Seq};
use wire::connection::{root_cause, status_text};
use wire::timing::{WATCH_PROGRESS_EVERY, WATCH_SILENCE_MAX};
use wire::v1;
use wire::v1::kv_client::KvClient;

/// How much a node may send before the client takes it.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;

pub(crate) type Positions = Arc<BTreeMap<PartitionId, Seq>>;

/// What a stream tells one of its watches.
#[derive(Clone, Debug)]
pub(crate) enum NodeEvent {
    Batch(v1::WatchBatch),
    /// The subscriptions that are live have all their changes up to these positions.
    Progress(Positions),
    /// The same, and they have ended.
    Ended(Positions),
    Disconnected {
        why: String,
        /// When the silence or the vain attempt to connect began. Otherwise, now.
        heard_at: Instant,
    },
    /// The client may not watch this, or the node has too many watches.
    Refused(ErrorCode, String),
}

impl NodeEvent {
    pub(super) fn broken(why: String) -> NodeEvent {
        NodeEvent::Disconnected { why, heard_at: Instant::now() }
    }
}

/// A node, and how the client reaches it.
pub(crate) struct Destination {
    pub(crate) address: String,
    pub(crate) ways: Arc<Ways>,
    pub(crate) sender: Sender,
}

/// An open stream. Each error of its functions is the last event for its watches.
pub(super) struct Batches {
    stream: Streaming<v1::WatchBatch>,
    line: Line,
    silence_max: Duration,
}

impl Batches {
    /// Connects, and lets `call` begin the stream.
    pub(super) async fn open<Called: Future<Output = Result<Response<Streaming<v1::WatchBatch>>, Status>>>(
        Destination { address, ways, .. }: &Destination,
        call: impl FnOnce(KvClient<Channel>) -> Called,
    ) -> Result<Batches, NodeEvent> {
        let endpoint = endpoint(address).map_err(NodeEvent::broken)?.initial_stream_window_size(STREAM_WINDOW_BYTES);
        let (line, silence_max, began) = (Line::default(), ways.stretch(WATCH_SILENCE_MAX), Instant::now());
        // The search for a way counts as silence, because the watch misses changes meanwhile.
        let unreachable = |why| NodeEvent::Disconnected { why, heard_at: began };
        let opening = async {
            let connected = ways.connector(&line).connect(&endpoint).await;
            let channel = connected.map_err(|error| unreachable(root_cause(&error)))?;
            let called = call(KvClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)).await;
            called.map_err(|status| match status.code() {
                Code::PermissionDenied => NodeEvent::Refused(ErrorCode::Refused, status_text(&status)),
                _ => NodeEvent::broken(status_text(&status)),
            })
        };
        let Ok(opened) = tokio::time::timeout(silence_max, opening).await else {
            return Err(unreachable(format!("{address} is silent")));
        };
        Ok(Batches { stream: opened?.into_inner(), line, silence_max })
    }

    pub(super) async fn next(&mut self) -> Result<v1::WatchBatch, NodeEvent> {
        let heard_at = Instant::now();
        match self.line.meter.while_arriving(self.silence_max, self.stream.message()).await {
            Some(Ok(Some(batch))) => Ok(batch),
            Some(Ok(None)) => Err(NodeEvent::broken("the node closed the stream".to_owned())),
            Some(Err(status)) if heard_at.elapsed() < 2 * WATCH_PROGRESS_EVERY => {
                Err(NodeEvent::broken(status_text(&status)))
            }
            Some(Err(_)) | None => Err(NodeEvent::Disconnected { why: "the node is silent".to_owned(), heard_at }),
        }
    }
}
