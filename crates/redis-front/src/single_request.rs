//! A step that needs no transaction, because a plain read, write or delete does the same.

use crate::reply::Reply;
use dispatcher::{Answer, Operation};
use types::{Edit, Excerpt, Lifetime, Mutation, MutationKind, NewLifetime, OperationResult, TransactionOperation};

/// `None` if the step needs a transaction.
pub(crate) fn operation_of(step: &TransactionOperation) -> Option<Operation> {
    let (key, condition, edit) = match step {
        // The whole value can stand in for an excerpt.
        TransactionOperation::Inspect { key, value: Excerpt::Whole | Excerpt::Fields(_) } => {
            return Some(Operation::Get(key.clone()));
        }
        TransactionOperation::Edit { key, condition, edit } => (key, condition, edit),
        _ => return None,
    };
    let kind = match edit {
        Edit::Delete => MutationKind::Delete,
        Edit::Set { value, lifetime: NewLifetime::Unlimited } => MutationKind::Put(value.clone()),
        Edit::Set { value, lifetime: NewLifetime::Begins(lifetime @ Lifetime::Milliseconds(_)) } => {
            MutationKind::PutExpiring { value: value.clone(), lifetime: *lifetime }
        }
        _ => return None,
    };
    Some(Operation::Mutate(Mutation { key: key.clone(), kind, condition: condition.clone(), fence: None }))
}

/// What the step would have returned in a transaction.
///
/// # Errors
/// The reply if the answer does not fit the step.
pub(crate) fn result_of(step: &TransactionOperation, answer: Answer) -> Result<OperationResult, Reply> {
    let edit = if let TransactionOperation::Edit { edit, .. } = step { Some(edit) } else { None };
    Ok(match (edit, answer) {
        (None, Answer::Found(record)) => {
            OperationResult::Inspected { length: record.value.len() as u64, value: Some(record.value), lifetime: None }
        }
        (Some(Edit::Set { value, .. }), Answer::Written { .. }) => {
            OperationResult::Edited { length: value.len() as u64, sum: None }
        }
        (Some(Edit::Delete), Answer::Written { .. }) => OperationResult::Deleted { existed: true },
        (Some(Edit::Delete), Answer::NotFound) => OperationResult::Deleted { existed: false },
        (_, Answer::NotFound) => OperationResult::NotFound,
        (_, Answer::ConditionFailed { .. }) => OperationResult::Skipped,
        (_, other) => return Err(unexpected(&other)),
    })
}

pub(crate) fn unexpected(answer: &Answer) -> Reply {
    // A script has moved a key whose lease has ended meanwhile. The next run won't find that key.
    if let Answer::LeaseEnded(lease) = answer {
        return Reply::error(format!("UNAVAILABLE nothing was done, try again: lease {lease} of a key has ended"));
    }
    // The answer itself may contain values.
    tracing::error!(kind = ?std::mem::discriminant(answer), "an answer does not fit its command");
    Reply::error("UNKNOWN a node gave an answer of another kind; this is a bug")
}
