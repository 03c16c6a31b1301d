//! One node's stream: all waiting requests leave as one batch, and answers arrive in any order.
//!
//! There is no task per request. A caller adds its request to the outbox, registers it as pending, and wakes the
//! stream. The connection takes the outbox whenever it can send, or a moment later if the node is busy ([`BatchPacer`]).
//! One task per connection distributes the answers. The connection is established with the first request, and again with the
//! first request after it broke.
//!
//! Invariant: when a connection ends, requests that are still in the outbox were never sent. All other pending requests
//! may or may not have arrived.

use crate::error::{Unanswered, UnansweredCause};
use crate::transport::batch_pacer::{BatchPacer, WAIT_MAX};
use crate::transport::pending::{PendingRequest, PendingRequests, Reply, ReplyTo};
use crate::transport::receipts::{Prefer, Receipts};
use bytes::Bytes;
use futures::Stream;
use futures::future::poll_fn;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, Sleep};
use types::access::Sender;
use types::limits::MESSAGE_BYTES_MAX;
use types::receipt::NeededReceipt;
use types::{Epoch, ErrorCode, NodeId, PartitionId};
use wire::connection::{endpoint, root_cause, status_text};
use wire::sender::signed;
use wire::transactions::step_bytes;
use wire::v1::kv_client::KvClient;
use wire::{Connector, v1};

/// The size of a batch. A larger request travels alone.
const BATCH_BYTES: usize = 1 << 20;
/// An upper estimate of what a request needs on the wire in addition to its key and value.
const REQUEST_OVERHEAD_BYTES: usize = 64;

/// What the streams to all nodes share.
#[derive(Debug)]
pub(crate) struct StreamContext {
    pub(crate) connector: Connector,
    pub(crate) runtime: tokio::runtime::Handle,
    /// The cluster ID that each batch carries.
    pub(crate) cluster: OnceLock<Bytes>,
    /// What each connection presents; none if this was never set.
    pub(crate) sender: OnceLock<Sender>,
    /// The newest epoch that any node has mentioned.
    pub(crate) newest_epoch: AtomicU64,
    pub(crate) newer_epoch: Notify,
    /// The task that looks after deadlines sleeps until `wake_deadlines`, because no request is pending.
    pub(crate) deadlines_idle: AtomicBool,
    pub(crate) wake_deadlines: Notify,
}

impl StreamContext {
    /// Notes that a node has a view of this epoch.
    pub(crate) fn heard_of(&self, epoch: u64) {
        if epoch > self.newest_epoch.load(Ordering::Relaxed) {
            self.newest_epoch.fetch_max(epoch, Ordering::Relaxed);
            self.newer_epoch.notify_one();
        }
    }

    fn request_added(&self) {
        if self.deadlines_idle.load(Ordering::SeqCst) && self.deadlines_idle.swap(false, Ordering::SeqCst) {
            self.wake_deadlines.notify_one();
        }
    }
}

/// The stream to one node. Dropping it closes the connection; pending requests then fail as `Broken`.
#[derive(Debug)]
pub(crate) struct NodeStream {
    shared: Arc<Shared>,
    connection_task: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Debug)]
struct Shared {
    address: String,
    context: Arc<StreamContext>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Counts connections, so that an old connection does not take requests from the outbox of a new one.
    connection: u64,
    is_connected: bool,
    outbox: Vec<v1::Request>,
    pending: PendingRequests,
    pacer: BatchPacer,
    receipts: Receipts,
    /// When the node last answered with anything but an error.
    served_at: Option<Instant>,
    /// Wakes the connection when the outbox is no longer empty.
    sender: Option<Waker>,
}

impl State {
    fn has_batch(&self) -> bool {
        !self.outbox.is_empty() || self.receipts.need_batch()
    }
}

/// P17 (confirmed reads): a follower's receipt on its way.
#[derive(Debug)]
pub struct PendingReceipt {
    shared: Arc<Shared>,
    needed: NeededReceipt,
}

