//! Evaluates conditions and operations. P12 (conditions see appended entries): against the end of the log.

use super::key_state::{KeyState, holds};
use crate::effect::FailedStep;
use crate::partition_data::PartitionData;
use crate::primary::key_expiry;
use crate::state::{State, StateDamaged};
use crate::transaction_message::PartResult;
use bytes::Bytes;
use std::collections::BTreeMap;
use types::limits::{TRANSACTION_READ_BYTES_MAX, TRANSACTION_WRITE_BYTES_MAX};
use types::{
    Change, OnFailure, OperationResult, RecordKey, Seq, TransactionOperation, TransactionOutcome, TransactionPart,
};

/// One partition's part of a transaction, evaluated.
#[derive(Clone, Hash, Debug)]
pub(super) struct EvaluatedPart {
    pub(super) result: PartResult,
    /// What each branch writes here.
    pub(super) then: Vec<Change>,
    pub(super) otherwise: Vec<Change>,
    /// The newest entry that influenced the result.
    pub(super) seen: Seq,
}

impl EvaluatedPart {
    /// Whether a branch reads or writes more than it may.
    pub(super) fn is_too_large(&self) -> bool {
        let written = |changes: &[Change]| -> usize {
            changes.iter().filter_map(|change| change.value.as_ref()).map(Bytes::len).sum()
        };
        self.result.read_bytes() > TRANSACTION_READ_BYTES_MAX
            || written(&self.then).max(written(&self.otherwise)) > TRANSACTION_WRITE_BYTES_MAX
    }

    /// What one branch writes here.
    pub(super) fn into_branch(self, succeeded: bool) -> Vec<Change> {
        if succeeded { self.then } else { self.otherwise }
    }
}

/// Evaluates one partition's part of a transaction.
pub(super) fn evaluate(
    data: &PartitionData,
    state: &dyn State,
    part: &TransactionPart,
) -> Result<EvaluatedPart, StateDamaged> {
    let mut seen = Seq(0);
    let mut before: BTreeMap<&Bytes, KeyState> = BTreeMap::new();
    for key in part.keys().into_keys() {
        let (record, seq) = data.newest(&RecordKey::user(key.clone()), state)?;
        seen = seen.max(seq);
        before.insert(key, KeyState { record, lifetime: None });
    }
    // Other operations need no lifetimes.
    for (_, operation) in part.then.iter().chain(&part.otherwise) {
        if let TransactionOperation::Edit { key, .. } | TransactionOperation::Inspect { key, .. } = operation
            && let Some(KeyState { record: Some(record), lifetime: lifetime @ None }) = before.get_mut(key)
        {
            *lifetime = key_expiry::lifetime(data, state, key, record.seq)?;
        }
    }
    let record = |key: &Bytes| before.get(key).and_then(|key| key.record.as_ref());
    let holds = part.conditions.iter().all(|(key, condition)| holds(condition, record(key)));
    let (then, then_changes) = if holds { branch(&before, &part.then) } else { Default::default() };
    let (otherwise, otherwise_changes) = branch(&before, &part.otherwise);
    let result = PartResult { holds, then, otherwise };
    Ok(EvaluatedPart { result, then: then_changes, otherwise: otherwise_changes, seen })
}

/// The results of a branch's operations, and what they change.
fn branch(
    before: &BTreeMap<&Bytes, KeyState>,
    operations: &[(u32, TransactionOperation)],
) -> (Vec<(u32, OperationResult)>, Vec<Change>) {
    if operations.is_empty() {
        return Default::default();
    }
    let mut keys = before.clone();
    let (mut results, mut written, mut read_bytes) = (Vec::with_capacity(operations.len()), Vec::new(), 0);
    for (index, operation) in operations {
        let Some(key) = keys.get_mut(operation.key()) else { continue };
        let result = match operation {
            TransactionOperation::Get { key } => {
                let record = before.get(key).and_then(|key| key.record.clone());
                record.map_or(OperationResult::NotFound, OperationResult::Found)
            }
            TransactionOperation::Put { value, .. } => {
                let replaced = key.delete();
                key.write(value.clone());
                OperationResult::Put { version: None, replaced }
            }
            TransactionOperation::Delete { .. } => OperationResult::Deleted { existed: key.delete() },
            TransactionOperation::Edit { condition, edit, .. } => key.edit(condition, edit),
            TransactionOperation::Inspect { value, .. } => key.inspect(value),
        };
        if result.has_changed() && !written.contains(&operation.key()) {
            written.push(operation.key());
        }
        read_bytes += result.value_bytes();
        results.push((*index, result));
        if read_bytes > TRANSACTION_READ_BYTES_MAX {
            // The transaction will be refused. Each further value could be a copy.
            break;
        }
    }
    let mut changes = Vec::with_capacity(written.len());
    for key in written {
        let Some(KeyState { record, lifetime }) = keys.remove(key) else { continue };
        let existed = before.get(key).is_some_and(|key| key.record.is_some());
        if record.is_some() || existed {
            changes.push(Change { key: RecordKey::user(key.clone()), value: record.map(|record| record.value) });
        }
        changes.extend(lifetime.map(|lifetime| key_expiry::hidden_change(key, lifetime)));
    }
    (results, changes)
}

/// Combines the results of all parts into those of the whole branch. The home's writes create `version`.
pub(super) fn combine<'a>(
    succeeded: bool,
    home: &PartResult,
    version: Option<Seq>,
    others: impl Iterator<Item = &'a PartResult>,
) -> TransactionOutcome {
    let mut results: Vec<(u32, OperationResult)> = home.branch(succeeded).to_vec();
    for (_, result) in &mut results {
        if let OperationResult::Put { version: written, .. } = result {
            *written = version;
        }
    }
    results.extend(others.flat_map(|part| part.branch(succeeded).iter().cloned()));
    results.sort_unstable_by_key(|(index, _)| *index);
    TransactionOutcome { succeeded, results: results.into_iter().map(|(_, result)| result).collect() }
}

/// P26 (the decision): the step that cancels the transaction, if there is one.
pub(super) fn cancelling_step<'a>(
    on_failure: OnFailure,
    outcome: &TransactionOutcome,
    parts: impl Iterator<Item = &'a TransactionPart>,
) -> Option<FailedStep> {
    let (index, error) = (0..).zip(&outcome.results).find_map(|(index, result)| match result {
        OperationResult::Refused(error) if on_failure == OnFailure::Cancel => Some((index, *error)),
        _ => None,
    })?;
    let step = parts.flat_map(|part| part.branch(outcome.succeeded)).find(|(place, _)| *place == index);
    Some(FailedStep { index, key: step.map(|(_, step)| step.key().clone()).unwrap_or_default(), error })
}
