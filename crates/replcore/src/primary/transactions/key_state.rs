//! A key in the middle of a transaction, and what edits do to it.

use super::hash_edits::{self, EditedHash};
use super::sums::{add_decimal, add_integer};
use bytes::{Bytes, BytesMut};
use types::limits::VALUE_BYTES_MAX;
use types::{
    Condition, Edit, EditError, Excerpt, HashEdit, Lifetime, NewLifetime, OnlyIf, OperationResult, Record, Seq, hash,
};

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
            Edit::Delete => OperationResult::Deleted { existed: self.delete() },
            Edit::Hash(edit) => self.edit_hash(edit),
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
            Edit::Expire { lifetime, only } if self.record.is_some() && applies(*only, self.lifetime, *lifetime) => {
                self.lifetime = Some(*lifetime);
                self.edited(None)
            }
            Edit::Persist if self.lifetime.take().is_some() => self.edited(None),
            Edit::Expire { .. } | Edit::Persist => OperationResult::Skipped,
        }
    }

    fn value(&self) -> Option<&[u8]> {
        self.record.as_ref().map(|record| &record.value[..])
    }

    fn length(&self) -> usize {
        self.record.as_ref().map_or(0, |record| record.value.len())
    }

    fn edited(&self, sum: Option<Bytes>) -> OperationResult {
        OperationResult::Edited { length: self.length() as u64, sum }
    }

    fn edit_hash(&mut self, edit: &HashEdit) -> OperationResult {
        match hash_edits::apply(self.value(), edit) {
            Ok(Some(EditedHash { value, number })) => {
                match value {
                    Some(value) => self.write(value),
                    None => *self = KeyState::default(),
                }
                self.edited(Some(number))
            }
            Ok(None) => OperationResult::Skipped,
            Err(error) => OperationResult::Refused(error),
        }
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

/// Whether the new lifetime replaces the current one.
fn applies(only: OnlyIf, current: Option<Lifetime>, new: Lifetime) -> bool {
    // Nobody knows yet when a lease ends, so a key with one counts as living forever here.
    let end = |lifetime: Option<Lifetime>| match lifetime {
        Some(Lifetime::Until(time_ms)) => time_ms,
        _ => u64::MAX,
    };
    match only {
        OnlyIf::Always => true,
        OnlyIf::Unlimited => current.is_none(),
        OnlyIf::Limited => current.is_some(),
        OnlyIf::Longer => end(Some(new)) > end(current),
        OnlyIf::Shorter => end(Some(new)) < end(current),
    }
}
