//! What edits should do. Only the encoding of hashes is shared with the primary's code.

use bytes::Bytes;
use types::{Edit, EditError, HashEdit, OperationResult, hash};

/// The new value and the result, or `None` for an edit that the checker doesn't know.
pub(super) fn expected(value: Option<&Bytes>, edit: &Edit) -> Option<(Option<Bytes>, OperationResult)> {
    let refused = |error| Some((value.cloned(), OperationResult::Refused(error)));
    let (new, sum): (Bytes, Option<String>) = match edit {
        Edit::Delete => return Some((None, OperationResult::Deleted { existed: value.is_some() })),
        Edit::Append(_) | Edit::Add(_) if value.is_some_and(|value| hash::is_hash(value)) => {
            return refused(EditError::WrongType);
        }
        Edit::Append(bytes) => ([&value.cloned().unwrap_or_default()[..], &bytes[..]].concat().into(), None),
        Edit::Add(number) => {
            let old = value.map_or(Ok(0), |value| String::from_utf8_lossy(value).parse::<i64>());
            let Ok(old) = old else { return refused(EditError::NotAnInteger) };
            let sum = old.checked_add(*number)?.to_string();
            (sum.clone().into(), Some(sum))
        }
        Edit::Hash(HashEdit::Set(new)) => {
            let Ok(mut fields) = value.map_or(Ok(hash::Fields::new()), |value| hash::decode(value)) else {
                return refused(EditError::WrongType);
            };
            let mut added = 0;
            for (name, value) in new {
                added += usize::from(fields.insert(name, value).is_none());
            }
            (hash::encode(&fields).ok()?, Some(added.to_string()))
        }
        _ => return None,
    };
    let result = OperationResult::Edited { length: new.len() as u64, sum: sum.map(Bytes::from) };
    Some((Some(new), result))
}
