//! What a command does to keys: steps of a transaction, and how their results become a reply.
//!
//! So a command does the same alone and in a transaction.

use crate::arguments::RESERVED_PREFIX;
use crate::reply::Reply;
use bytes::Bytes;
use types::{Condition, Edit, EditError, Excerpt, OperationResult, TransactionOperation, hash};

pub(crate) struct Plan {
    /// If one of these does not hold, the command does nothing and replies 0.
    pub(crate) conditions: Vec<(Bytes, Condition)>,
    /// They name every key that the command reads or writes.
    pub(crate) steps: Vec<TransactionOperation>,
    /// Whether the steps may be carried out one after the other if there are too many for a transaction.
    pub(crate) is_divisible: bool,
    pub(crate) reply: MakeReply,
    /// For a command that writes what follows from what its steps have read.
    pub(crate) rewrite: Option<Rewrite>,
}

/// Gets a result for each step.
pub(crate) type MakeReply = Box<dyn Fn(Vec<OperationResult>) -> Reply + Send + Sync>;

/// Gets a result for each step. Returns what to write, and the reply. Nothing is written if a key has changed meanwhile; then the
/// command begins again.
pub(crate) type Rewrite = Box<dyn Fn(Vec<OperationResult>) -> (Vec<TransactionOperation>, Reply) + Send + Sync>;

impl Plan {
    pub(crate) fn new(
        steps: Vec<TransactionOperation>,
        reply: impl Fn(Vec<OperationResult>) -> Reply + Send + Sync + 'static,
    ) -> Plan {
        Plan { conditions: Vec::new(), steps, is_divisible: false, reply: Box::new(reply), rewrite: None }
    }

    pub(crate) fn of_rewrite(
        reads: Vec<TransactionOperation>,
        rewrite: impl Fn(Vec<OperationResult>) -> (Vec<TransactionOperation>, Reply) + Send + Sync + 'static,
    ) -> Plan {
        Plan { rewrite: Some(Box::new(rewrite)), ..Plan::new(reads, |_| Reply::Null) }
    }

    /// For a command that concerns no keys.
    pub(crate) fn of_reply(reply: Reply) -> Plan {
        Plan::new(Vec::new(), move |_| reply.clone())
    }

    /// For a command with a single step.
    pub(crate) fn of_one(
        step: TransactionOperation,
        reply: impl Fn(OperationResult) -> Reply + Send + Sync + 'static,
    ) -> Plan {
        Plan::new(vec![step], move |results| results.into_iter().next().map_or_else(no_result, &reply))
    }

    /// For a command with many keys that promises nothing about all of them together.
    pub(crate) fn divisible(self) -> Plan {
        Plan { is_divisible: true, ..self }
    }

    /// Whether a transaction has to know the command's keys before it can choose the steps.
    pub(crate) fn reads_first(&self) -> bool {
        self.rewrite.is_some() || !self.conditions.is_empty()
    }
}

fn no_result() -> Reply {
    Reply::error("ERR a node gave no result; this is a bug")
}

pub(crate) fn edit(key: Bytes, edit: Edit) -> TransactionOperation {
    TransactionOperation::Edit { key, condition: Condition::None, edit }
}

/// Reads the value.
pub(crate) fn read(key: Bytes) -> TransactionOperation {
    TransactionOperation::Inspect { key, value: Excerpt::Whole }
}

/// Reads everything but the value.
pub(crate) fn inspect(key: Bytes) -> TransactionOperation {
    TransactionOperation::Inspect { key, value: Excerpt::Nothing }
}

/// As [`inspect`], and reads enough of the value to tell its type.
pub(crate) fn read_header(key: Bytes) -> TransactionOperation {
    TransactionOperation::Inspect { key, value: Excerpt::Header }
}

/// Redis's name for the type of the value that a step has read.
pub(crate) fn type_of(result: &OperationResult) -> &'static str {
    match result {
        OperationResult::Inspected { value: Some(value), .. } if hash::is_hash(value) => "hash",
        OperationResult::Inspected { .. } => "string",
        _ => "none",
    }
}

/// The string that a step has read.
///
/// # Errors
/// The reply if the value is a hash.
pub(crate) fn string_of(result: OperationResult) -> Result<Option<Bytes>, Reply> {
    match result {
        OperationResult::Inspected { value: Some(value), .. } if hash::is_hash(&value) => {
            Err(refused(EditError::WrongType))
        }
        OperationResult::Inspected { value, .. } => Ok(value),
        _ => Ok(None),
    }
}

/// [`string_of`] as a reply.
pub(crate) fn value_of(result: OperationResult) -> Reply {
    string_of(result).map_or_else(|error| error, Reply::value)
}

/// The sum or the count that an edit has returned; 0 if it had nothing to do.
pub(crate) fn integer_of(result: OperationResult) -> Reply {
    match result {
        OperationResult::Edited { sum: Some(sum), .. } => {
            let sum = std::str::from_utf8(&sum).ok().and_then(|sum| sum.parse().ok());
            sum.map_or_else(|| Reply::error("ERR a node gave a sum that is no number; this is a bug"), Reply::Integer)
        }
        OperationResult::Refused(error) => refused(error),
        _ => Reply::Integer(0),
    }
}

/// The sum that an edit has returned, as text.
pub(crate) fn decimal_of(result: OperationResult) -> Reply {
    match result {
        OperationResult::Edited { sum, .. } => Reply::value(sum),
        OperationResult::Refused(error) => refused(error),
        _ => Reply::Null,
    }
}

/// 1 if the step has changed its key, otherwise 0.
pub(crate) fn has_changed(result: OperationResult) -> Reply {
    match result {
        OperationResult::Refused(error) => refused(error),
        result => Reply::Integer(result.has_changed().into()),
    }
}

/// How long the string is.
pub(crate) fn length_of(result: OperationResult) -> Reply {
    match result {
        OperationResult::Refused(error) => refused(error),
        OperationResult::Inspected { value: Some(value), .. } if hash::is_hash(&value) => refused(EditError::WrongType),
        OperationResult::Edited { length, .. } | OperationResult::Inspected { length, .. } => {
            Reply::Integer(i64::try_from(length).unwrap_or(i64::MAX))
        }
        _ => Reply::Integer(0),
    }
}

/// Why an edit did nothing, in Redis's words.
pub(crate) fn refused(error: EditError) -> Reply {
    Reply::error(match error {
        EditError::NotAnInteger => "ERR value is not an integer or out of range",
        EditError::NotADecimal => "ERR value is not a valid float",
        EditError::Overflow => "ERR increment or decrement would overflow",
        EditError::TooLong => "ERR string exceeds maximum allowed size (1 MiB)",
        EditError::WrongType => "WRONGTYPE Operation against a key holding the wrong kind of value",
        EditError::HashTooLarge => "ERR hash exceeds maximum allowed size (10000 fields, 512 KiB)",
        EditError::MalformedHash => "ERR the key holds a malformed hash; delete or replace it",
        EditError::ReservedPrefix => RESERVED_PREFIX,
        EditError::Repeated => "ERR the request was carried out before",
    })
}
