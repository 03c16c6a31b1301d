//! A register with versions: what an answer says about the state before the operation, and the state after it.
//! leaves behind.

use super::{Action, Operation, Response};
use bytes::Bytes;
use types::{Condition, MutationKind};

/// The state of a key. The value is known by the index of the operation that wrote it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Register {
    /// One more than the index of the write; 0 if there is no value.
    writer: u32,
    /// Whether `floor` is the exact version of the value. The version of a write without an answer is not known at
    /// first.
    bound: bool,
    /// The highest known version. Every later one is greater.
    floor: u64,
}

impl Register {
    /// The state after the operation at `index`; `None` if the answer is impossible here. An operation with an unknown
    /// outcome must have an effect, because without one it need not happen at all.
    pub(super) fn after(self, operations: &[&Operation], index: usize) -> Option<Register> {
        let operation = operations[index];
        match (&operation.action, &operation.response) {
            (Action::Get, Response::Found(record)) => {
                (self.value(operations)? == &record.value).then_some(())?;
                self.bind(record.seq.0)
            }
            (Action::Get, Response::NotFound) => (self.writer == 0).then_some(self),
            // Transactions are searched by `multi_key`.
            (Action::Get | Action::Transact(_), _) => None,
            (Action::Mutate { kind: MutationKind::Delete, .. }, Response::NotFound) => {
                (self.writer == 0).then_some(self)
            }
            (Action::Mutate { .. }, Response::NotFound | Response::Found(_) | Response::Transacted(_)) => None,
            (Action::Mutate { condition, .. }, Response::ConditionFailed(version)) => {
                let register = match version {
                    None => (self.writer == 0).then_some(self)?,
                    Some(version) => self.value(operations).and_then(|_| self.bind(version.0))?,
                };
                register.when(condition, operations).is_none().then_some(register)
            }
            (Action::Mutate { kind, condition }, response) => {
                let before = self.when(condition, operations)?;
                let writer = match kind {
                    MutationKind::Put(_) | MutationKind::PutExpiring { .. } => index as u32 + 1,
                    MutationKind::Delete => (before.writer != 0).then_some(0)?,
                };
                match response {
                    Response::Written(outcome) => {
                        let fits = outcome.replaced == (before.writer != 0) && outcome.version.0 > before.floor;
                        fits.then_some(Register { writer, bound: true, floor: outcome.version.0 })
                    }
                    _ => Some(Register { writer, bound: writer == 0, floor: before.floor }),
                }
            }
        }
    }

    /// Whether the answer names a version that has already passed. Then it can never be explained.
    pub(super) fn is_past(&self, operation: &Operation) -> bool {
        match &operation.response {
            Response::Written(outcome) => outcome.version.0 <= self.floor,
            Response::Found(record) => record.seq.0 < self.floor,
            Response::ConditionFailed(Some(version)) => version.0 < self.floor,
            Response::ConditionFailed(None) | Response::NotFound | Response::Unknown | Response::Transacted(_) => false,
        }
    }

    /// The state if the condition holds, with the version that the condition reveals; otherwise `None`.
    fn when(self, condition: &Condition, operations: &[&Operation]) -> Option<Register> {
        match condition {
            Condition::None => Some(self),
            Condition::Absent => (self.writer == 0).then_some(self),
            Condition::Present => (self.writer != 0).then_some(self),
            Condition::Version(version) => self.value(operations).and_then(|_| self.bind(version.0)),
            Condition::Value(value) => (self.value(operations)? == value).then_some(self),
        }
    }

    pub(super) fn value<'a>(&self, operations: &[&'a Operation]) -> Option<&'a Bytes> {
        match &operations[self.writer.checked_sub(1)? as usize].action {
            Action::Mutate { kind: MutationKind::Put(value), .. } => Some(value),
            _ => None,
        }
    }

    /// The state after a write at `version`; `None` for operations that write nothing.
    pub(super) fn written(operations: &[&Operation], index: usize, version: u64) -> Option<Register> {
        match (&operations[index].action, &operations[index].response) {
            (Action::Mutate { kind, .. }, Response::Written(_) | Response::Unknown) => {
                let writer = if matches!(kind, MutationKind::Put(_)) { index as u32 + 1 } else { 0 };
                Some(Register { writer, bound: true, floor: version })
            }
            _ => None,
        }
    }

    /// The same state, with the value of the write at `index`.
    pub(super) fn written_by(self, index: usize) -> Register {
        Register { writer: index as u32 + 1, ..self }
    }

    pub(super) fn is_absent(&self) -> bool {
        self.writer == 0
    }

    pub(super) fn last_version(&self) -> u64 {
        self.floor
    }

    /// The versions that the current value may have.
    pub(super) fn versions(&self) -> std::ops::RangeInclusive<u64> {
        if self.bound { self.floor..=self.floor } else { self.floor.saturating_add(1)..=u64::MAX }
    }

    /// The state if the value has this version; `None` if that is impossible.
    pub(super) fn bind(self, version: u64) -> Option<Register> {
        if self.bound {
            (self.floor == version).then_some(self)
        } else {
            (version > self.floor).then_some(Register { bound: true, floor: version, ..self })
        }
    }

    pub(super) fn describe(&self, operations: &[&Operation]) -> String {
        match self.value(operations) {
            None => format!("no value, last version {}", self.floor),
            Some(value) if self.bound => format!("{} at version {}", value.escape_ascii(), self.floor),
            Some(value) => format!("{} at a version above {}", value.escape_ascii(), self.floor),
        }
    }
}
