//! Computes what edits do to a hash.

use super::sums::{add_decimal, add_integer};
use bytes::Bytes;
use std::collections::BTreeMap;
use types::hash::{self, Fields, HEADER_BYTES};
use types::limits::{HASH_BYTES_MAX, HASH_FIELDS_MAX};
use types::{EditError, HashEdit, OperationResult};

/// New values by name; `None` deletes the field.
type Changes<'a> = BTreeMap<&'a [u8], Option<Bytes>>;

/// A decoded hash. An edit takes time only for the fields that it names.
pub(super) struct OpenHash<'a> {
    stored: Fields<'a>,
    changes: Changes<'a>,
    /// With the changes: the number of fields, and the encoded size.
    count: usize,
    bytes: usize,
}

impl<'a> OpenHash<'a> {
    pub(super) fn of(value: Option<&'a [u8]>) -> Result<OpenHash<'a>, EditError> {
        let stored = value.map_or(Ok(Fields::new()), hash::decode)?;
        Ok(OpenHash {
            count: stored.len(),
            bytes: value.map_or(HEADER_BYTES, <[u8]>::len),
            stored,
            changes: Changes::new(),
        })
    }

    fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.changes.get(name).map_or_else(|| self.stored.get(name).copied(), Option::as_deref)
    }

    /// The result has a sum, or how many fields were added or deleted. Its length is 0 if no field is left.
    pub(super) fn apply(&mut self, edit: &'a HashEdit) -> Result<OperationResult, EditError> {
        let with_sum = |name: &'a Bytes, sum: Bytes| (Changes::from([(&name[..], Some(sum.clone()))]), Some(sum));
        let (changes, sum): (Changes<'a>, _) = match edit {
            HashEdit::Set(new) => (new.iter().map(|(name, value)| (&name[..], Some(value.clone()))).collect(), None),
            HashEdit::SetIfAbsent(name, _) if self.get(name).is_some() => Default::default(),
            HashEdit::SetIfAbsent(name, value) => ([(&name[..], Some(value.clone()))].into(), None),
            HashEdit::Delete(names) => {
                (names.iter().filter(|name| self.get(name).is_some()).map(|name| (&name[..], None)).collect(), None)
            }
            HashEdit::Add(name, number) => with_sum(name, add_integer(self.get(name), *number)?),
            HashEdit::AddDecimal(name, number) => with_sum(name, add_decimal(self.get(name), *number)?),
        };
        if changes.is_empty() {
            return Ok(OperationResult::Skipped);
        }
        let (mut count, mut bytes) = (self.count, self.bytes);
        for (name, new) in &changes {
            let size = |value: Option<&[u8]>| value.map_or(0, |value| 2 * size_of::<u32>() + name.len() + value.len());
            let old = self.get(name);
            count = count + usize::from(new.is_some()) - usize::from(old.is_some());
            bytes = bytes + size(new.as_deref()) - size(old);
        }
        if count > HASH_FIELDS_MAX || bytes > HASH_BYTES_MAX {
            return Err(EditError::HashTooLarge);
        }
        let sum = sum.unwrap_or_else(|| count.abs_diff(self.count).to_string().into());
        self.changes.extend(changes);
        (self.count, self.bytes) = (count, bytes);
        Ok(OperationResult::Edited { length: if count == 0 { 0 } else { bytes as u64 }, sum: Some(sum) })
    }

    /// The value to store, or `None` if no field is left.
    pub(super) fn close(self) -> Result<Option<Bytes>, EditError> {
        let mut fields = self.stored;
        for (name, value) in &self.changes {
            match value {
                Some(value) => fields.insert(name, value),
                None => fields.remove(name),
            };
        }
        if fields.is_empty() { Ok(None) } else { hash::encode(&fields).map(Some) }
    }
}