impl PendingReceipt {
    /// Whether it confirms the read. Ready soon, even if the follower is silent.
    pub fn poll_confirms(&self, context: &mut Context<'_>) -> Poll<bool> {
        self.shared.lock().receipts.poll(self.needed, context.waker())
    }

    pub(crate) async fn confirms(&self) -> bool {
        poll_fn(|context| self.poll_confirms(context)).await
    }
}

impl NodeStream {
    pub(crate) fn new(address: String, context: Arc<StreamContext>) -> NodeStream {
        let shared = Arc::new(Shared { address, context, state: Mutex::default() });
        NodeStream { shared, connection_task: Mutex::new(None) }
    }

    /// As [`NodeStream::push_pending`], for a caller that waits for the reply.
    pub(crate) fn push(
        &self,
        request: v1::Request,
        routed: Option<(PartitionId, Epoch)>,
        deadline: Instant,
    ) -> oneshot::Receiver<Reply> {
        let (reply, receiver) = oneshot::channel();
        self.push_pending(request, PendingRequest { routed, deadline, reply: ReplyTo::Caller(reply) });
        receiver
    }

    /// Sends a request with the next batch, under a number that is chosen here. Never blocks.
    pub(crate) fn push_pending(&self, mut request: v1::Request, pending: PendingRequest) {
        let sender = {
            let mut state = self.shared.lock();
            request.number = state.pending.insert(pending);
            state.outbox.push(request);
            self.connect(&mut state);
            state.sender.take()
        };
        if let Some(sender) = sender {
            sender.wake();
        }
        self.shared.context.request_added();
    }

    /// Asks for the receipt of a batch that has not left yet, unless that would not pay.
    pub(crate) fn ask_for_receipt(
        &self,
        node: NodeId,
        map_digest: u64,
        prefer: Prefer,
        now: Instant,
    ) -> Option<PendingReceipt> {
        let (needed, sender) = {
            let mut state = self.shared.lock();
            (state.receipts.ask(node, map_digest, prefer, now)?, state.sender.take())
        };
        if let Some(sender) = sender {
            sender.wake();
        }
        self.shared.context.request_added();
        Some(PendingReceipt { shared: self.shared.clone(), needed })
    }

    pub(crate) fn has_served_within(&self, time: Duration) -> bool {
        self.shared.lock().served_at.is_some_and(|at| at.elapsed() <= time)
    }

    /// What matters more for the next read from this node.
    pub(crate) fn preference(&self) -> Prefer {
        let state = self.shared.lock();
        if state.pending.is_empty() && state.pacer.are_reads_quick() { Prefer::Latency } else { Prefer::Throughput }
    }

    /// Connects, unless there is a connection.
    fn connect(&self, state: &mut State) {
        if std::mem::replace(&mut state.is_connected, true) {
            return;
        }
        state.connection += 1;
        let (shared, connection) = (self.shared.clone(), state.connection);
        let task = self.shared.context.runtime.spawn(async move {
            let why = match run_connection(&shared, connection).await {
                Ok(never) => match never {},
                Err(why) => why,
            };
            tracing::debug!(address = %shared.address, %why, "stream ended");
            shared.fail_all(&why);
        });
        *self.connection_task.lock().unwrap_or_else(PoisonError::into_inner) = Some(task);
    }

    pub(crate) fn address(&self) -> &str {
        &self.shared.address
    }

    /// Fails all requests whose deadline has passed. Returns whether any others are pending, or a receipt.
    pub(crate) fn expire(&self, now: Instant) -> bool {
        let awaits_receipt = self.shared.lock().receipts.expire(now);
        self.shared.fail_where(UnansweredCause::TimedOut, "no answer in time", |request| request.deadline <= now)
            || awaits_receipt
    }

    /// Fails requests that were sent here because of a view older than `epoch`, if `has_moved` names their partition.
    pub(crate) fn fail_moved(&self, epoch: Epoch, has_moved: impl Fn(PartitionId) -> bool) {
        self.shared.fail_where(UnansweredCause::Moved, "another node is the primary now", |request| {
            request.routed.is_some_and(|(partition, sent_at)| sent_at < epoch && has_moved(partition))
        });
    }
}

