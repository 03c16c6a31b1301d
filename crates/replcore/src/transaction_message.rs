//! Messages between the primaries of two partitions about one transaction attempt.
//!
//! They may be lost, delayed or repeated. `primary/transactions` explains the protocol.

use types::{AttemptId, ErrorCode, FencingToken, OperationResult, PartitionId, RequestId, Seq, Stamp, TransactionPart};

/// The age of an attempt: that of the client's request, however often it was retried. A smaller age is an older
/// request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Age {
    /// When the client first sent the request, by the client's clock.
    pub stamp: Stamp,
    /// Makes the ages of different requests distinct.
    pub request: RequestId,
}

/// A message about one attempt.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct TransactionMessage {
    /// P24 (attempt identity): the attempt that the message is about.
    pub attempt: AttemptId,
    /// The partition that sends it.
    pub from: PartitionId,
    /// The content.
    pub body: TransactionBody,
}

/// The content of a message about an attempt.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum TransactionBody {
    /// From the home: lock the keys, evaluate the part, and vote.
    Prepare {
        /// Decides which of two conflicting attempts waits.
        age: Age,
        /// The participant's part of the transaction.
        part: Box<TransactionPart>,
    },
    /// To the home, a vote for the transaction: locks and staged writes are committed here.
    Yes {
        /// The entry that contains them.
        prepared: Seq,
        /// What the participant found.
        result: Box<PartResult>,
    },
    /// To the home, a vote against the transaction: nothing is locked here.
    No {
        /// The reason.
        code: ErrorCode,
    },
    /// To the home, a vote against the transaction: its fencing token is outdated, and nothing is locked here.
    Fenced {
        /// The newest token that the participant has seen.
        newest: FencingToken,
    },
    /// From the home: the transaction is committed; write what was staged.
    Commit {
        /// The entry that prepared it. If the participant has another one, it is not what the home decided about.
        prepared: Seq,
        /// Which branch to write.
        succeeded: bool,
    },
    /// From the home: the transaction will never happen, or it writes nothing here. Release the locks.
    Abort,
    /// To the home: the staged writes are committed here.
    Done,
    /// To the home: I still hold locks for this attempt; how did it end? Before the vote, it also says that the vote is coming.
    Ask {
        /// The entry that prepared it.
        prepared: Seq,
    },
}

impl TransactionBody {
    /// A short name for traces and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            TransactionBody::Prepare { .. } => "prepare",
            TransactionBody::Yes { .. } => "yes",
            TransactionBody::No { .. } => "no",
            TransactionBody::Fenced { .. } => "fenced",
            TransactionBody::Commit { .. } => "commit",
            TransactionBody::Abort => "abort",
            TransactionBody::Done => "done",
            TransactionBody::Ask { .. } => "ask",
        }
    }

    /// The approximate size of the keys and values in the message.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            TransactionBody::Prepare { part, .. } => {
                let compared = part.conditions.iter().map(|(key, condition)| key.len() + condition.value_bytes());
                let steps = part.then.iter().chain(&part.otherwise);
                compared.chain(steps.map(|(_, step)| step.key().len() + step.value_bytes())).sum()
            }
            TransactionBody::Yes { result, .. } => result.read_bytes(),
            _ => 0,
        }
    }
}

/// What a partition found when it evaluated its part of a transaction.
///
/// Each result has the position of its operation in the whole branch.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct PartResult {
    /// Whether this partition's conditions hold.
    pub holds: bool,
    /// The results of the `then` branch. Empty if the conditions do not hold.
    pub then: Vec<(u32, OperationResult)>,
    /// The results of the `otherwise` branch.
    pub otherwise: Vec<(u32, OperationResult)>,
}

impl PartResult {
    pub(crate) fn branch(&self, succeeded: bool) -> &[(u32, OperationResult)] {
        if succeeded { &self.then } else { &self.otherwise }
    }

    /// The size of all values that were read, in both branches.
    pub(crate) fn read_bytes(&self) -> usize {
        self.then.iter().chain(&self.otherwise).map(|(_, result)| result.value_bytes()).sum()
    }

    /// Whether the branch changes anything in this partition.
    pub(crate) fn changes(&self, succeeded: bool) -> bool {
        self.branch(succeeded).iter().any(|(_, result)| result.has_changed())
    }
}
