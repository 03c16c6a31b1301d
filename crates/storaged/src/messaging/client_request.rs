//! A client's request on its way to a shard. The shard may give a read back to the client's stream, which repeats it later.

use crate::basics::clock::Moment;
use types::{PartitionId, Term};
use wire::requests::ClientOperation;

/// A validated request, for a partition of the shard that receives it.
#[derive(Debug)]
pub(crate) struct ClientRequest {
    pub(crate) partition: PartitionId,
    pub(crate) operation: ClientOperation,
    pub(crate) deadline: Moment,
    /// The term for which a follower vouches. See [`replcore::VouchingNode::vouched_term`].
    pub(crate) vouched_term: Option<Term>,
    /// The number of the question that the shard has asked the leader about the request's fencing token.
    pub(crate) fence_question: Option<u64>,
}

impl ClientRequest {
    pub(crate) fn new(partition: PartitionId, operation: ClientOperation, deadline: Moment) -> ClientRequest {
        ClientRequest { partition, operation, deadline, vouched_term: None, fence_question: None }
    }
}
