//! Decodes clients' requests, and routes them: in batches from a stream, or one at a time.

use crate::grpc::backlog::{Backlog, Delayed};
use crate::messaging::client_request::ClientRequest;
use crate::messaging::outbox::client::{ClientOutbox, PENDING_MAX};
use crate::messaging::outbox::responses;
use crate::messaging::reply_to::{ReplyTo, refusal};
use crate::messaging::shard_inbox::ShardInput;
use crate::routing::admission::{AcceptedNode, Admission};
use crate::routing::forwarding::forward;
use crate::routing::router::{Incoming, Route, route};
use crate::routing::single_calls;
use daemon::gate::Principal;
use dispatcher::memory::{CALLS, Held, REQUESTS};
use dispatcher::{ResponseSlot, answer_bytes_max, is_repeatable_read};
use prost::Message;
use replcore::{Forwarder, Ticket};
use std::sync::Arc;
use types::{ErrorCode, NodeId, Term};
use wire::convert::cluster_from_wire;
use wire::requests::ClientOperation;
use wire::sender::from_sender;
use wire::v1;

/// For requests without a timeout.
const TIMEOUT_DEFAULT_MS: u32 = 10_000;
const TIMEOUT_MAX_MS: u32 = 300_000;
/// What each partition of a range takes while it is read.
const PART_BYTES: usize = 512;

/// Requests with their numbers, by shard.
type ByShard = Vec<Vec<(u64, ClientRequest)>>;

/// Routes the requests of one client's batch. Waits while a shard's queue is full, which delays only this client.
pub(super) async fn dispatch(
    admission: &Admission,
    outbox: &Arc<ClientOutbox>,
    backlog: &mut Backlog,
    principal: &mut Principal,
    batch: v1::RequestBatch,
) {
    outbox.requests_taken(batch.requests.len(), batch.requests.iter().map(request_bytes).sum());
    let cluster =
        cluster_from_wire(&batch.cluster).map_err(|it| admission.refusal(ErrorCode::Invalid, &it.to_string()));
    let node = match cluster.and_then(|cluster| admission.accepting(cluster)) {
        Ok(node) => node,
        Err(refusal) => return batch.requests.iter().for_each(|it| outbox.answer_now(it.number, refusal.clone())),
    };
    let arrival = node.voucher.take_view(node.identity.node, &node.view);
    let view = &arrival.view;
    if batch.number != 0
        && let Some(receipt) = arrival.vouching_node.receipt(batch.number, node.voucher.map_digest(view))
    {
        let (node, map_digest) = (receipt.node.0, receipt.map_digest);
        outbox.set_receipt(
            v1::Receipt { batch: receipt.batch, node, epoch: view.epoch.0, map_digest },
            batch.awaits_receipt,
        );
    }
    let now = node.clock.now();
    principal.follow_changes();
    let mut by_shard: ByShard = (0..node.shards.count()).map(|_| Vec::new()).collect();
    for (index, request) in batch.requests.into_iter().enumerate() {
        let number = request.number;
        if is_scan(&request) {
            outbox.expect_page(number);
        }
        let too_many =
            || (ErrorCode::Overloaded, format!("a batch has at most {PENDING_MAX} requests; nothing was done"));
        let request = match if index < PENDING_MAX { decode(request) } else { Err(too_many()) } {
            Ok(request) => request,
            Err((code, why)) => {
                outbox.answer_now(number, refusal(node.identity.node, Some(view), None, code, Some(&why)));
                continue;
            }
        };
        let (answer_bytes, is_repeatable) =
            (answer_bytes_max(&request.operation), is_repeatable_read(&request.operation));
        let deadline = now.after_ms(u64::from(request.timeout_ms));
        let route = route(node, &arrival, principal, request, now);
        // A repeatable read needs no reservation, because a local shard returns it for a retry if there is no memory for the answer.
        // Another node can't do that.
        let reserves = matches!(route, Route::Elsewhere(_)) || matches!(route, Route::Here(_)) && !is_repeatable;
        if reserves && answer_bytes > 0 && !(backlog.is_empty() && outbox.try_reserve(number, answer_bytes)) {
            backlog.push(Delayed { number, answer_bytes, deadline, route, view: view.clone() });
            continue;
        }
        match route {
            Route::Here(request) => by_shard[node.shards.index_of(request.partition)].push((number, request)),
            Route::Elsewhere(request) => forward(node, view, request, ReplyTo::Stream(outbox.clone(), number)),
            Route::Refused(refusal) => outbox.answer_now(number, refusal),
        }
    }
    // A shard sends the receipt together with the answers of its burst.
    if batch.awaits_receipt && by_shard.iter().all(Vec::is_empty) {
        outbox.wake();
    }
    send(node, outbox, by_shard).await;
}

