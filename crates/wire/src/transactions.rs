//! Converts transactions and their results to messages and back.

use crate::convert::{Malformed, malformed, required};
use crate::edits::{edit_from_wire, edit_to_wire, excerpt_from_wire, inspect_to_wire};
use crate::requests::{check_key, check_value, condition_from_wire, fence_from_wire, fence_to_wire};
use crate::v1;
use bytes::Bytes;
use types::{
    Condition, Edit, EditError, OperationResult, Rank, Record, Seq, Stamp, Transaction, TransactionOperation,
    TransactionPart,
};
use v1::step_result::Result as WireResult;
use v1::transaction_step::Step as WireStep;

impl From<Transaction> for v1::Transact {
    /// The request ID is left out; [`crate::requests`] adds it.
    fn from(transaction: Transaction) -> Self {
        let steps = |operations: Vec<TransactionOperation>| operations.into_iter().map(Into::into).collect();
        v1::Transact {
            conditions: conditions_to_wire(transaction.conditions),
            then: steps(transaction.then),
            otherwise: steps(transaction.otherwise),
            request: None,
            log_outcome: false,
            rank: None,
            fence: transaction.fence.as_ref().map(fence_to_wire),
        }
    }
}

impl TryFrom<v1::Transact> for Transaction {
    type Error = Malformed;

    fn try_from(transact: v1::Transact) -> Result<Self, Malformed> {
        let steps = |steps: Vec<v1::TransactionStep>| {
            steps.into_iter().map(TransactionOperation::try_from).collect::<Result<Vec<_>, Malformed>>()
        };
        let transaction = Transaction {
            conditions: conditions_from_wire(transact.conditions)?,
            then: steps(transact.then)?,
            otherwise: steps(transact.otherwise)?,
            fence: transact.fence.map(fence_from_wire).transpose()?,
        };
        transaction.check().map_err(|error| Malformed(error.to_string()))?;
        Ok(transaction)
    }
}

impl From<Rank> for v1::Rank {
    fn from(Rank { began, number, claim_ticks }: Rank) -> Self {
        v1::Rank { began: began.0, number, claim_ticks }
    }
}

impl From<v1::Rank> for Rank {
    fn from(v1::Rank { began, number, claim_ticks }: v1::Rank) -> Self {
        Rank { began: Stamp(began), number, claim_ticks }
    }
}

impl From<TransactionOperation> for v1::TransactionStep {
    fn from(operation: TransactionOperation) -> Self {
        let step = match operation {
            TransactionOperation::Put { key, value } => WireStep::Put(v1::PutStep { key, value }),
            TransactionOperation::Delete { key } => WireStep::Delete(key),
            TransactionOperation::Get { key } => WireStep::Get(key),
            TransactionOperation::Edit { key, condition, edit } => WireStep::Edit(v1::EditStep {
                key,
                condition: (condition != Condition::None).then(|| condition.into()),
                unless_hash: matches!(edit, Edit::UnlessHash(_)),
                edit: Some(edit_to_wire(edit)),
            }),
            TransactionOperation::Inspect { key, value } => WireStep::Inspect(inspect_to_wire(key, value)),
        };
        v1::TransactionStep { step: Some(step) }
    }
}

impl TryFrom<v1::TransactionStep> for TransactionOperation {
    type Error = Malformed;

    fn try_from(step: v1::TransactionStep) -> Result<Self, Malformed> {
        Ok(match required(step.step, "an operation")? {
            WireStep::Put(put) => TransactionOperation::Put { key: put.key, value: put.value },
            WireStep::Delete(key) => TransactionOperation::Delete { key },
            WireStep::Get(key) => TransactionOperation::Get { key },
            WireStep::Edit(v1::EditStep { key, condition, edit, unless_hash }) => TransactionOperation::Edit {
                key,
                condition: condition_from_wire(condition)?,
                edit: match edit_from_wire(edit)? {
                    edit if unless_hash => Edit::UnlessHash(Box::new(edit)),
                    edit => edit,
                },
            },
            WireStep::Inspect(v1::InspectStep { key, value, excerpt }) => {
                TransactionOperation::Inspect { key, value: excerpt_from_wire(value, excerpt) }
            }
        })
    }
}

