//! The model of several registers that transactions change together.

use super::edits;
use crate::register::{Action, Operation, Response};
use bytes::Bytes;
use types::{Condition, Edit, MutationKind, OperationResult, TransactionOperation};

/// The state of one key.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct Cell {
    value: Option<Bytes>,
    /// Whether `floor` is the exact version of the value, or the key has no value.
    bound: bool,
    /// The highest known version.
    floor: u64,
}

/// The state of each key, in the order of the keys.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Registers {
    cells: Vec<(Bytes, Cell)>,
}

impl Registers {
    /// The state after the operation at `index`; `None` if the answer is impossible here. An operation with an unknown
    /// outcome must have an effect, because without one it need not happen at all.
    pub(super) fn after(&self, operations: &[&Operation], index: usize) -> Option<Registers> {
        let operation = operations[index];
        let mut after = self.clone();
        match &operation.action {
            Action::Transact(transaction) => {
                let outcome = match &operation.response {
                    Response::Transacted(outcome) => Some(outcome),
                    _ => None,
                };
                let holds = after.bind_conditions(&transaction.conditions);
                let succeeded = match outcome {
                    None => holds,
                    Some(outcome) if outcome.succeeded => holds.then_some(true)?,
                    Some(_) => {
                        after = self.clone();
                        self.may_fail(&transaction.conditions).then_some(false)?
                    }
                };
                if !succeeded && outcome.is_none() {
                    after = self.clone();
                }
                let branch = if succeeded { &transaction.then } else { &transaction.otherwise };
                let mut written = after.clone();
                for (at, step) in branch.iter().enumerate() {
                    let result = match outcome {
                        None => None,
                        Some(outcome) => Some(outcome.results.get(at)?),
                    };
                    after.step(step, result, &mut written)?;
                }
                // Reads reveal versions in `after`. Writes are collected in `written`.
                for (key, cell) in &after.cells {
                    if !branch.iter().any(|step| step.writes() && step.key() == key) {
                        *written.cell(key) = cell.clone();
                    }
                }
                (outcome.is_some() || written != *self).then_some(written)
            }
            Action::Get => {
                let cell = after.cell(&operation.key);
                match &operation.response {
                    Response::Found(record) => cell.found(&record.value, record.seq.0)?,
                    Response::NotFound => cell.value.is_none().then_some(())?,
                    _ => return None,
                }
                Some(after)
            }
            Action::Mutate { kind, condition } => {
                let cell = after.cell(&operation.key);
                match &operation.response {
                    Response::NotFound if *kind == MutationKind::Delete => cell.value.is_none().then_some(())?,
                    Response::ConditionFailed(version) => {
                        match version {
                            None => cell.value.is_none().then_some(())?,
                            Some(version) => cell.value.is_some().then(|| cell.bind(version.0))??,
                        }
                        (!cell.clone().when(condition)).then_some(())?;
                    }
                    response => {
                        cell.when(condition).then_some(())?;
                        let had = cell.value.is_some();
                        cell.value = match kind.value() {
                            Some(value) => Some(value.clone()),
                            None => had.then_some(None)?,
                        };
                        match response {
                            Response::Written(outcome) => {
                                (outcome.replaced == had && outcome.version.0 > cell.floor).then_some(())?;
                                (cell.bound, cell.floor) = (true, outcome.version.0);
                            }
                            Response::Unknown => cell.bound = cell.value.is_none(),
                            _ => return None,
                        }
                    }
                }
                Some(after)
            }
        }
    }

    /// Whether the answer names a version that has already passed. Then it can never be explained.
    pub(super) fn is_past(&self, operation: &Operation) -> bool {
        let floor = |key: &Bytes| self.cells.iter().find(|(known, _)| known == key).map_or(0, |(_, cell)| cell.floor);
        match (&operation.action, &operation.response) {
            (_, Response::Written(outcome)) => outcome.version.0 <= floor(&operation.key),
            (_, Response::Found(record)) => record.seq.0 < floor(&operation.key),
            (_, Response::ConditionFailed(Some(version))) => version.0 < floor(&operation.key),
            (Action::Transact(transaction), Response::Transacted(outcome)) => {
                let branch = if outcome.succeeded { &transaction.then } else { &transaction.otherwise };
                branch.iter().zip(&outcome.results).any(|(step, result)| match result {
                    OperationResult::Found(record) => record.seq.0 < floor(step.key()),
                    OperationResult::Put { version: Some(version), .. } => version.0 <= floor(step.key()),
                    _ => false,
                })
            }
            _ => false,
        }
    }

