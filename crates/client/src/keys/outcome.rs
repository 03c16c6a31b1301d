//! What a caller gets when a request was answered.

use bytes::Bytes;
use types::{NodeId, OperationResult, PartitionId, Seq, Term};

/// A key's value and version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    /// The bytes that were stored; may be empty.
    pub value: Bytes,
    /// Grows with each write of the key. Use it for compare-and-set with [`types::Condition::Version`].
    pub version: Seq,
}

/// A write that took effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Written {
    /// The key's new version.
    pub version: Seq,
    /// Whether the key existed before.
    pub replaced: bool,
    /// How many replicas had it on disk when the primary answered.
    pub durable_on: u32,
    /// The partition's term when it was written.
    pub term: Term,
    /// The primary that answered.
    pub node: NodeId,
}

/// A transaction that took effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transacted {
    /// Whether all conditions held. Then `then` was executed, otherwise `otherwise`.
    pub succeeded: bool,
    /// The results of the executed steps, in their order.
    pub results: Vec<OperationResult>,
    /// How many replicas of the first key's partition had it on disk; 0 if nothing was written.
    pub durable_on: u32,
    /// The term of the first key's partition; 0 if the keys were read without locks.
    pub term: Term,
    /// The primary that coordinated; 0 if the keys were read without locks.
    pub node: NodeId,
}

/// One key of a read that covers several keys. If two reads return equal values, and the second began after the first
/// was answered, the key did not change in between.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum CollectedKey {
    Found(Found),
    /// The number identifies the period in which the key is absent. Without a number, nothing can be concluded from a
    /// second read.
    Absent(Option<u64>),
}

/// The outcome of a put.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PutOutcome {
    /// The value is stored.
    Done(Written),
    /// The condition was false and nothing changed. Contains the key's version, if the key exists.
    ConditionFailed(Option<Seq>),
}

/// The outcome of a delete.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DeleteOutcome {
    /// The key existed and is gone.
    Done(Written),
    /// The key did not exist.
    NotFound,
    /// The condition was false and nothing changed. Contains the key's version, if the key exists.
    ConditionFailed(Option<Seq>),
}

/// Where a key is stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Route {
    /// The key's SHA-1 in hexadecimal.
    pub position: String,
    /// The partition that the position belongs to.
    pub partition: PartitionId,
    /// The partition's term in the cached view.
    pub term: Term,
    /// The replicas, the primary first: ID, address, and whether the viewleaders believe that the node is alive.
    pub replicas: Vec<(NodeId, String, bool)>,
}
