//! A client's request on its way to a shard, and perhaps back.

use crate::basics::clock::Moment;
use types::{PartitionId, Term};
use wire::requests::ClientOperation;

/// A client's request, checked, for a partition of this shard.
#[derive(Debug)]
pub(crate) struct ClientRequest {
    pub(crate) partition: PartitionId,
    pub(crate) operation: ClientOperation,
    pub(crate) deadline: Moment,
    /// See [`replcore::vouched_term`].
    pub(crate) vouched_term: Option<Term>,
    /// The question that the shard has asked the leader about the request's fencing token.
    pub(crate) fence_question: Option<u64>,
}

impl ClientRequest {
    pub(crate) fn new(partition: PartitionId, operation: ClientOperation, deadline: Moment) -> ClientRequest {
        ClientRequest { partition, operation, deadline, vouched_term: None, fence_question: None }
    }
}
