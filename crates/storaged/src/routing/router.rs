//! Decides where a request goes: to a shard of this node, once to another node, or back to its client.
//!
//! All requests for keys pass here, whatever their protocol, so their permissions are checked here.

use crate::basics::clock::Moment;
use crate::messaging::client_request::{ClientRequest, Vouched};
use crate::messaging::reply_to::refusal;
use crate::messaging::voucher::ViewOnArrival;
use crate::routing::admission::AcceptedNode;
use crate::routing::forwarding::Forwarded;
use daemon::gate::Principal;
use dispatcher::Response;
use replcore::Forwarder;
use types::access::Sender;
use types::{ErrorCode, ProtocolLevel, Term};
use wire::requests::ClientOperation;

/// A decoded request that has passed the checks of its limits.
pub(crate) struct Incoming {
    pub(crate) operation: ClientOperation,
    pub(crate) timeout_ms: u32,
    /// For a request that another node has forwarded: the original sender.
    pub(crate) forwarded_for: Option<Sender>,
    /// P17 (confirmed reads): the term for which the sender says that a follower vouches.
    pub(crate) vouched_term: Option<Term>,
    /// The same for all partitions of a range, as the digest of a partition map.
    pub(crate) vouched_map: Option<u64>,
    /// P103 (early answers).
    pub(crate) forwarder: Option<Forwarder>,
}

impl Incoming {
    /// A request of this node's own clients.
    pub(crate) fn new(operation: ClientOperation, timeout_ms: u32) -> Incoming {
        Incoming { operation, timeout_ms, forwarded_for: None, vouched_term: None, vouched_map: None, forwarder: None }
    }
}

pub(crate) enum Route {
    Here(ClientRequest),
    Elsewhere(Forwarded),
    Refused(Response),
}

impl Route {
    pub(crate) fn operation(&self) -> Option<&ClientOperation> {
        match self {
            Route::Here(request) => Some(&request.operation),
            Route::Elsewhere(request) => Some(&request.operation),
            Route::Refused(_) => None,
        }
    }
}

pub(crate) fn route(
    node: &AcceptedNode,
    ViewOnArrival { view, vouching_node }: &ViewOnArrival,
    principal: &Principal,
    Incoming { operation, timeout_ms, forwarded_for, vouched_term, vouched_map, forwarder }: Incoming,
    now: Moment,
) -> Route {
    let own = node.identity.node;
    let refused =
        |partition, code, detail: Option<&str>| Route::Refused(refusal(own, Some(view), partition, code, detail));
    let is_forwarded = forwarded_for.is_some();
    let permitted = match forwarded_for {
        None => operation.actions().try_for_each(|action| principal.check_shared(&action)),
        // What counts are the permissions of the user, not those of the node that has forwarded the request.
        Some(sender) => principal
            .acting_for(sender)
            .and_then(|mut sender| operation.actions().try_for_each(|action| sender.check(&action))),
    };
    if let Err(denied) = permitted {
        return refused(None, ErrorCode::Refused, Some(&denied.to_string()));
    }
    let partition = operation.partition(view.partition_count);
    if partition.0 >= view.partition_count.get() {
        let detail = format!("there is no {partition}; the cluster has {} partitions", view.partition_count.get());
        return refused(None, ErrorCode::Invalid, Some(&detail));
    }
    // P83 (protocol level).
    if view.level < ProtocolLevel::V0_8 && operation.is_once() {
        let detail = "an idempotency key needs protocol level 0.8; upgrade all servers, see dhtctl status";
        return refused(None, ErrorCode::Refused, Some(detail));
    }
    if let ClientOperation::Collect(keys) = &operation
        && keys.iter().any(|key| view.partition_of(key) != partition)
    {
        let detail = "these keys belong to several partitions; collect them from each partition alone";
        return refused(Some(partition), ErrorCode::Invalid, Some(detail));
    }
    // P76 (ranges in transactions): only the home checks and locks them.
    let is_at_home =
        |prefix| view.partition_count.tag_of_prefix(prefix).is_some() && view.partition_of(prefix) == partition;
    if !operation.ranges().iter().all(|listed| is_at_home(&listed.range.prefix)) {
        let detail = "a transaction's ranges need a hash tag, and its first key must have that tag too";
        return refused(Some(partition), ErrorCode::Invalid, Some(detail));
    }
    let Some(configuration) = view.configuration(partition) else {
        return refused(Some(partition), ErrorCode::NotBootstrapped, None);
    };
    if configuration.primary() == Some(own) {
        let deadline = now.after_ms(u64::from(timeout_ms));
        let vouched = match operation.partitions_of_range() {
            [] | [_] => vouched_term.map(Vouched::Term),
            _ => vouched_map.filter(|it| *it == node.voucher.map_digest(view)).map(|_| Vouched::Map(view.clone())),
        };
        let vouched = replcore::believed(vouched, node.session_state.has_session());
        return Route::Here(ClientRequest { vouched, forwarder, ..ClientRequest::new(partition, operation, deadline) });
    }
    if is_forwarded || view.primary(partition).is_none() {
        return refused(Some(partition), ErrorCode::NotPrimary, None);
    }
    let (sender, vouched_term) = (principal.sender(), vouching_node.vouched_term(configuration));
    let vouches_for =
        |(id, _): &(_, _)| view.configuration(*id).and_then(|it| vouching_node.vouched_term(it)).is_some();
    let partitions = operation.partitions_of_range();
    let vouched_map =
        (partitions.len() > 1 && partitions.iter().all(vouches_for)).then(|| node.voucher.map_digest(view));
    Route::Elsewhere(Forwarded { partition, operation, timeout_ms, sender, vouched_term, vouched_map })
}
