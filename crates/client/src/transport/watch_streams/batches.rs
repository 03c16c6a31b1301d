//! Opens a stream of changes, and reads it until its node is silent.

use crate::transport::ways::{Line, Ways, endpoint};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Request, Streaming};
use types::limits::MESSAGE_BYTES_MAX;
use types::{ErrorCode, PartitionId, Seq};
use wire::connection::{root_cause, status_text};
use wire::timing::{WATCH_PROGRESS_EVERY, WATCH_SILENCE_MAX};
use wire::v1;
use wire::v1::kv_client::KvClient;

pub(crate) type Positions = Arc<BTreeMap<PartitionId, Seq>>;

/// What one of a watch's connections tells it.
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

/// Why a stream ends.
pub(super) enum End {
    /// The node doesn't know the call.
    TooOld,
    Event(NodeEvent),
}

impl End {
    pub(super) fn broken(why: String) -> End {
        End::since(why, Instant::now())
    }

    fn since(why: String, heard_at: Instant) -> End {
        End::Event(NodeEvent::Disconnected { why, heard_at })
    }

    pub(super) fn into_event(self) -> NodeEvent {
        match self {
            End::TooOld => {
                NodeEvent::Disconnected { why: "the node lacks the call".to_owned(), heard_at: Instant::now() }
            }
            End::Event(event) => event,
        }
    }
}

pub(super) enum Call {
    Single(Request<UnboundedReceiverStream<v1::WatchRequest>>),
    Shared(Request<UnboundedReceiverStream<v1::WatchOrder>>),
}

pub(super) struct Batches {
    stream: Streaming<v1::WatchBatch>,
    line: Line,
    silence_max: Duration,
}

impl Batches {
    /// The node may send `window_bytes` before the client takes them.
    pub(super) async fn open(ways: &Arc<Ways>, address: &str, window_bytes: u32, call: Call) -> Result<Batches, End> {
        let endpoint = endpoint(address).map_err(End::broken)?;
        let endpoint = endpoint.initial_stream_window_size(window_bytes);
        let (line, silence_max, began) = (Line::default(), ways.stretch(WATCH_SILENCE_MAX), Instant::now());
        // The search for a way counts as silence, because the watch misses changes meanwhile.
        let call = async {
            let channel = ways.connector(&line).connect(&endpoint).await.map_err(|error| root_cause(&error))?;
            let mut kv = KvClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            Ok(match call {
                Call::Single(requests) => kv.watch(requests).await,
                Call::Shared(orders) => kv.watch_many(orders).await,
            })
        };
        let called =
            tokio::time::timeout(silence_max, call).await.unwrap_or_else(|_| Err(format!("{address} is silent")));
        let stream = called.map_err(|why| End::since(why, began))?.map_err(|status| match status.code() {
            Code::PermissionDenied => End::Event(NodeEvent::Refused(ErrorCode::Refused, status_text(&status))),
            Code::Unimplemented => End::TooOld,
            _ => End::broken(status_text(&status)),
        })?;
        Ok(Batches { stream: stream.into_inner(), line, silence_max })
    }

    pub(super) async fn next(&mut self) -> Result<v1::WatchBatch, End> {
        let heard_at = Instant::now();
        match self.line.meter.while_arriving(self.silence_max, self.stream.message()).await {
            Some(Ok(Some(batch))) => Ok(batch),
            Some(Ok(None)) => Err(End::broken("the node closed the stream".to_owned())),
            Some(Err(status)) if heard_at.elapsed() < 2 * WATCH_PROGRESS_EVERY => {
                Err(End::broken(status_text(&status)))
            }
            Some(Err(_)) | None => Err(End::since("the node is silent".to_owned(), heard_at)),
        }
    }
}