impl From<OperationResult> for v1::StepResult {
    fn from(result: OperationResult) -> Self {
        let result = match result {
            OperationResult::Put { version, replaced } => {
                WireResult::Put(v1::PutResult { version: version.map(|version| version.0), replaced })
            }
            OperationResult::Deleted { existed } => WireResult::Deleted(existed),
            OperationResult::Found(record) => {
                WireResult::Found(v1::Found { value: record.value, version: record.seq.0 })
            }
            OperationResult::NotFound => WireResult::NotFound(true),
            OperationResult::Edited { length, sum } => WireResult::Edited(v1::EditedResult { length, sum }),
            OperationResult::Skipped => WireResult::Skipped(true),
            OperationResult::Refused(error) => WireResult::Refused(error.number().into()),
            OperationResult::Inspected { length, value, lifetime } => {
                WireResult::Inspected(v1::InspectedResult { length, value, lifetime: lifetime.map(Into::into) })
            }
        };
        v1::StepResult { result: Some(result) }
    }
}

impl TryFrom<v1::StepResult> for OperationResult {
    type Error = Malformed;

    fn try_from(result: v1::StepResult) -> Result<Self, Malformed> {
        Ok(match required(result.result, "the result of an operation")? {
            WireResult::Put(put) => OperationResult::Put { version: put.version.map(Seq), replaced: put.replaced },
            WireResult::Deleted(existed) => OperationResult::Deleted { existed },
            WireResult::Found(found) => OperationResult::Found(Record { seq: Seq(found.version), value: found.value }),
            WireResult::NotFound(_) => OperationResult::NotFound,
            WireResult::Edited(v1::EditedResult { length, sum }) => OperationResult::Edited { length, sum },
            WireResult::Skipped(_) => OperationResult::Skipped,
            WireResult::Refused(number) => {
                let error = u8::try_from(number).ok().and_then(EditError::from_number);
                OperationResult::Refused(error.ok_or_else(|| malformed("an edit was refused for an unknown reason"))?)
            }
            WireResult::Inspected(v1::InspectedResult { length, value, lifetime }) => {
                OperationResult::Inspected { length, value, lifetime: lifetime.map(TryInto::try_into).transpose()? }
            }
        })
    }
}

fn conditions_to_wire(conditions: Vec<(Bytes, Condition)>) -> Vec<v1::KeyCondition> {
    let one = |(key, condition): (Bytes, Condition)| v1::KeyCondition { key, condition: Some(condition.into()) };
    conditions.into_iter().map(one).collect()
}

fn conditions_from_wire(conditions: Vec<v1::KeyCondition>) -> Result<Vec<(Bytes, Condition)>, Malformed> {
    conditions.into_iter().map(|one| Ok((one.key, condition_from_wire(one.condition)?))).collect()
}

/// The size of a step in a message.
pub fn step_bytes(step: &v1::TransactionStep) -> usize {
    prost::Message::encoded_len(step)
}

/// A part's conditions and the operations of both branches.
pub fn part_to_wire(part: TransactionPart) -> (Vec<v1::KeyCondition>, Vec<v1::PlacedStep>, Vec<v1::PlacedStep>) {
    let steps = |steps: Vec<(u32, TransactionOperation)>| {
        steps.into_iter().map(|(place, step)| v1::PlacedStep { place, step: Some(step.into()) }).collect()
    };
    (conditions_to_wire(part.conditions), steps(part.then), steps(part.otherwise))
}

/// # Errors
/// [`Malformed`] if an operation is missing or a limit is exceeded.
pub fn part_from_wire(
    conditions: Vec<v1::KeyCondition>,
    then: Vec<v1::PlacedStep>,
    otherwise: Vec<v1::PlacedStep>,
    fence: Option<v1::Fence>,
    rank: Option<v1::Rank>,
) -> Result<TransactionPart, Malformed> {
    let steps = |steps: Vec<v1::PlacedStep>| {
        let one = |placed: v1::PlacedStep| Ok((placed.place, required(placed.step, "an operation")?.try_into()?));
        steps.into_iter().map(one).collect::<Result<Vec<_>, Malformed>>()
    };
    let part = TransactionPart {
        conditions: conditions_from_wire(conditions)?,
        then: steps(then)?,
        otherwise: steps(otherwise)?,
        fence: fence.map(fence_from_wire).transpose()?,
        rank: rank.map(Into::into),
    };
    part.keys().into_keys().try_for_each(|key| check_key(key))?;
    for (_, operation) in part.then.iter().chain(&part.otherwise) {
        if let TransactionOperation::Put { value, .. } = operation {
            check_value(value)?;
        }
    }
    Ok(part)
}

