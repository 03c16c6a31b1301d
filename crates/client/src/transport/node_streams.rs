//! The streams to all nodes, by address, and the task that fails requests whose deadline has passed.

use crate::error::{Unanswered, UnansweredCause};
use crate::transport::node_stream::{NodeStream, StreamContext};
use crate::transport::pending::{PendingRequest, Reply, ReplyTo};
use crate::transport::transit::SharedLine;
use crate::transport::ways::Ways;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use types::access::Sender;
use types::{ClusterId, Epoch, PartitionId, View};
use wire::{Connector, v1};

/// How often deadlines are checked: one check for all requests is cheaper than a timer for each.
const DEADLINE_INTERVAL: Duration = Duration::from_millis(10);

/// One stream per node, connected with the first request. Cheap to clone; the streams close with the last clone.
///
/// [`Client`](crate::Client) is built on it. Storage nodes use it to forward requests.
#[derive(Clone, Debug)]
pub struct NodeStreams {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    context: Arc<StreamContext>,
    streams: Arc<Mutex<Streams>>,
    deadlines: JoinHandle<()>,
}

type Streams = BTreeMap<String, Arc<NodeStream>>;

/// A request that was sent with [`NodeStreams::send`]. Dropping it does not cancel the request.
#[derive(Debug)]
pub struct PendingResponse {
    reply: oneshot::Receiver<Reply>,
    address: String,
}

impl PendingResponse {
    /// Waits for the answer.
    ///
    /// # Errors
    /// [`Unanswered`]; it says whether the node may have received the request.
    pub async fn answer(self) -> Result<v1::Response, Unanswered> {
        let address = self.address;
        self.reply.await.unwrap_or_else(|_| {
            let why = "the client is shutting down".to_owned();
            Err(Unanswered { address, cause: UnansweredCause::Broken, may_have_arrived: true, why })
        })
    }
}

impl Default for NodeStreams {
    fn default() -> Self {
        NodeStreams::new()
    }
}

impl NodeStreams {
    /// # Panics
    /// Outside a tokio runtime.
    pub fn new() -> NodeStreams {
        NodeStreams::through(Connector::default())
    }

    /// The streams of a client: they take its ways, and tell whose they are.
    pub(crate) fn of_client(ways: &Arc<Ways>, sender: &Sender) -> NodeStreams {
        let streams = NodeStreams::through(ways.base().clone());
        streams.inner.context.ways.get_or_init(|| ways.clone());
        streams.inner.context.sender.get_or_init(|| sender.clone());
        streams
    }

    /// As [`NodeStreams::new`], with connections that `connector` opens.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn through(connector: Connector) -> NodeStreams {
        let context = Arc::new(StreamContext {
            connector,
            ways: OnceLock::new(),
            runtime: tokio::runtime::Handle::current(),
            cluster: OnceLock::new(),
            sender: OnceLock::new(),
            newest_epoch: AtomicU64::new(0),
            newer_epoch: Notify::new(),
            deadlines_idle: AtomicBool::new(false),
            wake_deadlines: Notify::new(),
            line: SharedLine::default(),
        });
        let streams = Arc::new(Mutex::new(Streams::new()));
        let deadlines = tokio::spawn(check_deadlines(context.clone(), streams.clone()));
        NodeStreams { inner: Arc::new(Inner { context, streams, deadlines }) }
    }

    /// Sets the cluster ID that requests carry. Only the first call has an effect.
    pub fn set_cluster(&self, cluster: ClusterId) {
        if cluster != ClusterId::NONE {
            self.inner.context.cluster.get_or_init(|| wire::convert::cluster_to_wire(cluster));
        }
    }

    /// Sends a request to the node at `address`, once, without routing or retries. The stream replaces the request's
    /// number.
    pub fn send(&self, address: &str, request: v1::Request, timeout: Duration) -> PendingResponse {
        let (caller, reply) = oneshot::channel();
        self.stream(address).push(request, PendingRequest::single(None, timeout, ReplyTo::Caller(caller)));
        PendingResponse { reply, address: address.to_owned() }
    }

    /// Sends a request to the partition's primary in `view`, once. Calls `done` with the answer, or with the reason why there is
    /// none.
    pub fn send_to_primary(
        &self,
        view: &View,
        partition: PartitionId,
        request: v1::Request,
        timeout: Duration,
        done: impl FnOnce(Result<v1::Response, Unanswered>) + Send + 'static,
    ) {
        let Some(primary) = view.primary(partition) else {
            let (address, why) = (partition.to_string(), "it has no primary".to_owned());
            return done(Err(Unanswered { address, cause: UnansweredCause::Refused, may_have_arrived: false, why }));
        };
        let (routed, reply) = (Some((partition, view.epoch)), ReplyTo::Callback(Box::new(done)));
        self.stream(&primary.address).push(request, PendingRequest::single(routed, timeout, reply));
    }

    /// Fails the requests of [`NodeStreams::send_to_primary`] that wait for a node which is not their primary in this newer view.
    pub fn fail_moved(&self, view: &View) {
        for stream in all(&self.inner.streams) {
            let has_moved = |partition| view.primary(partition).is_none_or(|node| node.address != stream.address());
            stream.fail_moved(view.epoch, has_moved);
        }
    }

    /// Closes the streams to all addresses for which `keep` is false.
    pub fn retain(&self, keep: impl Fn(&str) -> bool) {
        let closed: Vec<_> = lock(&self.inner.streams).extract_if(.., |address, _| !keep(address)).collect();
        // Their requests get their replies now, without the lock.
        drop(closed);
    }

    pub(crate) fn stream(&self, address: &str) -> Arc<NodeStream> {
        let mut streams = lock(&self.inner.streams);
        if let Some(stream) = streams.get(address) {
            return stream.clone();
        }
        let stream = Arc::new(NodeStream::new(address.to_owned(), self.inner.context.clone()));
        streams.insert(address.to_owned(), stream.clone());
        stream
    }

    /// The newest epoch that any node has mentioned.
    pub(crate) fn newest_epoch(&self) -> Epoch {
        Epoch(self.inner.context.newest_epoch.load(Ordering::Relaxed))
    }

    /// Notes that a node has a view of this epoch.
    pub(crate) fn heard_of(&self, epoch: u64) {
        self.inner.context.heard_of(epoch);
    }

    /// Resolves when a node mentions a newer epoch than any before.
    pub(crate) async fn newer_epoch(&self) {
        self.inner.context.newer_epoch.notified().await;
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.deadlines.abort();
    }
}

fn lock(streams: &Mutex<Streams>) -> std::sync::MutexGuard<'_, Streams> {
    streams.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A copy of the list, so that no lock is held while requests get their replies.
fn all(streams: &Mutex<Streams>) -> Vec<Arc<NodeStream>> {
    lock(streams).values().cloned().collect()
}

/// Fails requests whose deadline has passed. Sleeps while no request is pending.
async fn check_deadlines(context: Arc<StreamContext>, streams: Arc<Mutex<Streams>>) {
    loop {
        tokio::time::sleep(DEADLINE_INTERVAL).await;
        if expire_all(&streams) {
            continue;
        }
        context.deadlines_idle.store(true, Ordering::SeqCst);
        // A request may have been added before the flag was set, without waking this task.
        if expire_all(&streams) {
            context.deadlines_idle.store(false, Ordering::SeqCst);
            continue;
        }
        context.wake_deadlines.notified().await;
    }
}

/// Returns whether any requests are still pending.
fn expire_all(streams: &Mutex<Streams>) -> bool {
    let now = Instant::now();
    all(streams).iter().fold(false, |any_pending, stream| stream.expire(now) | any_pending)
}
