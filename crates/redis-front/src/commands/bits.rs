//! Commands for single bits of a value. The first bit is the highest one of the first byte.

use crate::arguments::{Arguments, Refusal, SYNTAX};
use crate::plan::{Plan, edit, read, refused, string_of};
use crate::reply::Reply;
use bytes::Bytes;
use types::limits::VALUE_BYTES_MAX;
use types::{Edit, EditError, OperationResult, hash};

/// The string that the only step has read, or the reply for a hash.
fn value(mut results: Vec<OperationResult>) -> Result<Bytes, Reply> {
    results.pop().map_or(Ok(None), string_of).map(Option::unwrap_or_default)
}

/// A command that computes its reply from a string.
fn of_string(key: Bytes, reply: impl Fn(Bytes) -> Reply + Send + Sync + 'static) -> Plan {
    Plan::new(vec![read(key)], move |results| value(results).map_or_else(|error| error, &reply))
}

/// The byte that contains a bit, and the bit within it.
fn place(arguments: &mut Arguments) -> Result<(usize, u8), Refusal> {
    let offset = usize::try_from(arguments.integer()?).ok().filter(|offset| offset / 8 < VALUE_BYTES_MAX);
    let offset = offset.ok_or("ERR bit offset is not an integer or out of range")?;
    Ok((offset / 8, 0x80 >> (offset % 8)))
}

pub(super) fn get(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let key = arguments.key()?;
    let (byte, bit) = place(&mut arguments)?;
    Ok(of_string(key, move |value| Reply::Integer(value.get(byte).is_some_and(|byte| byte & bit != 0).into())))
}

/// Replies with the bit as it was.
pub(super) fn set(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let key = arguments.key()?;
    let (offset, bit) = place(&mut arguments)?;
    let new = match &arguments.word()?[..] {
        b"0" => 0,
        b"1" => bit,
        _ => return Err("ERR bit is not an integer or out of range".into()),
    };
    Ok(Plan::of_rewrite(vec![read(key.clone())], move |results| {
        let value = match value(results) {
            Ok(value) => value,
            Err(error) => return (Vec::new(), error),
        };
        let old = value.get(offset).copied();
        let byte = old.unwrap_or(0);
        let was_set = Reply::Integer((byte & bit != 0).into());
        if old.is_some() && byte & bit == new {
            return (Vec::new(), was_set);
        }
        let bytes = Bytes::from(vec![byte & !bit | new]);
        if hash::is_hash_after_overwrite(&value, offset, &bytes) {
            return (Vec::new(), refused(EditError::ReservedPrefix));
        }
        // The limit on values is less than 2^32.
        let overwrite = Edit::Overwrite { offset: offset as u32, bytes };
        (vec![edit(key.clone(), overwrite)], was_set)
    }))
}

/// `BITCOUNT key [first last [BYTE | BIT]]`
pub(super) fn count(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let key = arguments.key()?;
    let mut part = None;
    if !arguments.is_empty() {
        let (first, last) = (arguments.integer()?, arguments.integer()?);
        let unit = match arguments.option().as_deref() {
            None | Some("BYTE") => 8,
            Some("BIT") => 1,
            Some(_) => return Err(SYNTAX.into()),
        };
        part = Some((first, last, unit));
    }
    if !arguments.is_empty() {
        return Err(SYNTAX.into());
    }
    Ok(of_string(key, move |value| {
        let bits = match part {
            None => 0..value.len() * 8,
            Some((first, last, unit)) => {
                let range = super::strings::range(value.len() * 8 / unit, first, last);
                range.start * unit..range.end * unit
            }
        };
        Reply::Integer(ones(&value, bits) as i64)
    }))
}

/// How many bits in this range are set. The range lies within the value.
fn ones(value: &[u8], bits: std::ops::Range<usize>) -> u64 {
    if bits.is_empty() {
        return 0;
    }
    let whole = &value[bits.start / 8..bits.end.div_ceil(8)];
    let all: u64 = whole.iter().map(|byte| u64::from(byte.count_ones())).sum();
    let before = whole.first().map_or(0, |first| (u16::from(*first) >> (8 - bits.start % 8)).count_ones());
    let after = match bits.end % 8 {
        0 => 0,
        rest => whole.last().map_or(0, |last| (last << rest).count_ones()),
    };
    all - u64::from(before) - u64::from(after)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against bits at the edges that are counted although they lie outside.
    #[test]
    fn only_bits_in_the_range_count() {
        let value = [0b1010_0110, 0b1111_0000, 0b0000_0001];
        for start in 0..=24 {
            for end in start..=24 {
                let each = (start..end).filter(|bit| value[bit / 8] & (0x80 >> (bit % 8)) != 0).count();
                assert_eq!(ones(&value, start..end), each as u64, "{start}..{end}");
            }
        }
    }
}
