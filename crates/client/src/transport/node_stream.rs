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
use crate::transport::batch_size::batch_length;
use crate::transport::distance::Distance;
use crate::transport::pending::{PendingRequest, PendingRequests};
use crate::transport::receipts::{Prefer, Receipts};
use crate::transport::transit::{SharedLine, Transit};
use crate::transport::ways::{self, Line, Ways};
use bytes::Bytes;
use futures::future::poll_fn;
use futures::{FutureExt, Stream};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Sleep};
use types::access::Sender;
use types::limits::MESSAGE_BYTES_MAX;
use types::receipt::NeededReceipt;
use types::{Epoch, ErrorCode, NodeId, PartitionId};
use wire::connection::{endpoint, root_cause, status_text};
use wire::sender::signed;
use wire::timing::DISTANT_FROM;
use wire::v1::kv_client::KvClient;
use wire::{Connector, v1};

/// What the streams to all nodes share.
#[derive(Debug)]
pub(crate) struct StreamContext {
    pub(crate) connector: Connector,
    /// A client's streams connect through these instead.
    pub(crate) ways: OnceLock<Arc<Ways>>,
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
    pub(crate) line: SharedLine,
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
}

#[derive(Debug)]
struct Shared {
    address: String,
    context: Arc<StreamContext>,
    state: Mutex<State>,
    /// Follows the state's distance, so that a request to a near node needs no lock to find that out.
    is_distant: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// Counts connections, so that an old connection does not take requests from the outbox of a new one.
    connection: u64,
    is_connected: bool,
    task: Option<JoinHandle<()>>,
    outbox: Vec<v1::Request>,
    pending: PendingRequests,
    pacer: BatchPacer,
    receipts: Receipts,
    distance: Distance,
    line: Line,
    transit: Transit,
    /// The last request that was given up as late, and when it began. Its answer still tells how long answers take.
    given_up: Option<(u64, Instant)>,
    /// Why the last connection could not be opened, until one is.
    refusal: Option<String>,
    /// When the node last answered with anything but an error.
    served_at: Option<Instant>,
    /// Wakes the connection when the outbox is no longer empty.
    sender: Option<Waker>,
}

impl State {
    fn has_batch(&self) -> bool {
        !self.outbox.is_empty() || self.receipts.need_batch() || self.distance.needs_batch()
    }
}

/// P17 (confirmed reads): a follower's receipt on its way.
#[derive(Debug)]
pub(crate) struct PendingReceipt {
    shared: Arc<Shared>,
    needed: NeededReceipt,
}

impl PendingReceipt {
    /// Whether it confirms the read. Ready soon, even if the follower is silent.
    pub(crate) async fn confirms(&self) -> bool {
        poll_fn(|context| self.shared.lock().receipts.poll(self.needed, context.waker())).await
    }
}

impl NodeStream {
    pub(crate) fn new(address: String, context: Arc<StreamContext>) -> NodeStream {
        let shared = Arc::new(Shared { address, context, state: Mutex::default(), is_distant: AtomicBool::new(false) });
        NodeStream { shared }
    }

    /// Sends a request with the next batch, and returns the number that it has chosen for it. Never blocks.
    pub(crate) fn push(&self, mut request: v1::Request, pending: PendingRequest) -> u64 {
        let (number, sender) = {
            let mut state = self.shared.lock();
            let number = state.pending.insert(pending);
            request.number = number;
            state.outbox.push(request);
            self.shared.connect(&mut state);
            (number, state.sender.take())
        };
        if let Some(sender) = sender {
            sender.wake();
        }
        self.shared.context.request_added();
        number
    }