pub fn results_to_wire(results: Vec<(u32, OperationResult)>) -> Vec<v1::PlacedResult> {
    results.into_iter().map(|(place, result)| v1::PlacedResult { place, result: Some(result.into()) }).collect()
}

/// # Errors
/// [`Malformed`] if a result is missing.
pub fn results_from_wire(results: Vec<v1::PlacedResult>) -> Result<Vec<(u32, OperationResult)>, Malformed> {
    let one = |placed: v1::PlacedResult| {
        Ok((placed.place, required(placed.result, "the result of an operation")?.try_into()?))
    };
    results.into_iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::limits::KEY_BYTES_MAX;
    use types::{Excerpt, Fence, FencingToken, Lifetime};

    /// Guards against parts of a transaction or of its result that are lost or changed in a message.
    #[test]
    fn a_transaction_survives_conversion_to_messages_and_back() {
        let key = |name: &'static str| Bytes::from_static(name.as_bytes());
        let transaction = Transaction {
            conditions: vec![
                (key("a"), Condition::Absent),
                (key("b"), Condition::Version(Seq(7))),
                (key("c"), Condition::Value(Bytes::new())),
                (key("d"), Condition::Present),
            ],
            then: vec![
                TransactionOperation::Put { key: key("a"), value: Bytes::new() },
                TransactionOperation::Delete { key: key("b") },
                TransactionOperation::Edit { key: key("c"), condition: Condition::Present, edit: Edit::Add(-3) },
                TransactionOperation::Inspect { key: key("c"), value: Excerpt::Whole },
                TransactionOperation::Inspect { key: key("c"), value: Excerpt::Nothing },
                TransactionOperation::Inspect { key: key("c"), value: Excerpt::Header },
                TransactionOperation::Inspect { key: key("c"), value: Excerpt::Fields(vec![key("f")]) },
                TransactionOperation::Edit {
                    key: key("c"),
                    condition: Condition::None,
                    edit: Edit::UnlessHash(Box::new(Edit::Delete)),
                },
            ],
            otherwise: vec![TransactionOperation::Get { key: key("a") }],
            fence: Some(Fence::new(key("lock"), FencingToken(7))),
        };
        let wire = v1::Transact::from(transaction.clone());
        assert_eq!(Transaction::try_from(wire.clone()), Ok(transaction.clone()));
        let (_, part) = transaction.split(types::PartitionCount::new(1).expect("a power of two")).remove(0);
        let (conditions, then, otherwise) = part_to_wire(part.clone());
        let fence = part.fence.as_ref().map(fence_to_wire);
        assert_eq!(part_from_wire(conditions, then, otherwise, fence, None), Ok(part));
        // Replicas could not store it, and would end again and again.
        let long = TransactionOperation::Delete { key: vec![0; KEY_BYTES_MAX + 1].into() };
        let long = v1::PlacedStep { place: 0, step: Some(long.into()) };
        assert!(
            part_from_wire(Vec::new(), vec![long], Vec::new(), None, None).is_err(),
            "other nodes are not trusted either"
        );
        let empty = v1::Transact { conditions: Vec::new(), then: Vec::new(), otherwise: Vec::new(), ..wire };
        assert!(Transaction::try_from(empty).is_err(), "limits are checked when a transaction arrives");
        for result in [
            OperationResult::Put { version: None, replaced: true },
            OperationResult::Put { version: Some(Seq(3)), replaced: false },
            OperationResult::Deleted { existed: false },
            OperationResult::Found(Record { seq: Seq(9), value: key("v") }),
            OperationResult::NotFound,
            OperationResult::Edited { length: 2, sum: Some(key("-3")) },
            OperationResult::Skipped,
            OperationResult::Refused(EditError::NotADecimal),
            OperationResult::Inspected { length: 1, value: None, lifetime: Some(Lifetime::Milliseconds(5)) },
        ] {
            let placed = results_to_wire(vec![(4, result.clone())]);
            assert_eq!(results_from_wire(placed), Ok(vec![(4, result)]));
        }
    }
}
