//! Brings each request to its partition's primary: to a shard of this node, or once to another node.
//!
//! All requests for keys pass here, by gRPC and HTTP, so their permissions are checked here, once they are decoded.

use crate::basics::clock::Moment;
use crate::mail::client_request::ClientRequest;
use crate::mail::codec::answers::refusal;
use crate::mail::outbox::client::{ClientOutbox, PENDING_MAX, answer_bytes};
use crate::mail::outbox::shared_memory::{CALLS, Held, REQUESTS};
use crate::mail::shard_inbox::ShardInput;
use crate::mail::voucher::ViewOnArrival;
use crate::routing::admission::{AcceptedNode, Admission};
use crate::routing::forwarding::{FORWARDING_MS, forward};
use client::PendingReceipt;
use daemon::gate::Visitor;
use futures::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use types::limits::{PAGE_BYTES_DEFAULT, TRANSACTION_READ_BYTES_MAX, TRANSACTION_RESULT_BYTES_MAX, VALUE_BYTES_MAX};
use types::{ErrorCode, NodeId, PartitionId, Term, View};
use wire::requests::ClientOperation;
use wire::sender::{from_sender, to_sender};
use wire::transactions::step_bytes;
use wire::v1;

/// For requests without a timeout.
const TIMEOUT_DEFAULT_MS: u32 = 10_000;
const TIMEOUT_MAX_MS: u32 = 300_000;

/// Hands out the requests of one client's batch. Waits while a shard's queue is full, which delays only this client.
pub(crate) async fn dispatch(
    admission: &Admission,
    outbox: &Arc<ClientOutbox>,
    visitor: &mut Visitor,
    batch: v1::RequestBatch,
) {
    outbox.requests_taken(batch.requests.len(), batch.requests.iter().map(request_bytes).sum());
    let node = match accepting(admission, &batch.cluster) {
        Ok(node) => node,
        Err((code, detail)) => {
            let own = own_id(admission);
            for request in batch.requests {
                outbox.answer_now(refusal(request.number, own, None, code, Some(detail.clone()), None));
            }
            return;
        }
    };
    let arrival = node.voucher.take_view(&node.view);
    let view = &arrival.view;
    if batch.number != 0 && arrival.may_vouch {
        let map_digest = node.voucher.map_digest(view);
        let receipt = v1::Receipt { batch: batch.number, node: node.identity.node.0, epoch: view.epoch.0, map_digest };
        outbox.set_receipt(receipt, batch.awaits_receipt);
    }
    let now = node.clock.now();
    visitor.follow_changes();
    let mut by_shard: Vec<Vec<ClientRequest>> = Vec::new();
    by_shard.resize_with(node.shards.count(), Vec::new);
    for (index, request) in batch.requests.into_iter().enumerate() {
        let number = request.number;
        let (here, elsewhere) = reserved_bytes(request.operation.as_ref());
        let route = route(node, &arrival, visitor, request, now, index >= PENDING_MAX);
        let answer_bytes = match &route {
            Route::Here(_) => here,
            Route::Elsewhere(..) => elsewhere,
            Route::Refused(..) => 0,
        };
        if answer_bytes > 0 && !outbox.try_reserve(number, answer_bytes) {
            // Room comes with the answers to earlier requests, so those must be on their way.
            send(node, outbox, &mut by_shard).await;
            outbox.reserve(number, answer_bytes).await;
        }
        match route {
            Route::Here(request) => by_shard[node.shards.index_of(request.partition)].push(request),
            Route::Refused(partition, code, detail) => {
                outbox.answer_now(refusal(number, node.identity.node, partition, code, detail, Some(view)));
            }
            Route::Elsewhere(request, partition) => forward(node, view, partition, request, outbox),
        }
    }
    // A shard sends the receipt together with the answers of its burst.
    if batch.awaits_receipt && by_shard.iter().all(Vec::is_empty) {
        outbox.wake();
    }
    send(node, outbox, &mut by_shard).await;
}

async fn send(node: &AcceptedNode, outbox: &Arc<ClientOutbox>, by_shard: &mut [Vec<ClientRequest>]) {
    for (index, requests) in by_shard.iter_mut().enumerate().filter(|(_, requests)| !requests.is_empty()) {
        let (outbox, requests) = (outbox.clone(), std::mem::take(requests));
        node.shards.at(index).send(ShardInput::ClientRequests { outbox, requests }).await;
    }
}