/// Sends on a request that has got its reservation, unless its deadline has passed.
pub(super) async fn resume(admission: &Admission, outbox: &Arc<ClientOutbox>, request: Delayed) {
    // Until the node is accepted, it routes no request.
    let Some(node) = admission.node() else { return };
    let Delayed { number, deadline, route, view, .. } = request;
    let left_ms = deadline.0.saturating_sub(node.clock.now().0);
    match route {
        Route::Refused(refusal) => outbox.answer_now(number, refusal),
        _ if left_ms == 0 => {
            outbox.answer_now(number, refusal(node.identity.node, None, None, ErrorCode::DeadlineExceeded, None));
        }
        Route::Here(request) => {
            let shard = node.shards.at(node.shards.index_of(request.partition));
            shard.send(ShardInput::ClientRequests { outbox: outbox.clone(), requests: vec![(number, request)] }).await;
        }
        Route::Elsewhere(mut request) => {
            request.timeout_ms = u32::try_from(left_ms).unwrap_or(TIMEOUT_MAX_MS);
            forward(node, &view, request, ReplyTo::Stream(outbox.clone(), number));
        }
    }
}

/// Retries the reads that a shard returned because there was no memory for their answers.
pub(super) async fn repeat(admission: &Admission, outbox: &Arc<ClientOutbox>, requests: Vec<(u64, ClientRequest)>) {
    // Until the node is accepted, it has no shard that could have returned a request.
    let Some(node) = admission.node() else { return };
    let mut by_shard: ByShard = (0..node.shards.count()).map(|_| Vec::new()).collect();
    for (number, request) in requests {
        by_shard[node.shards.index_of(request.partition)].push((number, request));
    }
    send(node, outbox, by_shard).await;
}

async fn send(node: &AcceptedNode, outbox: &Arc<ClientOutbox>, by_shard: ByShard) {
    for (index, requests) in by_shard.into_iter().enumerate().filter(|(_, requests)| !requests.is_empty()) {
        node.shards.at(index).send(ShardInput::ClientRequests { outbox: outbox.clone(), requests }).await;
    }
}

/// Serves a unary call. The caller must keep the returned memory reservation until the response is sent.
pub(super) async fn call(admission: &Admission, principal: &Principal, request: v1::Request) -> (v1::Response, Held) {
    let (number, _request_memory) = (request.number, REQUESTS.take(request_bytes(&request)));
    let wants_page = is_scan(&request);
    let (response, memory) = match decode(request) {
        Ok(request) => {
            let _reserved = CALLS.reserve(answer_bytes_max(&request.operation)).await;
            let (slot, response) = ResponseSlot::new(true);
            single_calls::send(admission, principal, request, slot).await;
            response.await
        }
        Err((code, why)) => (admission.refusal(code, &why), CALLS.take(0)),
    };
    let response = if wants_page { responses::for_scan(response) } else { response };
    let epoch = admission.node().map_or(0, |node| node.view.borrow().epoch.0);
    (v1::Response { epoch, ..responses::to_wire(number, response) }, memory)
}

fn is_scan(request: &v1::Request) -> bool {
    matches!(request.operation, Some(v1::request::Operation::Scan(_)))
}

/// Approximate bytes of memory that a pending request takes. Most reads count as 0, so that a flood of writes doesn't hold them up.
fn request_bytes(request: &v1::Request) -> usize {
    use v1::request::Operation::{Put, ReadRange, Transact, TransactAllOrNothing, TransactWithRanges};
    match &request.operation {
        Some(Put(put)) => put.key.len() + put.value.len(),
        Some(Transact(transact) | TransactAllOrNothing(transact)) => transact.encoded_len(),
        Some(TransactWithRanges(transact)) => transact.encoded_len(),
        Some(ReadRange(read)) => read.partitions.len() * PART_BYTES,
        _ => 0,
    }
}

fn decode(request: v1::Request) -> Result<Incoming, (ErrorCode, String)> {
    let v1::Request { timeout_ms, forwarded, sender, vouched_term, vouched_map, forwarder, ticket, operation, .. } =
        request;
    let operation = ClientOperation::from_wire(operation).map_err(|why| (ErrorCode::Invalid, why.to_string()))?;
    let forwarded_for = forwarded.then(|| from_sender(sender)).transpose();
    Ok(Incoming {
        operation,
        timeout_ms: if timeout_ms == 0 { TIMEOUT_DEFAULT_MS } else { timeout_ms.min(TIMEOUT_MAX_MS) },
        forwarded_for: forwarded_for.map_err(|why| (ErrorCode::Refused, why.to_string()))?,
        vouched_term: (vouched_term != 0).then_some(Term(vouched_term)),
        vouched_map: (vouched_map != 0).then_some(vouched_map),
        forwarder: (forwarded && forwarder != 0)
            .then_some(Forwarder { node: NodeId(forwarder), ticket: Ticket(ticket) }),
    })
}