impl Drop for NodeStream {
    fn drop(&mut self) {
        let task = self.connection_task.get_mut().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(task) = task {
            task.abort();
        }
        self.shared.fail_all("the connection was closed");
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        // No code that holds the lock can panic halfway through a change.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn unanswered(&self, cause: UnansweredCause, may_have_arrived: bool, why: &str) -> Unanswered {
        Unanswered { address: self.address.clone(), cause, may_have_arrived, why: why.to_owned() }
    }

    /// Fails all requests, because the connection has ended.
    fn fail_all(&self, why: &str) {
        let (unsent, sent) = {
            let mut state = self.lock();
            state.is_connected = false;
            state.sender = None;
            state.pacer = BatchPacer::default();
            state.receipts.give_up();
            let unsent: Vec<PendingRequest> = std::mem::take(&mut state.outbox)
                .iter()
                .filter_map(|request| state.pending.take(request.number))
                .collect();
            (unsent, state.pending.take_where(|_| true))
        };
        for request in unsent {
            request.reply.send(Err(self.unanswered(UnansweredCause::Refused, false, why)));
        }
        for (_, request) in sent {
            request.reply.send(Err(self.unanswered(UnansweredCause::Broken, true, why)));
        }
    }

    /// Fails the requests for which `matches` is true. Returns whether any others are pending.
    fn fail_where(&self, cause: UnansweredCause, why: &str, matches: impl FnMut(&PendingRequest) -> bool) -> bool {
        let (failed, others_pending) = {
            let mut state = self.lock();
            // By number: the request, and whether it was sent.
            let mut failed: BTreeMap<u64, (PendingRequest, bool)> = state
                .pending
                .take_where(matches)
                .into_iter()
                .map(|(number, request)| (number, (request, true)))
                .collect();
            if !failed.is_empty() {
                state.pacer.given_up(|number| failed.contains_key(&number));
                state.outbox.retain(|request| match failed.get_mut(&request.number) {
                    None => true,
                    Some((_, was_sent)) => {
                        *was_sent = false;
                        false
                    }
                });
            }
            (failed.into_values(), !state.pending.is_empty())
        };
        for (request, was_sent) in failed {
            request.reply.send(Err(self.unanswered(cause, was_sent, why)));
        }
        others_pending
    }

    fn deliver(&self, batch: v1::ResponseBatch, answered: &mut Vec<(PendingRequest, v1::Response)>) {
        if !batch.responses.iter().any(is_of_another_cluster) {
            self.context.heard_of(batch.epoch);
        }
        let sender = {
            let (now, mut state) = (Instant::now(), self.lock());
            for response in batch.responses {
                state.pacer.answered(&response, now);
                if !matches!(response.result, Some(v1::response::Result::Error(_))) {
                    state.served_at = Some(now);
                }
                // A request that was given up is no longer pending.
                answered.extend(state.pending.take(response.number).map(|request| (request, response)));
            }
            if let Some(receipt) = batch.receipt {
                state.receipts.arrived(receipt, now);
            }
            if state.has_batch() { state.sender.take() } else { None }
        };
        for (request, response) in answered.drain(..) {
            request.reply.send(Ok(response));
        }
        if let Some(sender) = sender {
            sender.wake();
        }
    }
}

/// Connects, and distributes answers until the connection ends. Returns why it ended.
async fn run_connection(shared: &Arc<Shared>, connection: u64) -> Result<std::convert::Infallible, String> {
    let channel = shared.context.connector.connect(&endpoint(&shared.address)?).await;
    let channel = channel.map_err(|error| root_cause(&error))?;
    let mut client = KvClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let outbound = Outbound {
        shared: shared.clone(),
        connection,
        timer: Box::pin(tokio::time::sleep(WAIT_MAX)),
        is_waiting: false,
    };
    let sender = shared.context.sender.get().cloned().unwrap_or_default();
    let mut responses =
        client.stream(signed(&sender, outbound)).await.map_err(|status| status_text(&status))?.into_inner();
    let mut answered = Vec::new();
    loop {
        match responses.message().await {
            Ok(Some(batch)) => shared.deliver(batch, &mut answered),
            Ok(None) => return Err("the node closed the stream".to_owned()),
            Err(status) => return Err(status_text(&status)),
        }
    }
}

