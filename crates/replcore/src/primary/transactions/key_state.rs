//! A key in the middle of a transaction, and what edits do to it.

use super::hash_edits::OpenHash;
use super::sums::{add_decimal, add_integer};
use bytes::{Bytes, BytesMut};
use types::limits::VALUE_BYTES_MAX;
use types::{Condition, Edit, EditError, Excerpt, HashEdit, Lifetime, NewLifetime, OperationResult, Record, Seq, hash};

/// Whether a condition holds for a key with this record, in a transaction or in a write of one key.
pub(crate) fn holds(condition: &Condition, current: Option<&Record>) -> bool {
    match condition {
        Condition::Value(value) => current.is_some_and(|record| record.value == *value),
        _ => holds_at(condition, current.map(|record| record.seq)) == Some(true),
    }
}

/// Whether a condition holds for a key with this version. `None` if that depends on the value.
pub(crate) fn holds_at(condition: &Condition, version: Option<Seq>) -> Option<bool> {
    match condition {
        Condition::None => Some(true),
        Condition::Absent => Some(version.is_none()),
        Condition::Present => Some(version.is_some()),
        Condition::Version(seq) => Some(version == Some(*seq)),
        Condition::Value(_) => None,
    }
}

/// A key as it is between two operations. Gateways use it to predict what the primary will compute.
#[derive(Clone, Debug, Default)]
pub struct KeyState {
    /// The seq is 0 if an earlier operation of the transaction has written the value.
    pub record: Option<Record>,
    /// `None`: forever.
    pub lifetime: Option<Lifetime>,
}

impl KeyState {
    /// Replaces the value. The lifetime stays.
    pub(super) fn write(&mut self, value: Bytes) {
        self.record = Some(Record { seq: Seq(0), value });
    }

    pub(super) fn delete(&mut self) -> bool {
        self.lifetime = None;
        self.record.take().is_some()
    }

    /// Whether the condition holds for the key.
    pub fn satisfies(&self, condition: &Condition) -> bool {
        holds(condition, self.record.as_ref())
    }

    /// The result of an `Inspect` operation.
    pub fn inspect(&self, excerpt: &Excerpt) -> OperationResult {
        self.record.as_ref().map_or(OperationResult::NotFound, |record| OperationResult::Inspected {
            length: record.value.len() as u64,
            value: excerpt.of(&record.value),
            lifetime: self.lifetime,
        })
    }

    /// Carries out an edit if its condition holds.
    pub fn edit(&mut self, condition: &Condition, edit: &Edit) -> OperationResult {
        if !holds(condition, self.record.as_ref()) {
            return OperationResult::Skipped;
        }
        match edit {
            Edit::Set { value, lifetime } => {
                self.lifetime = match lifetime {
                    NewLifetime::Unlimited => None,
                    NewLifetime::Kept => self.lifetime,
                    NewLifetime::Begins(lifetime) => Some(*lifetime),
                };
                self.write(value.clone());
                self.edited(None)
            }
            Edit::Once { .. } if self.record.is_some() => OperationResult::Refused(EditError::Repeated),
            Edit::Once { value, lifetime } => {
                self.lifetime = Some(*lifetime);
                self.write(value.clone());
                OperationResult::Put { version: None, replaced: false }
            }
            Edit::Delete => OperationResult::Deleted { existed: self.delete() },
            Edit::Hash(edit) => self.edit_hash(&[edit]).remove(0),
            Edit::Add(_) | Edit::AddDecimal(_) | Edit::Append(_) | Edit::Overwrite { .. } | Edit::UnlessHash(_)
                if self.value().is_some_and(hash::is_hash) =>
            {
                OperationResult::Refused(EditError::WrongType)
            }
            Edit::UnlessHash(edit) => self.edit(&Condition::None, edit),
            Edit::Add(number) => self.write_sum(add_integer(self.value(), *number)),
            Edit::AddDecimal(number) => self.write_sum(add_decimal(self.value(), *number)),
            Edit::Append(bytes) => self.overwrite(self.length(), bytes),
            Edit::Overwrite { offset, bytes } => self.overwrite(*offset as usize, bytes),
            Edit::Expire { lifetime, only } if self.record.is_some() && only.allows(self.lifetime, *lifetime) => {
                self.lifetime = Some(*lifetime);
                self.edited(None)
            }
            Edit::Persist if self.lifetime.take().is_some() => self.edited(None),
            Edit::Expire { .. } | Edit::Persist => OperationResult::Skipped,
        }
    }

    pub(super) fn value(&self) -> Option<&[u8]> {
        self.record.as_ref().map(|record| &record.value[..])
    }

    /// Of the value; 0 without one.
    pub fn length(&self) -> usize {
        self.record.as_ref().map_or(0, |record| record.value.len())
    }

    fn edited(&self, sum: Option<Bytes>) -> OperationResult {
        OperationResult::Edited { length: self.length() as u64, sum }
    }

    /// Carries out edits one after the other, but decodes and encodes the hash only once. Returns a result for each.
    pub(super) fn edit_hash(&mut self, edits: &[&HashEdit]) -> Vec<OperationResult> {
        self.try_edit_hash(edits).unwrap_or_else(|error| vec![OperationResult::Refused(error); edits.len()])
    }

    fn try_edit_hash(&mut self, edits: &[&HashEdit]) -> Result<Vec<OperationResult>, EditError> {
        let mut hash = OpenHash::of(self.value())?;
        let results: Vec<_> =
            edits.iter().map(|edit| hash.apply(edit).unwrap_or_else(OperationResult::Refused)).collect();
        if results.iter().any(OperationResult::has_changed) {
            self.record = hash.close()?.map(|value| Record { seq: Seq(0), value });
        }
        // The key was deleted with its last field.
        if results.iter().any(|result| matches!(result, OperationResult::Edited { length: 0, .. })) {
            self.lifetime = None;
        }
        Ok(results)
    }

    fn write_sum(&mut self, sum: Result<Bytes, EditError>) -> OperationResult {
        match sum {
            Ok(sum) => {
                self.write(sum.clone());
                self.edited(Some(sum))
            }
            Err(error) => OperationResult::Refused(error),
        }
    }

    fn overwrite(&mut self, offset: usize, bytes: &Bytes) -> OperationResult {
        let end = offset + bytes.len();
        if end > VALUE_BYTES_MAX {
            return OperationResult::Refused(EditError::TooLong);
        }
        if hash::is_hash_after_overwrite(self.value().unwrap_or_default(), offset, bytes) {
            return OperationResult::Refused(EditError::ReservedPrefix);
        }
        // Copies the value only once, however often the transaction edits it.
        let mut value = BytesMut::from(self.record.take().map(|record| record.value).unwrap_or_default());
        if value.len() < end {
            value.resize(end, 0);
        }
        value[offset..end].copy_from_slice(bytes);
        self.write(value.freeze());
        self.edited(None)
    }
}