    /// Lets the request's patience begin again.
    pub(crate) fn renew_patience(&self, number: u64) {
        if let Some(request) = self.shared.lock().pending.get_mut(number) {
            request.renewed = Instant::now();
        }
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
            if state.line.is_relayed() {
                return None;
            }
            (state.receipts.ask(node, map_digest, prefer, now)?, state.sender.take())
        };
        if let Some(sender) = sender {
            sender.wake();
        }
        self.shared.context.request_added();
        Some(PendingReceipt { shared: self.shared.clone(), needed })
    }

    pub(crate) fn is_distant(&self) -> bool {
        self.shared.is_distant.load(Ordering::Relaxed)
    }

    /// The round trip to the node, if that is known and the node is not resting. Keeps it current, and connects for that.
    pub(crate) fn distance(&self, now: Instant) -> Option<Duration> {
        let (round_trip, sender) = {
            let mut state = self.shared.lock();
            let must_send = state.distance.refresh(now);
            if must_send {
                self.shared.connect(&mut state);
            }
            let is_usable = !state.distance.is_resting(now) && !state.line.is_relayed();
            (state.distance.round_trip().filter(|_| is_usable), state.sender.take_if(|_| must_send))
        };
        sender.into_iter().for_each(Waker::wake);
        round_trip
    }

    /// The node has failed to forward a request, so the next ones go straight to their primaries.
    pub(crate) fn rest(&self) {
        self.shared.lock().distance.rest(Instant::now());
    }

    pub(crate) fn has_served_within(&self, time: Duration) -> bool {
        self.shared.lock().served_at.is_some_and(|at| at.elapsed() <= time)
    }

    /// What matters more for the next read from this node. P73 (client tunnels): `None` if it must not use a receipt.
    pub(crate) fn preference(&self) -> Option<Prefer> {
        let state = self.shared.lock();
        let is_idle = state.pending.is_empty() && state.pacer.are_reads_quick();
        (!state.line.is_relayed()).then_some(if is_idle { Prefer::Latency } else { Prefer::Throughput })
    }

    pub(crate) fn address(&self) -> &str {
        &self.shared.address
    }

    /// Fails all requests that are late, or cancelled. Returns whether any others are pending, or a receipt.
    pub(crate) fn expire(&self, now: Instant) -> bool {
        let (awaits_receipt, excused) = {
            let state = &mut *self.shared.lock();
            state.transit.check(state.line.meter.bytes(), now);
            (state.receipts.expire(now), self.shared.context.line.excused_for(&state.transit, now))
        };
        self.shared.fail_where(UnansweredCause::TimedOut, "no answer in time", |it| it.is_over(now, excused))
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
        let task = self.shared.lock().task.take();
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

    /// Connects, unless there is a connection.
    fn connect(self: &Arc<Shared>, state: &mut State) {
        if !std::mem::replace(&mut state.is_connected, true) {
            state.connection += 1;
            let connecting = self.context.ways.get().map_or(Duration::ZERO, |ways| ways.stretch(Duration::ZERO));
            (state.line, state.transit) = (Line::that_drains(), Transit::connected_in(connecting));
            let running = run_connection(self.clone(), state.connection, state.line.clone()).boxed();
            state.task = Some(self.context.runtime.spawn(running));
        }
    }

    /// Lets a new connection take all requests from now on. Returns the numbers of those that the old one has taken.
    fn hand_over(self: &Arc<Shared>) -> BTreeSet<u64> {
        let mut state = self.lock();
        let unsent: BTreeSet<u64> = state.outbox.iter().map(|request| request.number).collect();
        let sent = state.pending.numbers().filter(|number| !unsent.contains(number)).collect();
        (state.is_connected, state.pacer) = (false, BatchPacer::default());
        state.distance.forget();
        self.connect(&mut state);
        state.sender.take().into_iter().for_each(Waker::wake);
        sent
    }

    fn fail_sent(&self, numbers: &BTreeSet<u64>, why: &str) {
        let unanswered: Vec<_> = numbers.iter().filter_map(|number| self.lock().pending.take(*number)).collect();
        for request in unanswered {
            request.reply.send(Err(self.unanswered(UnansweredCause::Broken, true, why)));
        }
    }

    /// Fails all requests, because the connection has ended.
    fn fail_all(&self, why: &str) {
        tracing::debug!(address = %self.address, why, "stream ended");
        let (unsent, sent) = {
            let mut state = self.lock();
            state.is_connected = false;
            // The connection stays open until it has seen that no more batches come.
            state.sender.take().into_iter().for_each(Waker::wake);
            state.pacer = BatchPacer::default();
            state.receipts.give_up();
            state.distance.forget();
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
        let (failed, refusal, others_pending) = {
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
                let sent = failed.iter().find(|(_, (_, was_sent))| *was_sent);
                state.given_up = sent.map(|(number, (request, _))| (*number, request.began)).or(state.given_up);
            }
            let refusal = if failed.is_empty() { None } else { state.refusal.clone() };
            (failed.into_values(), refusal, !state.pending.is_empty())
        };
        for (request, was_sent) in failed {
            let why = refusal.as_deref().filter(|_| !was_sent).unwrap_or(why);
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
            state.transit.heard(batch.receiving, now);
            for response in batch.responses {
                state.pacer.answered(&response, now);
                if !matches!(response.result, Some(v1::response::Result::Error(_))) {
                    state.served_at = Some(now);
                }
                // A request that was given up is no longer pending.
                let request = state.pending.take(response.number);
                let given_up = state.given_up.take_if(|(number, _)| *number == response.number);
                if let Some(began) = request.as_ref().map(|request| request.began).or(given_up.map(|(_, began)| began))
                {
                    state.transit.answered(now - began, now);
                }
                answered.extend(request.map(|request| (request, response)));
            }
            if let Some(receipt) = batch.receipt {
                state.receipts.arrived(receipt, now);
                state.distance.arrived(receipt.batch, now);
                self.is_distant.store(state.distance.round_trip() > Some(DISTANT_FROM), Ordering::Relaxed);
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

/// Connects, and distributes answers until the connection ends.
async fn run_connection(shared: Arc<Shared>, connection: u64, line: Line) {
    let exchanging = exchange(&shared, connection, &line);
    let mut exchanging = std::pin::pin!(exchanging);
    tokio::select! {
        biased;
        Err(why) = &mut exchanging => shared.fail_all(&why),
        () = line.superseded() => {
            // The node answers what it has got, and then ends the stream.
            let sent = shared.hand_over();
            let Err(why) = exchanging.await;
            shared.fail_sent(&sent, &why);
        }
    }
}

/// Returns why the connection has ended.
async fn exchange(shared: &Arc<Shared>, connection: u64, line: &Line) -> Result<Infallible, String> {
    let (began, Shared { address, context, .. }) = (Instant::now(), &**shared);
    let channel = match context.ways.get() {
        Some(ways) => ways.connector(line).connect(&ways::endpoint(address)?).await,
        None => context.connector.connect(&endpoint(address)?).await,
    };
    let channel = channel.map_err(|error| root_cause(&error));
    {
        let mut state = shared.lock();
        (state.transit, state.refusal) = (Transit::connected_in(began.elapsed()), channel.as_ref().err().cloned());
        state.pending.count_from(Instant::now());
    }
    let mut client = KvClient::new(channel?).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let outbound = Outbound {
        shared: shared.clone(),
        connection,
        timer: Box::pin(tokio::time::sleep(WAIT_MAX)),
        is_waiting: false,
    };
    let sender = context.sender.get().cloned().unwrap_or_default();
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
        let count = batch_length(&state.outbox);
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
        // Nodes know their distances from their own streams.
        if shared.context.ways.get().is_some() {
            batch.awaits_receipt |= state.distance.sent(batch.number, in_flight > 0 || count > 1, now);
        }
        Poll::Ready(Some(batch))
    }
}

/// Whether the node refused the request because it belongs to another cluster. The epoch in such an answer means
/// nothing here.
pub(crate) fn is_of_another_cluster(response: &v1::Response) -> bool {
    matches!(&response.result, Some(v1::response::Result::Error(error))
        if ErrorCode::from_number(error.code) == ErrorCode::WrongCluster)
}
