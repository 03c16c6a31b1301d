//! What a replica says to a client.

use types::{
    EditError, ErrorCode, FencingToken, LeaseId, Page, RangePart, Record, Seq, Term, TransactionOutcome, WriteOutcome,
};

/// The answer to a client.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Answer {
    /// The write is committed.
    Written {
        /// The key's new version, and whether the key had a value before.
        outcome: WriteOutcome,
        /// How many replicas are known to have the write on disk.
        durable_on: u32,
        /// The term of the primary that answers.
        term: Term,
    },
    /// The transaction is committed, or it changed nothing and this is what it read.
    Transacted {
        /// The branch that was carried out, and its results.
        outcome: TransactionOutcome,
        /// How many replicas of the home are known to have it on disk.
        durable_on: u32,
        /// The term of the home's primary.
        term: Term,
        /// P71 (settled retries): the outcome is in the log with the request's ID, so no other attempt can have another one.
        is_logged: bool,
    },
    /// The keys of [`Event::ReadKeys`](crate::Event::ReadKeys) in the same order, all as of one instant.
    Keys(Vec<KeyVersion>),
    /// The key's value.
    Found(Record),
    /// A page of the partition's records.
    Page(Page),
    /// The pages of several partitions. Only a [`Gathering`](crate::Gathering) makes this answer.
    RangeParts(Vec<RangePart>),
    /// The key has no value. To a delete, it means that there was nothing to delete.
    NotFound,
    /// The condition does not hold, so nothing was written.
    ConditionFailed {
        /// The key's version, if it has a value.
        version: Option<Seq>,
    },
    /// The fencing token is outdated, so nothing was written, nor will be.
    Fenced {
        /// The newest token that the partition knows of.
        newest: FencingToken,
    },
    /// P89 (keys of leases): a key was to be bound to this lease, which has ended. Nothing was written, nor will be.
    LeaseEnded(LeaseId),
    /// The transaction is all or nothing, and one of its edits can't be applied. Nothing was written.
    Cancelled(FailedStep),
    /// P28 (request IDs): another request has the same ID. Nothing was written.
    ReusedId,
    /// The request failed or its outcome is unknown; the code says which.
    Error(ErrorCode),
}

/// The first edit of a branch that can't be applied.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct FailedStep {
    /// Its place in the branch, from 0.
    pub index: u32,
    /// Its key.
    pub key: bytes::Bytes,
    /// The reason.
    pub error: EditError,
}

impl std::fmt::Display for FailedStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (number, key) = (self.index + 1, String::from_utf8_lossy(&self.key));
        write!(f, "step {number} failed for the key {key:?}: {}; nothing was changed", self.error)
    }
}

/// A key's contents at one instant.
///
/// If two readings of a key are equal, and the second one was requested after the first one was answered, then the key
/// did not change in between. The exception is `Absent { since: None }`, which allows no conclusion.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum KeyVersion {
    /// The key's value. A version is never used again.
    Found(Record),
    /// The key has no value.
    Absent {
        /// A delete after which the key was not written.
        since: Option<Seq>,
    },
}