/// Hands out reads again that a shard gave back because there was no room for their answers.
pub(crate) async fn repeat(admission: &Admission, outbox: &Arc<ClientOutbox>, requests: Vec<ClientRequest>) {
    // Without a node there was no shard that could give requests back.
    let Some(node) = admission.node() else { return };
    let mut by_shard: Vec<Vec<ClientRequest>> = Vec::new();
    by_shard.resize_with(node.shards.count(), Vec::new);
    for request in requests {
        by_shard[node.shards.index_of(request.partition)].push(request);
    }
    send(node, outbox, &mut by_shard).await;
}

/// A single request, without a stream. The caller keeps the memory until the answer has left.
pub(crate) async fn call(admission: &Admission, visitor: &Visitor, request: v1::Request) -> (v1::Response, Held) {
    let (here, elsewhere) = reserved_bytes(request.operation.as_ref());
    let memory = CALLS.reserve(here.max(elsewhere)).await;
    call_holding(admission, visitor, request, memory).await
}

/// As [`call`], with memory that the caller has reserved for the answer.
pub(crate) async fn call_holding(
    admission: &Admission,
    visitor: &Visitor,
    request: v1::Request,
    mut memory: Held,
) -> (v1::Response, Held) {
    let mut response = match accepting(admission, &[]) {
        Ok(node) => answer_one(node, visitor, request).await,
        Err((code, detail)) => refusal(request.number, own_id(admission), None, code, Some(detail), None),
    };
    if let Some(node) = admission.node() {
        response.epoch = node.view.borrow().epoch.0;
    }
    memory.set(answer_bytes(&response));
    (response, memory)
}

