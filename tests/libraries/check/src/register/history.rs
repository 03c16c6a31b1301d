//! The operations of a history: what a client asked, and what it was told.

use bytes::Bytes;
use types::{Condition, MutationKind, Record, Seq, Transaction, TransactionOutcome, WriteOutcome};

/// What a client requested.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    Get,
    Mutate { kind: MutationKind, condition: Condition },
    Transact(Transaction),
}

impl Action {
    pub fn changes(&self) -> bool {
        match self {
            Action::Get => false,
            Action::Mutate { .. } => true,
            Action::Transact(transaction) => !transaction.is_read_only(),
        }
    }
}

/// What the client was answered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Response {
    /// Nothing. The write may take effect at any later time, or never.
    Unknown,
    /// The write took effect.
    Written(WriteOutcome),
    Found(Record),
    /// The key has no value. If this answers a delete, it had no effect.
    NotFound,
    /// The condition was false. This is the key's version.
    ConditionFailed(Option<Seq>),
    Transacted(TransactionOutcome),
}

/// One operation. All times are of the same clock, in any unit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    pub client: u64,
    /// For a transaction, the first key.
    pub key: Bytes,
    pub called_at: u64,
    /// Without meaning if the response is [`Response::Unknown`].
    pub answered_at: u64,
    pub action: Action,
    pub response: Response,
}
