//! A node's answer, checked against the request that it belongs to.

use crate::error::Error;
use crate::keys::outcome::{CollectedKey, Found, Transacted, Written};
use types::{FencingToken, NodeId, OperationResult, RangePart, Seq, Term, Transaction};
use wire::requests::ClientOperation;
use wire::retries::AttemptOutcome;
use wire::v1::response::Result as Wire;
use wire::{Malformed, v1};

/// An answer that ends the attempts at a request.
#[derive(Debug)]
pub(crate) enum Answer {
    Written(Written),
    Found(Found),
    RangeParts(Vec<RangePart>),
    NotFound,
    ConditionFailed(Option<Seq>),
    Transacted {
        outcome: Transacted,
        /// P71 (settled retries).
        is_logged: bool,
    },
    Collected(Vec<CollectedKey>),
    /// The request's fencing token is outdated; this is the newest one.
    Fenced(FencingToken),
    /// The request's lease has ended; this is the node's message.
    LeaseEnded(String),
}

impl Answer {
    /// Converts what `node` has answered to `operation`.
    pub(super) fn from_wire(
        result: Option<Wire>,
        operation: &ClientOperation,
        node: NodeId,
    ) -> Result<Answer, Malformed> {
        use ClientOperation::{Collect, Get, Mutate, ReadRange, Transact};
        let answer = match (result, operation) {
            (Some(Wire::Found(found)), Get(_)) => Answer::Found(found_from_wire(found)),
            (Some(Wire::NotFound(_)), Get(_) | Mutate(..)) => Answer::NotFound,
            (Some(Wire::Written(written)), Mutate(..)) => Answer::Written(Written {
                version: Seq(written.version),
                replaced: written.replaced,
                durable_on: written.durable_on,
                term: Term(written.term),
                node,
            }),
            (Some(Wire::ConditionFailed(failed)), Mutate(..)) => {
                Answer::ConditionFailed(failed.present.then_some(Seq(failed.version)))
            }
            (Some(Wire::Fenced(fenced)), Mutate(..) | Transact(..)) => Answer::Fenced(FencingToken(fenced.newest)),
            (Some(Wire::Transacted(transacted)), Transact(asked, ..)) => transacted_from_wire(transacted, asked, node)?,
            (Some(Wire::Collected(collected)), Collect(_)) => {
                Answer::Collected(collected.keys.into_iter().map(collected_key_from_wire).collect::<Result<_, _>>()?)
            }
            (Some(Wire::RangeParts(range)), ReadRange(_)) => {
                Answer::RangeParts(range.parts.into_iter().map(Into::into).collect())
            }
            (other, _) => return Err(Malformed(format!("it does not fit the request: {other:?}"))),
        };
        Ok(answer)
    }

    pub(super) fn attempt_outcome(&self) -> AttemptOutcome<'_> {
        match self {
            Answer::Written(_) => AttemptOutcome::Written,
            Answer::Transacted { outcome: Transacted { succeeded, results, .. }, is_logged } => {
                AttemptOutcome::Transacted { succeeded: *succeeded, results, is_logged: *is_logged }
            }
            Answer::Fenced(_) | Answer::LeaseEnded(_) => AttemptOutcome::GrantEnded,
            _ => AttemptOutcome::Unchanged,
        }
    }

    /// Why a write with this answer has changed nothing.
    pub(super) fn why_unchanged(&self) -> &'static str {
        match self {
            Answer::NotFound => "the key did not exist",
            Answer::ConditionFailed(_) => "the condition was false",
            _ => "there was nothing to change",
        }
    }

    /// The error for an answer that does not fit the request. It says nothing about the request's outcome.
    pub(crate) fn mismatch(&self) -> Error {
        Error::Unknown { message: format!("a node gave an answer that does not fit the request: {self:?}") }
    }
}

fn found_from_wire(found: v1::Found) -> Found {
    Found { value: found.value, version: Seq(found.version) }
}

fn collected_key_from_wire(key: v1::CollectedKey) -> Result<CollectedKey, Malformed> {
    match key.found {
        Some(v1::collected_key::Found::Value(found)) => Ok(CollectedKey::Found(found_from_wire(found))),
        Some(v1::collected_key::Found::Absent(absence)) => Ok(CollectedKey::Absent(absence.since)),
        None => Err(Malformed("a key without a value or an absence".to_owned())),
    }
}

fn transacted_from_wire(transacted: v1::Transacted, asked: &Transaction, node: NodeId) -> Result<Answer, Malformed> {
    let v1::Transacted { succeeded, results, durable_on, term, logged } = transacted;
    let results = results.into_iter().map(OperationResult::try_from).collect::<Result<Vec<_>, _>>()?;
    // Callers rely on a result for each step.
    let steps = if succeeded { asked.then.len() } else { asked.otherwise.len() };
    if results.len() != steps {
        return Err(Malformed(format!("{} results of {steps} steps", results.len())));
    }
    let outcome = Transacted { succeeded, results, durable_on, term: Term(term), node };
    Ok(Answer::Transacted { outcome, is_logged: logged })
}
