//! Evaluates conditions and operations. P12 (conditions see appended entries): against the end of the log.

use super::key_state::{KeyState, holds};
use crate::answer::FailedStep;
use crate::partition_data::PartitionData;
use crate::primary::key_expiry;
use crate::state::{State, StateDamaged};
use crate::transaction_message::PartResult;
use bytes::Bytes;
use std::collections::BTreeMap;
use types::limits::{
    HASH_FIELDS_MAX, SMALL_TRANSACTION_STEPS_MAX, TRANSACTION_READ_BYTES_MAX, TRANSACTION_WRITE_BYTES_MAX,
};
use types::{
    Change, Condition, Edit, EditError, Excerpt, HashEdit, ListedRange, OnFailure, OperationResult, RecordKey, Seq,
    TransactionOperation, TransactionOutcome, TransactionPart, hash,
};

/// The present values of a part's keys are all in memory while it is evaluated.
const LOADED_BYTES_MAX: usize = 128 << 20;
/// Bounds the time for which a branch keeps its shard busy with hashes.
const DECODED_FIELDS_MAX: usize = SMALL_TRANSACTION_STEPS_MAX * HASH_FIELDS_MAX;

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
    /// P76 (ranges in transactions): adds the condition that these ranges are unchanged.
    pub(super) fn with_ranges(
        mut self,
        data: &PartitionData,
        part: &TransactionPart,
        ranges: &[ListedRange],
    ) -> EvaluatedPart {
        let change = data.first_change(ranges, data.log.last().seq);
        self.result.holds &= change.is_none();
        self.seen = match change {
            // P102 (drafts): the function only runs again, and its next list shows that change.
            Some(_) if part.rank.is_some() && part.otherwise.is_empty() => Seq(0),
            Some(change) => self.seen.max(change),
            // What a draft has shown must be committed before the answer.
            None => ranges.iter().map(|listed| listed.at).fold(self.seen, Seq::max),
        };
        self
    }

    /// What one branch writes here.
    pub(super) fn into_branch(self, succeeded: bool) -> Vec<Change> {
        if succeeded { self.then } else { self.otherwise }
    }

    /// What the home writes with its decision. P113 (idempotency keys): its records get the outcome.
    pub(super) fn into_decided(self, part: &TransactionPart, outcome: &TransactionOutcome) -> Vec<Change> {
        let mut changes = self.into_branch(outcome.succeeded);
        for (_, step) in part.branch(outcome.succeeded).iter().filter(|(_, step)| step.is_once()) {
            let key = RecordKey::user(step.key().clone());
            if let Some(value) = changes.iter_mut().find(|change| change.key == key).and_then(|it| it.value.as_mut()) {
                *value = [&value[..], &outcome.encode()].concat().into();
            }
        }
        changes
    }
}

