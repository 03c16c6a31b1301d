//! Evaluates conditions and operations. P12 (conditions see appended entries): against the end of the log.

use super::key_state::{KeyState, holds};
use crate::answer::FailedStep;
use crate::partition_data::PartitionData;
use crate::primary::key_expiry;
use crate::state::{State, StateDamaged};
use crate::transaction_message::PartResult;
use bytes::Bytes;
use types::limits::{
    HASH_FIELDS_MAX, SMALL_TRANSACTION_STEPS_MAX, TRANSACTION_READ_BYTES_MAX, TRANSACTION_WRITE_BYTES_MAX,
};
use types::{
    Change, Condition, Edit, EditError, Excerpt, HashEdit, ListedRange, OnFailure, OperationResult, Record, RecordKey,
    Seq, TransactionOperation, TransactionOutcome, TransactionPart, hash,
};

/// Bounds the time for which a branch keeps its shard busy with reading values.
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
    let (mut seen, mut key_bytes) = (Seq(0), 0);
    for key in part.keys().into_keys() {
        key_bytes += key.len();
        seen = data.overlay.newest(&RecordKey::user(key.clone())).map_or(seen, |version| seen.max(version.seq));
    }
    let holds = all_hold(data, state, &part.conditions)?;
    let Some(then) = branch(data, state, if holds { &part.then } else { &[] })? else { return Ok(None) };
    let Some(otherwise) = branch(data, state, &part.otherwise)? else { return Ok(None) };
    let staged_bytes = key_bytes + then.written_bytes + otherwise.written_bytes;
    let ((then, then_changes), (otherwise, otherwise_changes)) = (then.in_order(), otherwise.in_order());
    let result = PartResult { holds, then, otherwise };
    let fits = result.read_bytes() <= TRANSACTION_READ_BYTES_MAX && staged_bytes <= TRANSACTION_WRITE_BYTES_MAX;
    Ok(fits.then_some(EvaluatedPart { result, then: then_changes, otherwise: otherwise_changes, seen }))
}

fn all_hold(data: &PartitionData, state: &dyn State, conditions: &[(Bytes, Condition)]) -> Result<bool, StateDamaged> {
    for (key, condition) in conditions {
        if !holds(condition, newest(data, state, key, matches!(condition, Condition::Value(_)))?.as_ref()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The key's record. Its value is empty unless it is asked for.
fn newest(
    data: &PartitionData,
    state: &dyn State,
    key: &Bytes,
    with_value: bool,
) -> Result<Option<Record>, StateDamaged> {
    let key = RecordKey::user(key.clone());
    Ok(match with_value {
        true => data.newest(&key, state)?.0,
        false => data.newest_version(&key, state)?.0.map(|seq| Record { seq, value: Bytes::new() }),
    })
}

/// Whether the operation neither looks at the present value nor keeps it.
fn is_blind(operation: &TransactionOperation) -> bool {
    match operation {
        TransactionOperation::Put { .. } | TransactionOperation::Delete { .. } => true,
        TransactionOperation::Edit { condition, edit, .. } => {
            matches!(edit, Edit::Set { .. } | Edit::Delete) && !matches!(condition, Condition::Value(_))
        }
        TransactionOperation::Get { .. } | TransactionOperation::Inspect { .. } => false,
    }
}

/// An operation and its place in the whole branch.
type Step = (u32, TransactionOperation);

/// Goes key by key, because the present values may not fit into memory together. `None` if it takes too much memory or time.
fn branch(data: &PartitionData, state: &dyn State, steps: &[Step]) -> Result<Option<Branch>, StateDamaged> {
    let mut by_key: Vec<&Step> = steps.iter().collect();
    by_key.sort_by_key(|(_, operation)| operation.key());
    let mut branch = Branch { results: Vec::with_capacity(steps.len()), ..Branch::default() };
    for steps in by_key.chunk_by(|a, b| a.1.key() == b.1.key()) {
        let (key, operations) = (steps[0].1.key(), || steps.iter().map(|(_, operation)| operation));
        let record = newest(data, state, key, !operations().all(is_blind))?;
        let needs_lifetime = operations()
            .any(|it| matches!(it, TransactionOperation::Edit { .. } | TransactionOperation::Inspect { .. }));
        let lifetime = match &record {
            Some(record) if needs_lifetime => key_expiry::lifetime(data, state, key, record.seq)?,
            _ => None,
        };
        if !branch.add_key(key, &KeyState { record, lifetime }, steps) {
            return Ok(None);
        }
    }
    Ok(Some(branch))
}

/// The results and changes of a branch so far, each with the place of its step, and what they have cost.
#[derive(Default)]
struct Branch {
    results: Vec<(u32, OperationResult)>,
    changes: Vec<(u32, Change)>,
    loaded_bytes: usize,
    decoded_fields: usize,
    read_bytes: usize,
    written_bytes: usize,
}

impl Branch {
    /// Carries out all steps of one key. Returns false as soon as the branch breaks a limit.
    fn add_key(&mut self, name: &Bytes, before: &KeyState, steps: &[&Step]) -> bool {
        self.loaded_bytes += before.length();
        let (mut key, mut first_change) = (before.clone(), None);
        // A series of edits to a hash, or a single operation.
        for series in steps.chunk_by(|a, b| hash_edit(a).and(hash_edit(b)).is_some()) {
            let (index, operation) = series[0];
            self.decoded_fields += fields_decoded(operation, &key);
            if !self.fits() {
                return false;
            }
            if series.len() == 1 {
                self.results.push((*index, carry_out(operation, &mut key, before)));
            } else {
                let edits: Vec<_> = series.iter().filter_map(|step| hash_edit(step)).collect();
                self.results.extend(series.iter().map(|(index, _)| *index).zip(key.edit_hash(&edits)));
            }
            for (index, result) in &self.results[self.results.len() - series.len()..] {
                self.read_bytes += result.value_bytes();
                first_change = first_change.or(result.has_changed().then_some(*index));
            }
        }
        if let Some(index) = first_change {
            if key.record.is_some() || before.record.is_some() {
                let value = key.record.map(|record| record.value);
                self.add_change(index, Change { key: RecordKey::user(name.clone()), value });
            }
            if let Some(lifetime) = key.lifetime {
                self.add_change(index, key_expiry::hidden_change(name, lifetime));
            }
        }
        self.fits()
    }

    fn add_change(&mut self, index: u32, change: Change) {
        self.written_bytes += change.key.name.len() + change.value.as_ref().map_or(0, Bytes::len);
        self.changes.push((index, change));
    }

    fn fits(&self) -> bool {
        self.loaded_bytes <= LOADED_BYTES_MAX
            && self.decoded_fields <= DECODED_FIELDS_MAX
            && self.read_bytes <= TRANSACTION_READ_BYTES_MAX
            && self.written_bytes <= TRANSACTION_WRITE_BYTES_MAX
    }

    /// The results and the changes, in the order of the steps.
    fn in_order(mut self) -> (Vec<(u32, OperationResult)>, Vec<Change>) {
        self.results.sort_by_key(|(index, _)| *index);
        self.changes.sort_by_key(|(index, _)| *index);
        (self.results, self.changes.into_iter().map(|(_, change)| change).collect())
    }
}

fn hash_edit((_, operation): &Step) -> Option<&HashEdit> {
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
