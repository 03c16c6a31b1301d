//! A client's request on its way to a shard. The shard may give a read back to the client's stream, which repeats it later.

use crate::basics::clock::Moment;
use replcore::Forwarder;
use std::sync::Arc;
use types::{PartitionId, Term, View};
use wire::requests::ClientOperation;

/// A validated request, for a partition of the shard that receives it.
#[derive(Debug)]
pub(crate) struct ClientRequest {
    pub(crate) partition: PartitionId,
    pub(crate) operation: ClientOperation,
    pub(crate) deadline: Moment,
    pub(crate) vouched: Option<Vouched>,
    /// P103 (early answers).
    pub(crate) forwarder: Option<Forwarder>,
    /// The number of the question that the shard has asked the leader about the request's fencing token.
    pub(crate) fence_question: Option<u64>,
}

/// P17 (confirmed reads): what followers vouch for. See [`replcore::VouchingNode::vouched_term`].
#[derive(Clone, Debug)]
pub(crate) enum Vouched {
    /// That of the request's only partition.
    Term(Term),
    /// The terms that the partitions of a range have in this view.
    Map(Arc<View>),
}

impl Vouched {
    pub(crate) fn term_of(&self, partition: PartitionId) -> Option<Term> {
        match self {
            Vouched::Term(term) => Some(*term),
            Vouched::Map(view) => Some(view.configuration(partition)?.term),
        }
    }
}

impl ClientRequest {
    pub(crate) fn new(partition: PartitionId, operation: ClientOperation, deadline: Moment) -> ClientRequest {
        ClientRequest { partition, operation, deadline, vouched: None, forwarder: None, fence_question: None }
    }
}