/// Evaluates one partition's part of a transaction. `None` if it reads or writes more than it may.
pub(super) fn evaluate(
    data: &PartitionData,
    state: &dyn State,
    part: &TransactionPart,
) -> Result<Option<EvaluatedPart>, StateDamaged> {
    let mut seen = Seq(0);
    let mut before: BTreeMap<&Bytes, KeyState> = BTreeMap::new();
    let (mut loaded_bytes, mut key_bytes) = (0, 0);
    for key in part.keys().into_keys() {
        let (record, seq) = data.newest(&RecordKey::user(key.clone()), state)?;
        key_bytes += key.len();
        loaded_bytes += record.as_ref().map_or(0, |record| record.value.len());
        if loaded_bytes > LOADED_BYTES_MAX {
            return Ok(None);
        }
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
    let Some((then, then_changes)) = branch(&before, if holds { &part.then } else { &[] }) else { return Ok(None) };
    let Some((otherwise, otherwise_changes)) = branch(&before, &part.otherwise) else { return Ok(None) };
    let result = PartResult { holds, then, otherwise };
    let bytes = |change: &Change| change.key.name.len() + change.value.as_ref().map_or(0, Bytes::len);
    let staged_bytes = key_bytes + then_changes.iter().chain(&otherwise_changes).map(bytes).sum::<usize>();
    let fits = result.read_bytes() <= TRANSACTION_READ_BYTES_MAX && staged_bytes <= TRANSACTION_WRITE_BYTES_MAX;
    Ok(fits.then_some(EvaluatedPart { result, then: then_changes, otherwise: otherwise_changes, seen }))
}

/// The results of a branch's operations, and what they change.
type Branch = (Vec<(u32, OperationResult)>, Vec<Change>);

/// Returns `None` as soon as the branch takes too much memory or time.
fn branch(before: &BTreeMap<&Bytes, KeyState>, operations: &[(u32, TransactionOperation)]) -> Option<Branch> {
    if operations.is_empty() {
        return Some(Branch::default());
    }
    let mut keys = before.clone();
    let (mut results, mut written) = (Vec::with_capacity(operations.len()), Vec::new());
    let (mut readable, mut growth, mut decodable) = (TRANSACTION_READ_BYTES_MAX, LOADED_BYTES_MAX, DECODED_FIELDS_MAX);
    // A series of edits to one hash, or a single operation.
    for series in operations.chunk_by(|a, b| hash_edit(a).and(hash_edit(b)).is_some() && a.1.key() == b.1.key()) {
        let (index, operation) = &series[0];
        let key = keys.get_mut(operation.key())?;
        decodable = decodable.checked_sub(fields_decoded(operation, key))?;
        growth += key.length();
        if series.len() == 1 {
            results.push((*index, carry_out(operation, key, before.get(operation.key())?)));
        } else {
            let edits: Vec<_> = series.iter().filter_map(hash_edit).collect();
            results.extend(series.iter().map(|(index, _)| *index).zip(key.edit_hash(&edits)));
        }
        growth = growth.checked_sub(key.length())?;
        for (_, result) in &results[results.len() - series.len()..] {
            readable = readable.checked_sub(result.value_bytes())?;
            written.extend(result.has_changed().then_some(operation.key()));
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
    Some((results, changes))
}

fn hash_edit((_, operation): &(u32, TransactionOperation)) -> Option<&HashEdit> {
    match operation {
        TransactionOperation::Edit { condition: Condition::None, edit: Edit::Hash(edit), .. } => Some(edit),
        _ => None,
    }
}

/// How many fields of a hash the operation has to decode.
fn fields_decoded(operation: &TransactionOperation, key: &KeyState) -> usize {
    match operation {
        TransactionOperation::Edit { edit: Edit::Hash(_), .. }
        | TransactionOperation::Inspect { value: Excerpt::Fields(_), .. } => {
            key.value().and_then(|value| hash::field_count(value).ok()).unwrap_or(0)
        }
        _ => 0,
    }
}

/// `before` is the key as the transaction has found it.
fn carry_out(operation: &TransactionOperation, key: &mut KeyState, before: &KeyState) -> OperationResult {
    match operation {
        TransactionOperation::Get { .. } => {
            before.record.clone().map_or(OperationResult::NotFound, OperationResult::Found)
        }
        TransactionOperation::Put { value, .. } => {
            let replaced = key.delete();
            key.write(value.clone());
            OperationResult::Put { version: None, replaced }
        }
        TransactionOperation::Delete { .. } => OperationResult::Deleted { existed: key.delete() },
        TransactionOperation::Edit { condition, edit, .. } => key.edit(condition, edit),
        TransactionOperation::Inspect { value, .. } => key.inspect(value),
    }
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
        OperationResult::Refused(error) if on_failure == OnFailure::Cancel || *error == EditError::Repeated => {
            Some((index, *error))
        }
        _ => None,
    })?;
    let step = parts.flat_map(|part| part.branch(outcome.succeeded)).find(|(place, _)| *place == index);
    Some(FailedStep { index, key: step.map(|(_, step)| step.key().clone()).unwrap_or_default(), error })
}
