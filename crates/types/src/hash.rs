//! Hashes as Redis knows them: values that consist of named fields.
//!
//! A hash is an ordinary value that begins with [`MAGIC`], so logs, snapshots and backups need not know about hashes. Every
//! other value is a *string*.
//!
//! ```text
//! MAGIC | number of fields | length, name, length, value | length, name, length, value | …
//! ```
//!
//! All numbers are 32 bits, little-endian. Fields are sorted by name. A client can put any bytes behind the magic, so
//! [`decode`] checks everything.

use crate::edit::EditError;
use crate::limits::{HASH_BYTES_MAX, HASH_FIELDS_MAX};
use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeMap;

/// The beginning of every hash. It is not valid UTF-8, so no text begins with it.
pub const MAGIC: &[u8] = b"\xffringleader-hash\x01";
/// The size of the magic and the number of fields.
pub const HEADER_BYTES: usize = MAGIC.len() + size_of::<u32>();

/// The values of a hash, by name.
pub type Fields<'a> = BTreeMap<&'a [u8], &'a [u8]>;

/// Whether the value is a hash. It may be malformed.
#[inline]
pub fn is_hash(value: &[u8]) -> bool {
    value.starts_with(MAGIC)
}

/// Whether a string would look like a hash after `bytes` are written at `offset`.
pub fn is_hash_after_overwrite(value: &[u8], offset: usize, bytes: &[u8]) -> bool {
    let byte = |at: usize| at.checked_sub(offset).and_then(|at| bytes.get(at)).or(value.get(at));
    MAGIC.iter().enumerate().all(|(at, magic)| byte(at) == Some(magic))
}

/// The number of fields. Reads only the header.
///
/// # Errors
/// [`EditError::WrongType`] for a string, [`EditError::MalformedHash`] for an invalid header.
pub fn field_count(value: &[u8]) -> Result<usize, EditError> {
    let mut rest = value.strip_prefix(MAGIC).ok_or(EditError::WrongType)?;
    take_number(&mut rest).filter(|count| *count <= HASH_FIELDS_MAX).ok_or(EditError::MalformedHash)
}

/// Reads all fields without copying them.
///
/// # Errors
/// [`EditError::WrongType`] for a string, [`EditError::MalformedHash`] for anything else that [`encode`] can't return.
pub fn decode(value: &[u8]) -> Result<Fields<'_>, EditError> {
    let count = field_count(value)?;
    let mut rest = &value[HEADER_BYTES..];
    let fields: Option<Vec<_>> = (0..count).map(|_| Some((take_bytes(&mut rest)?, take_bytes(&mut rest)?))).collect();
    let fields = fields.ok_or(EditError::MalformedHash)?;
    if !rest.is_empty() || value.len() > HASH_BYTES_MAX || !fields.is_sorted_by(|a, b| a.0 < b.0) {
        return Err(EditError::MalformedHash);
    }
    Ok(fields.into_iter().collect())
}

/// The value that stores these fields.
///
/// # Errors
/// [`EditError::HashTooLarge`] if they exceed a limit.
pub fn encode(fields: &Fields<'_>) -> Result<Bytes, EditError> {
    let parts = || fields.iter().flat_map(|(name, value)| [*name, *value]);
    let bytes = HEADER_BYTES + parts().map(|part| size_of::<u32>() + part.len()).sum::<usize>();
    if fields.len() > HASH_FIELDS_MAX || bytes > HASH_BYTES_MAX {
        return Err(EditError::HashTooLarge);
    }
    let mut out = Vec::with_capacity(bytes);
    out.put_slice(MAGIC);
    out.put_u32_le(fields.len() as u32);
    for part in parts() {
        out.put_u32_le(part.len() as u32);
        out.put_slice(part);
    }
    Ok(out.into())
}

fn take_number(input: &mut &[u8]) -> Option<usize> {
    input.try_get_u32_le().ok().map(|number| number as usize)
}

fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_number(input)?;
    let (bytes, rest) = input.split_at_checked(length)?;
    *input = rest;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    /// Guards against a change of the format, which is on disks and in backups.
    #[test]
    fn the_format_is_stable() {
        let value = encode(&Fields::from([(&b"a"[..], &b"xy"[..])])).unwrap();
        assert_eq!(&value[..], b"\xffringleader-hash\x01\x01\0\0\0\x01\0\0\0a\x02\0\0\0xy");
    }

    #[test]
    fn limits_are_exact() {
        let of_size = |bytes| encode(&Fields::from([(&b""[..], &vec![0; bytes - HEADER_BYTES - 8][..])]));
        assert!(decode(&of_size(HASH_BYTES_MAX).unwrap()).is_ok());
        assert_eq!(of_size(HASH_BYTES_MAX + 1), Err(EditError::HashTooLarge));
        let names: Vec<_> = (0..=HASH_FIELDS_MAX).map(usize::to_le_bytes).collect();
        let of_count = |count| encode(&names.iter().take(count).map(|name| (&name[..], &b""[..])).collect());
        assert!(decode(&of_count(HASH_FIELDS_MAX).unwrap()).is_ok());
        assert_eq!(of_count(HASH_FIELDS_MAX + 1), Err(EditError::HashTooLarge));
    }

    proptest! {
        /// Guards against a panic on garbage, and against two encodings of the same hash.
        #[test]
        fn only_encoded_hashes_decode(owned in btree_map(vec(0u8..3, 0..3), vec(0u8..3, 0..3), 0..6), byte in 0u8..4) {
            let fields: Fields<'_> = owned.iter().map(|(name, value)| (&name[..], &value[..])).collect();
            let value = encode(&fields).unwrap();
            prop_assert_eq!(decode(&value), Ok(fields));
            for at in MAGIC.len()..value.len() {
                prop_assert_eq!(decode(&value[..at]), Err(EditError::MalformedHash));
                let mut changed = value.to_vec();
                changed[at] = byte;
                if let Ok(fields) = decode(&changed) {
                    prop_assert_eq!(&encode(&fields).unwrap()[..], &changed[..]);
                }
            }
        }
    }
}