/// The batches that a connection sends. Each contains what is in the outbox when there is room to send.
struct Outbound {
    shared: Arc<Shared>,
    connection: u64,
    /// Limits how long requests are held back. Moving a timer is cheaper than making a new one.
    timer: Pin<Box<Sleep>>,
    is_waiting: bool,
}

impl Stream for Outbound {
    type Item = v1::RequestBatch;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<v1::RequestBatch>> {
        let Outbound { shared, connection, timer, is_waiting } = self.get_mut();
        let mut state = shared.lock();
        if state.connection != *connection || !state.is_connected {
            return Poll::Ready(None);
        }
        if !state.has_batch() {
            state.sender = Some(context.waker().clone());
            return Poll::Pending;
        }
        let in_flight = state.pending.len().saturating_sub(state.outbox.len());
        if state.pacer.holds_back(&state.outbox, in_flight) {
            if !std::mem::replace(is_waiting, true) {
                timer.as_mut().reset(Instant::now() + WAIT_MAX);
            }
            if timer.as_mut().poll(context).is_pending() {
                state.sender = Some(context.waker().clone());
                return Poll::Pending;
            }
            state.pacer.waited_in_vain();
        }
        *is_waiting = false;
        let mut bytes = 0;
        let fits = state.outbox.iter().take_while(|request| {
            let before = bytes;
            bytes += request_bytes(request);
            before == 0 || bytes <= BATCH_BYTES
        });
        let count = fits.count();
        let requests = if count == state.outbox.len() {
            // The next batch probably has the same size.
            std::mem::replace(&mut state.outbox, Vec::with_capacity(count))
        } else {
            state.outbox.drain(..count).collect()
        };
        let now = Instant::now();
        state.pacer.sent(&requests, now);
        let cluster = shared.context.cluster.get().cloned().unwrap_or_default();
        let mut batch = v1::RequestBatch { cluster, requests, ..Default::default() };
        state.receipts.number(&mut batch, now);
        Poll::Ready(Some(batch))
    }
}

/// Whether the node refused the request because it belongs to another cluster. The epoch in such an answer means
/// nothing here.
pub(crate) fn is_of_another_cluster(response: &v1::Response) -> bool {
    matches!(&response.result, Some(v1::response::Result::Error(error))
        if ErrorCode::from_number(error.code) == ErrorCode::WrongCluster)
}

fn request_bytes(request: &v1::Request) -> usize {
    use v1::request::Operation;
    let compared = |condition: &Option<v1::Condition>| match condition.as_ref().and_then(|c| c.condition.as_ref()) {
        Some(v1::condition::Condition::Value(value)) => value.len(),
        _ => 0,
    };
    REQUEST_OVERHEAD_BYTES
        + match &request.operation {
            None => 0,
            Some(Operation::Get(get)) => get.key.len(),
            Some(Operation::Collect(collect)) => collect.keys.iter().map(|key| key.len() + 4).sum(),
            Some(Operation::Transact(transact) | Operation::TransactAllOrNothing(transact)) => {
                let condition = |one: &v1::KeyCondition| one.key.len() + compared(&one.condition) + 8;
                let steps =
                    transact.then.iter().chain(&transact.otherwise).map(|step| step_bytes(step) + 4).sum::<usize>();
                steps + transact.conditions.iter().map(condition).sum::<usize>()
            }
            Some(Operation::Scan(scan)) => scan.prefix.len() + scan.after.len(),
            Some(Operation::Put(put)) => put.key.len() + put.value.len() + compared(&put.condition),
            Some(Operation::Delete(delete)) => delete.key.len() + compared(&delete.condition),
        }
}
