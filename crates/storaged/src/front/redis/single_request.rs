//! A step that needs no transaction, because a plain read, write or delete does the same.

use super::gateway::Gateway;
use super::reply::Reply;
use types::{Condition, Edit, Excerpt, Lifetime, NewLifetime, OperationResult, TransactionOperation};
use wire::v1;
use wire::v1::request::Operation;
use wire::v1::response::Result as Outcome;

pub(super) struct SingleRequest {
    pub(super) operation: Operation,
}

impl SingleRequest {
    /// Whether the step is a plain read.
    pub(super) fn is_read(step: &TransactionOperation) -> bool {
        // The whole value can stand in for an excerpt.
        matches!(step, TransactionOperation::Inspect { value: Excerpt::Whole | Excerpt::Fields(_), .. })
    }

    /// `None` if the step needs a transaction.
    pub(super) fn of(step: &TransactionOperation, gateway: &Gateway) -> Option<SingleRequest> {
        let to_wire = |condition: &Condition| (*condition != Condition::None).then(|| condition.clone().into());
        let operation = match step {
            read if SingleRequest::is_read(read) => Operation::Get(v1::Get { key: read.key().clone() }),
            TransactionOperation::Edit { key, condition, edit: Edit::Delete } => {
                let (key, condition, request) = (key.clone(), to_wire(condition), gateway.request_id());
                Operation::Delete(v1::Delete { key, condition, request, fence: None })
            }
            TransactionOperation::Edit { key, condition, edit: Edit::Set { value, lifetime } } => {
                let ttl_ms = match lifetime {
                    NewLifetime::Unlimited => 0,
                    NewLifetime::Begins(Lifetime::Milliseconds(ttl_ms)) => *ttl_ms,
                    _ => return None,
                };
                let (key, condition, request) = (key.clone(), to_wire(condition), gateway.request_id());
                Operation::Put(v1::Put { key, value: value.clone(), condition, request, fence: None, ttl_ms, lease: 0 })
            }
            _ => return None,
        };
        Some(SingleRequest { operation })
    }

    /// What the step would have returned in a transaction.
    ///
    /// # Errors
    /// The reply if the outcome does not fit the request.
    pub(super) fn result(&self, outcome: Outcome) -> Result<OperationResult, Reply> {
        Ok(match (&self.operation, outcome) {
            (_, Outcome::Found(found)) => {
                let length = found.value.len() as u64;
                OperationResult::Inspected { length, value: Some(found.value), lifetime: None }
            }
            (Operation::Put(put), Outcome::Written(_)) => {
                OperationResult::Edited { length: put.value.len() as u64, sum: None }
            }
            (Operation::Delete(_), Outcome::Written(_)) => OperationResult::Deleted { existed: true },
            (Operation::Delete(_), Outcome::NotFound(_)) => OperationResult::Deleted { existed: false },
            (_, Outcome::NotFound(_)) => OperationResult::NotFound,
            (_, Outcome::ConditionFailed(_)) => OperationResult::Skipped,
            (_, other) => return Err(unexpected(&other)),
        })
    }
}

pub(super) fn unexpected(outcome: &Outcome) -> Reply {
    tracing::error!(?outcome, "an answer does not fit its command");
    Reply::error("UNKNOWN a node gave an answer of another kind; this is a bug")
}
