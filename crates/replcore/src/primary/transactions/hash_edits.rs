//! Computes what an edit does to a hash.

use super::sums::{add_decimal, add_integer};
use bytes::Bytes;
use types::hash::{self, Fields};
use types::{EditError, HashEdit};

pub(super) struct EditedHash {
    /// `None` if no field is left.
    pub(super) value: Option<Bytes>,
    /// A sum, or how many fields were added or deleted.
    pub(super) number: Bytes,
}

/// Returns `None` if the edit has nothing to do.
pub(super) fn apply(value: Option<&[u8]>, edit: &HashEdit) -> Result<Option<EditedHash>, EditError> {
    let mut fields = value.map_or(Ok(Fields::new()), hash::decode)?;
    let count_before = fields.len();
    let mut sum = None;
    match edit {
        HashEdit::Set(new) if new.is_empty() => return Ok(None),
        HashEdit::Set(new) => fields.extend(new.iter().map(|(name, value)| (&name[..], &value[..]))),
        HashEdit::SetIfAbsent(name, value) => {
            if fields.insert(name, value).is_some() {
                return Ok(None);
            }
        }
        HashEdit::Delete(names) => {
            for name in names {
                fields.remove(&name[..]);
            }
            if fields.len() == count_before {
                return Ok(None);
            }
        }
        HashEdit::Add(name, number) => {
            let new = add_integer(fields.get(&name[..]).copied(), *number)?;
            fields.insert(name, &sum.insert(new)[..]);
        }
        HashEdit::AddDecimal(name, number) => {
            let new = add_decimal(fields.get(&name[..]).copied(), *number)?;
            fields.insert(name, &sum.insert(new)[..]);
        }
    }
    let value = if fields.is_empty() { None } else { Some(hash::encode(&fields)?) };
    let difference = fields.len().abs_diff(count_before);
    Ok(Some(EditedHash { value, number: sum.unwrap_or_else(|| difference.to_string().into()) }))
}