    pub(super) fn describe(&self) -> String {
        let one = |(key, cell): &(Bytes, Cell)| {
            let key = key.escape_ascii();
            match &cell.value {
                None => format!("{key} no value, last version {}", cell.floor),
                Some(value) if cell.bound => format!("{key} {} at version {}", value.escape_ascii(), cell.floor),
                Some(value) => format!("{key} {} at a version above {}", value.escape_ascii(), cell.floor),
            }
        };
        self.cells.iter().map(one).collect::<Vec<_>>().join("; ")
    }

    fn cell(&mut self, key: &Bytes) -> &mut Cell {
        let at = self.cells.binary_search_by(|(known, _)| known.cmp(key)).unwrap_or_else(|at| {
            self.cells.insert(at, (key.clone(), Cell { bound: true, ..Cell::default() }));
            at
        });
        &mut self.cells[at].1
    }

    /// The state if all conditions hold, with the versions that they reveal.
    fn bind_conditions(&mut self, conditions: &[(Bytes, Condition)]) -> bool {
        conditions.iter().all(|(key, condition)| self.cell(key).when(condition))
    }

    /// Whether a condition may be false.
    fn may_fail(&self, conditions: &[(Bytes, Condition)]) -> bool {
        let mut registers = self.clone();
        conditions.iter().any(|(key, condition)| {
            let cell = registers.cell(key);
            matches!(condition, Condition::Version(_)) && !cell.bound || !cell.clone().when(condition)
        })
    }

    /// Executes one operation of a branch: reads `self` and writes `written`.
    fn step(
        &mut self,
        step: &TransactionOperation,
        result: Option<&OperationResult>,
        written: &mut Registers,
    ) -> Option<()> {
        let before = self.cell(step.key());
        match (step, result) {
            (TransactionOperation::Get { .. }, None) => Some(()),
            (TransactionOperation::Get { .. }, Some(OperationResult::Found(record))) => {
                before.found(&record.value, record.seq.0)
            }
            (TransactionOperation::Get { .. }, Some(OperationResult::NotFound)) => before.value.is_none().then_some(()),
            (TransactionOperation::Put { key, value }, result) => {
                let (had, floor) = (before.value.is_some(), before.floor);
                let version = match result {
                    None => None,
                    Some(OperationResult::Put { version, replaced }) if *replaced == had => *version,
                    Some(_) => return None,
                };
                version.is_none_or(|version| version.0 > floor).then_some(())?;
                *written.cell(key) = Cell {
                    value: Some(value.clone()),
                    bound: version.is_some(),
                    floor: version.map_or(floor, |version| version.0),
                };
                Some(())
            }
            (TransactionOperation::Delete { key }, result) => {
                let (had, floor) = (before.value.is_some(), before.floor);
                match result {
                    None => {}
                    Some(OperationResult::Deleted { existed }) if *existed == had => {}
                    Some(_) => return None,
                }
                *written.cell(key) = Cell { value: None, bound: true, floor };
                Some(())
            }
            (TransactionOperation::Get { .. }, Some(_)) => None,
            (TransactionOperation::Edit { key, condition, edit }, result) => {
                let floor = before.floor;
                written.cell(key).edit(condition, edit, result, floor)
            }
            (TransactionOperation::Inspect { .. }, None) => Some(()),
            (TransactionOperation::Inspect { key, .. }, Some(result)) => match (&written.cell(key).value, result) {
                (None, OperationResult::NotFound) => Some(()),
                (Some(current), OperationResult::Inspected { length, value, .. }) => {
                    let fits = *length == current.len() as u64 && value.as_ref().is_none_or(|value| value == current);
                    fits.then_some(())
                }
                _ => None,
            },
        }
    }
}

impl Cell {
    fn found(&mut self, value: &Bytes, version: u64) -> Option<()> {
        (self.value.as_ref()? == value).then_some(())?;
        self.bind(version)
    }

    /// Edits the value. Edits with conditions are not known here.
    fn edit(&mut self, condition: &Condition, edit: &Edit, result: Option<&OperationResult>, floor: u64) -> Option<()> {
        (*condition == Condition::None).then_some(())?;
        let (value, expected) = edits::expected(self.value.as_ref(), edit)?;
        result.is_none_or(|result| *result == expected).then_some(())?;
        if expected.has_changed() {
            *self = Cell { bound: value.is_none(), value, floor: self.floor.max(floor) };
        }
        Some(())
    }

    /// The state if the value has this version.
    fn bind(&mut self, version: u64) -> Option<()> {
        let fits = if self.bound { self.floor == version } else { version > self.floor };
        fits.then(|| (self.bound, self.floor) = (true, version))
    }

    fn when(&mut self, condition: &Condition) -> bool {
        match condition {
            Condition::None => true,
            Condition::Absent => self.value.is_none(),
            Condition::Present => self.value.is_some(),
            Condition::Version(version) => self.value.is_some() && self.bind(version.0).is_some(),
            Condition::Value(value) => self.value.as_ref() == Some(value),
        }
    }
}