async fn answer_one(node: &Arc<AcceptedNode>, visitor: &Visitor, request: v1::Request) -> v1::Response {
    let _request_memory = REQUESTS.take(request_bytes(&request));
    let outbox = Arc::new(ClientOutbox::for_calls());
    if let Some((request, _)) = route_one(node, visitor, request, &outbox) {
        let shard = node.shards.of(request.partition);
        shard.send(ShardInput::ClientRequest { outbox: outbox.clone(), request }).await;
    }
    let mut answers = Vec::new();
    poll_fn(|context| {
        outbox.take_answers(context, &mut answers);
        answers.pop().map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

/// P28 (request IDs): gives a gateway's write the stamp that its partition has suggested. No attempt of the write may have
/// taken effect.
pub(crate) fn renew_stamp(operation: &mut v1::request::Operation, suggested_ms: u64) {
    use v1::request::Operation::{Delete, Put, Transact};
    if let Put(v1::Put { request: Some(id), .. })
    | Delete(v1::Delete { request: Some(id), .. })
    | Transact(v1::Transact { request: Some(id), .. }) = operation
    {
        id.stamp = suggested_ms;
    }
}

/// A request that [`send_now`] has sent.
pub(crate) struct Sent {
    /// P17 (confirmed reads): the answer counts only if this receipt confirms it.
    pub(crate) receipt: Option<PendingReceipt>,
    _request_memory: Held,
}

/// Sends a single request, unless it would have to wait. The answer arrives in `outbox`, and the caller counts its memory.
///
/// If the node forwards many requests, the receipts for those confirm its own reads, as they would for a client.
pub(crate) fn send_now(
    admission: &Admission,
    visitor: &Visitor,
    request: v1::Request,
    outbox: &Arc<ClientOutbox>,
) -> Option<Sent> {
    let node = accepting(admission, &[]).ok()?;
    let mut sent = Sent { receipt: None, _request_memory: REQUESTS.take(request_bytes(&request)) };
    let Some((mut request, view)) = route_one(node, visitor, request, outbox) else { return Some(sent) };
    let partition = request.partition;
    // This is safe even without a session with the viewleaders: the node checks the receipt itself.
    if let ClientOperation::Get(_) = request.operation {
        let asked = node.streams.ask_for_receipt(&view, node.voucher.map_digest(&view), partition);
        (request.vouched_term, sent.receipt) = asked.unzip();
    }
    let input = ShardInput::ClientRequest { outbox: outbox.clone(), request };
    node.shards.of(partition).try_send(input).then_some(sent)
}

/// Forwards or refuses a single request. If this node is its primary, returns it instead, with the view that says so.
fn route_one(
    node: &Arc<AcceptedNode>,
    visitor: &Visitor,
    request: v1::Request,
    outbox: &Arc<ClientOutbox>,
) -> Option<(ClientRequest, Arc<View>)> {
    let (number, arrival) = (request.number, node.voucher.take_view(&node.view));
    match route(node, &arrival, visitor, request, node.clock.now(), false) {
        Route::Here(request) => return Some((request, arrival.view)),
        Route::Elsewhere(request, partition) => forward(node, &arrival.view, partition, request, outbox),
        Route::Refused(partition, code, detail) => {
            outbox.answer_now(refusal(number, node.identity.node, partition, code, detail, Some(&arrival.view)));
        }
    }
    None
}

fn own_id(admission: &Admission) -> NodeId {
    admission.node().map_or(NodeId(0), |node| node.identity.node)
}

/// The node, if it takes requests for this cluster now.
fn accepting<'a>(admission: &'a Admission, cluster: &[u8]) -> Result<&'a Arc<AcceptedNode>, (ErrorCode, String)> {
    let Some(node) = admission.node() else {
        let detail = "no viewleader has accepted this node yet; ask another node".to_owned();
        return Err((ErrorCode::Unavailable, detail));
    };
    if admission.is_stopping() {
        return Err((ErrorCode::ShuttingDown, "the node is shutting down; ask another node".to_owned()));
    }
    match wire::convert::cluster_from_wire(cluster) {
        Ok(cluster) if cluster == types::ClusterId::NONE || cluster == node.identity.cluster => Ok(node),
        Ok(cluster) => {
            let detail =
                format!("this node belongs to cluster {}, the request is for {cluster}", node.identity.cluster);
            Err((ErrorCode::WrongCluster, detail))
        }
        Err(malformed) => Err((ErrorCode::Invalid, malformed.to_string())),
    }
}

/// The memory that a pending request takes, about.
fn request_bytes(request: &v1::Request) -> usize {
    match &request.operation {
        Some(v1::request::Operation::Put(put)) => put.key.len() + put.value.len(),
        Some(v1::request::Operation::Transact(transact)) => transaction_bytes(transact),
        _ => 0,
    }
}

fn transaction_bytes(transact: &v1::Transact) -> usize {
    let steps = transact.then.iter().chain(&transact.otherwise).map(|step| match &step.step {
        Some(v1::transaction_step::Step::Put(put)) => put.key.len() + put.value.len(),
        Some(v1::transaction_step::Step::Edit(_) | v1::transaction_step::Step::Inspect(_)) => step_bytes(step),
        _ => 0,
    });
    let compared = transact.conditions.iter().map(|one| {
        match one.condition.as_ref().and_then(|condition| condition.condition.as_ref()) {
            Some(v1::condition::Condition::Value(value)) => value.len(),
            _ => 0,
        }
    });
    steps.chain(compared).sum()
}

/// How large an answer may become that nobody gives back when there is no room for it: if this node is the primary, and if
/// another one is.
pub(crate) fn reserved_bytes(operation: Option<&v1::request::Operation>) -> (usize, usize) {
    use v1::request::Operation::{Collect, Get, Scan, Transact};
    match operation {
        Some(Get(_)) => (0, VALUE_BYTES_MAX),
        Some(Collect(collect)) => (0, TRANSACTION_READ_BYTES_MAX.min(collect.keys.len() * VALUE_BYTES_MAX)),
        Some(Scan(scan)) => {
            let bytes = if scan.bytes_max == 0 { PAGE_BYTES_DEFAULT } else { scan.bytes_max as usize };
            let bytes = bytes.min(VALUE_BYTES_MAX);
            (bytes, bytes)
        }
        Some(Transact(transact)) => {
            let bytes = branch_result_bytes(&transact.then).max(branch_result_bytes(&transact.otherwise));
            (bytes, bytes)
        }
        _ => (0, 0),
    }
}

/// A transaction that writes returns much less than one that only reads.
fn branch_result_bytes(steps: &[v1::TransactionStep]) -> usize {
    use v1::transaction_step::Step::{Delete, Edit, Get, Inspect, Put};
    // Edits return numbers at most.
    let returns_value = |step: &&v1::TransactionStep| match &step.step {
        Some(Get(_)) => true,
        Some(Inspect(inspect)) => inspect.value && inspect.excerpt != Some(v1::inspect_step::Excerpt::Header(true)),
        _ => false,
    };
    let writes = |step: &v1::TransactionStep| matches!(step.step, Some(Put(_) | Delete(_) | Edit(_)));
    match steps.iter().filter(returns_value).count() {
        0 => 0,
        _ if steps.iter().any(writes) => TRANSACTION_RESULT_BYTES_MAX,
        values => TRANSACTION_READ_BYTES_MAX.min(values * VALUE_BYTES_MAX),
    }
}

enum Route {
    Here(ClientRequest),
    Elsewhere(v1::Request, PartitionId),
    Refused(Option<PartitionId>, ErrorCode, Option<String>),
}

fn route(
    node: &AcceptedNode,
    ViewOnArrival { view, may_vouch }: &ViewOnArrival,
    visitor: &Visitor,
    request: v1::Request,
    now: Moment,
    too_many: bool,
) -> Route {
    if too_many {
        return Route::Refused(None, ErrorCode::Overloaded, None);
    }
    let v1::Request { number, timeout_ms, forwarded, sender, vouched_term, operation } = request;
    let operation = match ClientOperation::from_wire(operation) {
        Ok(operation) => operation,
        Err(malformed) => return Route::Refused(None, ErrorCode::Invalid, Some(malformed.to_string())),
    };
    let permitted = match forwarded {
        false => visitor.check_shared(&operation.action()).map_err(|denied| denied.to_string()),
        true => check_sender(visitor, sender, &operation),
    };
    if let Err(why) = permitted {
        return Route::Refused(None, ErrorCode::Refused, Some(why));
    }
    let partition = operation.partition(view.partition_count);
    if partition.0 >= view.partition_count.get() {
        let detail = format!("there is no {partition}; the cluster has {} partitions", view.partition_count.get());
        return Route::Refused(None, ErrorCode::Invalid, Some(detail));
    }
    if let ClientOperation::Collect(keys) = &operation
        && keys.iter().any(|key| view.partition_of(key) != partition)
    {
        let detail = "these keys belong to several partitions; collect them from each partition alone".to_owned();
        return Route::Refused(Some(partition), ErrorCode::Invalid, Some(detail));
    }
    let Some(configuration) = view.configuration(partition) else {
        return Route::Refused(Some(partition), ErrorCode::NotBootstrapped, None);
    };
    let timeout_ms = if timeout_ms == 0 { TIMEOUT_DEFAULT_MS } else { timeout_ms.min(TIMEOUT_MAX_MS) };
    if configuration.primary() == Some(node.identity.node) {
        let deadline = now.after_ms(u64::from(timeout_ms));
        // A removed user could otherwise go on reading at a node that is cut off, by vouching for its old term herself.
        let vouched_term = (vouched_term != 0 && node.reports.has_session()).then_some(Term(vouched_term));
        return Route::Here(ClientRequest { number, partition, operation, deadline, vouched_term });
    }
    match view.primary(partition) {
        Some(_) if !forwarded => {
            let timeout_ms = timeout_ms.saturating_sub(FORWARDING_MS).max(1);
            let sender = to_sender(visitor.sender());
            let operation = Some(operation.to_wire());
            let vouched_term = replcore::vouched_term(node.identity.node, configuration).filter(|_| *may_vouch);
            let vouched_term = vouched_term.unwrap_or_default().0;
            let request = v1::Request { number, timeout_ms, forwarded: true, sender, vouched_term, operation };
            Route::Elsewhere(request, partition)
        }
        _ => Route::Refused(Some(partition), ErrorCode::NotPrimary, None),
    }
}

/// Checks a request that another node has forwarded. What counts are the permissions of the user who has sent it to that
/// node, not those of the node.
fn check_sender(visitor: &Visitor, sender: Option<v1::Sender>, operation: &ClientOperation) -> Result<(), String> {
    let sender = from_sender(sender).map_err(|malformed| malformed.to_string())?;
    let checked = visitor.acting_for(sender).and_then(|mut sender| sender.check(&operation.action()));
    checked.map_err(|denied| denied.to_string())
}
