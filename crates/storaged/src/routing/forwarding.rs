//! Sends requests on to their primary's node, and the answers back. No request has a task or a timer of its own.

use crate::messaging::outbox::responses;
use crate::messaging::reply_to::{ReplyTo, refusal};
use crate::messaging::tickets::Tickets;
use crate::routing::admission::AcceptedNode;
use client::{NodeStreams, Unanswered};
use metrics::{Counter, counter};
use replcore::Ticket;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::watch;
use types::access::Sender;
use types::{ErrorCode, PartitionId, Term, View};
use wire::requests::ClientOperation;
use wire::sender::to_sender;
use wire::v1;

/// A forwarded request gets this much less time, so that this node can still answer in time.
const FORWARDING_MS: u32 = 20;

/// A request for another node.
pub(crate) struct Forwarded {
    pub(super) partition: PartitionId,
    pub(super) operation: ClientOperation,
    pub(crate) timeout_ms: u32,
    pub(super) sender: Sender,
    /// P17 (confirmed reads): the term for which this node vouches.
    pub(super) vouched_term: Option<Term>,
    /// The digest of its map, if it vouches for all partitions of a range.
    pub(super) vouched_map: Option<u64>,
}

/// Where the primary's ordinary answer goes.
enum Recipient {
    Client(ReplyTo),
    /// P103 (early answers): to the client, unless it has an answer by then.
    Ticket(Arc<Tickets>, Ticket),
}

impl Recipient {
    fn take(self) -> Option<ReplyTo> {
        match self {
            Recipient::Client(reply_to) => Some(reply_to),
            Recipient::Ticket(tickets, ticket) => tickets.take(ticket),
        }
    }
}

/// Sends a request to the primary that `view` names. That node does not forward it again.
pub(crate) fn forward(node: &Arc<AcceptedNode>, view: &View, request: Forwarded, reply_to: ReplyTo) {
    static FORWARDED: LazyLock<Counter> = LazyLock::new(|| counter!("storaged_forwarded_total"));
    let Forwarded { partition, operation, timeout_ms, sender, vouched_term, vouched_map } = request;
    let own_id = node.identity.node;
    // The view may have changed while a long batch was routed.
    if let Some(newer) = moved_since(node, view, partition) {
        return reply_to.send_now(refusal(own_id, Some(&newer), Some(partition), ErrorCode::NotPrimary, None));
    }
    FORWARDED.increment(1);
    let changes = operation.stamp().is_some();
    let is_distant = || view.primary(partition).is_some_and(|it| node.reports.round_trips.is_distant(it.id));
    let takes_early_answer =
        vouched_term.is_some() && (changes || matches!(operation, ClientOperation::Get(_))) && is_distant();
    let (forwarder, ticket, recipient) = if takes_early_answer {
        let ticket = node.tickets.issue(reply_to);
        (own_id.0, ticket.0, Recipient::Ticket(node.tickets.clone(), ticket))
    } else {
        (0, 0, Recipient::Client(reply_to))
    };
    let request = v1::Request {
        number: 0,
        timeout_ms: timeout_ms.saturating_sub(FORWARDING_MS).max(1),
        forwarded: true,
        sender: to_sender(sender),
        vouched_term: vouched_term.unwrap_or_default().0,
        vouched_map: vouched_map.unwrap_or_default(),
        forwarder,
        ticket,
        operation: Some(operation.to_wire()),
    };
    let answer_max = Duration::from_millis(u64::from(request.timeout_ms + FORWARDING_MS / 2));
    // A weak reference, because the node's streams hold the callback.
    let own = Arc::downgrade(node);
    node.streams.send_to_primary(view, partition, request, answer_max, move |answered| {
        let Some(reply_to) = recipient.take() else { return };
        reply_to.send_now(match answered {
            Ok(response) => responses::from_wire(response),
            Err(unanswered) => {
                let view = own.upgrade().map(|node| node.view.borrow().clone());
                let detail = format!("forwarding the request to its primary failed: {unanswered}");
                refusal(own_id, view.as_deref(), Some(partition), outcome(&unanswered, changes), Some(&detail))
            }
        });
    });
    // On another thread, `follow_view` may have handled a newer view before this request was queued.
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

/// When a partition gets another primary, fails the requests that were forwarded to the old one, which may never answer. The
/// clients then retry. Runs until the node ends.
pub(crate) async fn follow_view(streams: NodeStreams, mut views: watch::Receiver<Arc<View>>) {
    while views.changed().await.is_ok() {
        let view = views.borrow_and_update().clone();
        streams.fail_moved(&view);
    }
    std::future::pending::<()>().await;
}
