//! Adds to numbers that are stored as text. A missing value counts as 0.

use bytes::Bytes;
use types::{Decimal, EditError};

pub(super) fn add_integer(value: Option<&[u8]>, number: i64) -> Result<Bytes, EditError> {
    let current = value.map_or(Some(0), integer).ok_or(EditError::NotAnInteger)?;
    current.checked_add(number).map(|sum| sum.to_string().into()).ok_or(EditError::Overflow)
}

pub(super) fn add_decimal(value: Option<&[u8]>, number: Decimal) -> Result<Bytes, EditError> {
    let current = Decimal::parse(value.unwrap_or(b"0")).ok_or(EditError::NotADecimal)?;
    current.checked_add(number).map(|sum| sum.to_string().into()).ok_or(EditError::Overflow)
}

/// Reads an integer only if it is written in the usual way: adding 0 never changes a value.
fn integer(value: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(value).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == value).then_some(number)
}
