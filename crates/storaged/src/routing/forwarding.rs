//! Sends requests on to their primary's node, and puts the answers into the client's outbox. No request has a task or a
//! timer of its own.

use crate::mail::codec::answers::refusal;
use crate::mail::outbox::client::ClientOutbox;
use crate::routing::admission::AcceptedNode;
use client::{NodeStreams, Unanswered};
use metrics::{Counter, counter};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::watch;
use types::{ErrorCode, PartitionId, View};
use wire::v1;

/// A forwarded request gets this much less time, so that this node can still answer in time.
pub(super) const FORWARDING_MS: u32 = 20;

/// Sends a request to the primary that `view` names. That node does not forward it again.
pub(super) fn forward(
    node: &Arc<AcceptedNode>,
    view: &View,
    partition: PartitionId,
    request: v1::Request,
    outbox: &Arc<ClientOutbox>,
) {
    use v1::request::Operation::{Collect, Get, Scan};
    static FORWARDED: LazyLock<Counter> = LazyLock::new(|| counter!("storaged_forwarded_total"));
    // A long batch can take a while.
    if let Some(newer) = moved_since(node, view, partition) {
        let (own, code) = (node.identity.node, ErrorCode::NotPrimary);
        return outbox.answer_now(refusal(request.number, own, Some(partition), code, None, Some(&newer)));
    }
    FORWARDED.increment(1);
    let changes = !matches!(request.operation, Some(Get(_) | Collect(_) | Scan(_)));
    let answer_max = Duration::from_millis(u64::from(request.timeout_ms + FORWARDING_MS / 2));
    // A weak reference, because the node's streams hold the callback.
    let (number, outbox, own) = (request.number, outbox.clone(), Arc::downgrade(node));
    let own_id = node.identity.node;
    node.streams.send_to_primary(view, partition, request, answer_max, move |answered| {
        outbox.answer_now(match answered {
            Ok(response) => v1::Response { number, ..response },
            Err(unanswered) => {
                let view = own.upgrade().map(|node| node.view.borrow().clone());
                let detail = format!("forwarding the request to its primary failed: {unanswered}");
                refusal(number, own_id, Some(partition), outcome(&unanswered, changes), Some(detail), view.as_deref())
            }
        });
    });
    // On another thread, `follow_view` may have seen a newer view before this request was there.
    if let Some(newer) = moved_since(node, view, partition) {
        node.streams.fail_moved(&newer);
    }
}

/// The node's newest view, if it has another primary for the partition than `view`.
fn moved_since(node: &AcceptedNode, view: &View, partition: PartitionId) -> Option<Arc<View>> {
    let newest = node.view.borrow();
    if newest.epoch == view.epoch {
        return None;
    }
    let [before, now] = [view, &newest].map(|view| view.primary(partition).map(|primary| &primary.address));
    (before != now).then(|| newest.clone())
}

/// P29 (honest outcomes): a change that may have arrived may still happen.
fn outcome(unanswered: &Unanswered, changes: bool) -> ErrorCode {
    if unanswered.may_have_arrived && changes { ErrorCode::Unknown } else { ErrorCode::Unavailable }
}

/// When a partition gets another primary, tells clients to repeat their requests, because the old one may never answer. Works
/// until the node ends.
pub(crate) async fn follow_view(streams: NodeStreams, mut views: watch::Receiver<Arc<View>>) {
    while views.changed().await.is_ok() {
        let view = views.borrow_and_update().clone();
        streams.fail_moved(&view);
    }
    std::future::pending::<()>().await;
}
