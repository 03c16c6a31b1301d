//! Commands that read and write values.

use super::lifetimes::{self, MILLISECONDS, SECONDS, Unit};
use crate::arguments::{Arguments, Refusal, SYNTAX};
use crate::plan::{Plan, decimal_of, edit, has_changed, integer_of, length_of, read, read_header, string_of, value_of};
use crate::reply::Reply;
use bytes::Bytes;
use types::{Condition, Edit, NewLifetime, OperationResult, TransactionOperation};

/// Sets a value that lives forever.
fn set_forever(key: Bytes, value: Bytes) -> TransactionOperation {
    edit(key, Edit::Set { value, lifetime: NewLifetime::Unlimited })
}

pub(super) fn get(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(Plan::of_one(read(arguments.key()?), value_of))
}

/// `SET key value [NX | XX | IFEQ value] [GET] [EX n | PX n | EXAT t | PXAT t | KEEPTTL]`
pub(super) fn set(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (key, value) = (arguments.key()?, arguments.value()?);
    let (mut condition, mut lifetime, mut returns_old) = (Condition::None, None, false);
    while let Some(option) = arguments.option() {
        let more = match option.as_str() {
            "GET" => {
                returns_old = true;
                continue;
            }
            "NX" => Condition::Absent,
            "XX" => Condition::Present,
            "IFEQ" => Condition::Value(arguments.value()?),
            option => {
                let new = match Unit::of_option(option) {
                    Some(unit) => lifetimes::lifetime_of_value(&mut arguments, unit)?.map(NewLifetime::Begins),
                    None if option == "KEEPTTL" => Some(NewLifetime::Kept),
                    None => return Err(SYNTAX.into()),
                };
                if lifetime.replace(new).is_some() {
                    return Err(SYNTAX.into());
                }
                continue;
            }
        };
        if std::mem::replace(&mut condition, more) != Condition::None {
            return Err(SYNTAX.into());
        }
    }
    let set = match lifetime {
        None => Edit::Set { value, lifetime: NewLifetime::Unlimited },
        Some(Some(lifetime)) => Edit::Set { value, lifetime },
        // It has expired already.
        Some(None) => Edit::Delete,
    };
    if returns_old {
        return Ok(get_and_edit(key, condition, set));
    }
    let step = TransactionOperation::Edit { key, condition, edit: set };
    Ok(Plan::of_one(step, |result| match result {
        OperationResult::Skipped => Reply::Null,
        _ => Reply::OK,
    }))
}

/// Changes a string, and replies with its old value.
fn get_and_edit(key: Bytes, condition: Condition, change: Edit) -> Plan {
    let edit = Edit::UnlessHash(Box::new(change));
    let steps = vec![read(key.clone()), TransactionOperation::Edit { key, condition, edit }];
    Plan::new(steps, |results| results.into_iter().next().map_or(Reply::Null, value_of))
}

pub(super) fn set_if_absent(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (key, value) = (arguments.key()?, arguments.value()?);
    let edit = Edit::Set { value, lifetime: NewLifetime::Unlimited };
    Ok(Plan::of_one(TransactionOperation::Edit { key, condition: Condition::Absent, edit }, has_changed))
}

fn set_expiring(mut arguments: Arguments, unit: Unit) -> Result<Plan, Refusal> {
    let key = arguments.key()?;
    let lifetime = lifetimes::lifetime_of_value(&mut arguments, unit)?;
    let lifetime = lifetime.ok_or_else(|| arguments.invalid_lifetime())?;
    let set = Edit::Set { value: arguments.value()?, lifetime: NewLifetime::Begins(lifetime) };
    Ok(Plan::of_one(edit(key, set), |_| Reply::OK))
}

pub(super) fn set_for_seconds(arguments: Arguments) -> Result<Plan, Refusal> {
    set_expiring(arguments, SECONDS)
}

pub(super) fn set_for_milliseconds(arguments: Arguments) -> Result<Plan, Refusal> {
    set_expiring(arguments, MILLISECONDS)
}

pub(super) fn get_and_set(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (key, value) = (arguments.key()?, arguments.value()?);
    Ok(get_and_edit(key, Condition::None, Edit::Set { value, lifetime: NewLifetime::Unlimited }))
}

pub(super) fn get_and_delete(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let key = arguments.key()?;
    Ok(get_and_edit(key, Condition::None, Edit::Delete))
}

/// `GETEX key [EX n | PX n | EXAT t | PXAT t | PERSIST]`
pub(super) fn get_and_expire(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let key = arguments.key()?;
    let Some(option) = arguments.option() else { return Ok(Plan::of_one(read(key), value_of)) };
    let change = match Unit::of_option(&option) {
        Some(unit) => match lifetimes::lifetime_of_value(&mut arguments, unit)? {
            Some(lifetime) => Edit::Expire { lifetime, only: types::OnlyIf::Always },
            None => Edit::Delete,
        },
        None if option == "PERSIST" => Edit::Persist,
        None => return Err(SYNTAX.into()),
    };
    if !arguments.is_empty() {
        return Err(SYNTAX.into());
    }
    Ok(get_and_edit(key, Condition::None, change))
}

pub(super) fn length(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(Plan::of_one(read_header(arguments.key()?), length_of))
}

pub(super) fn get_range(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (key, first, last) = (arguments.key()?, arguments.integer()?, arguments.integer()?);
    Ok(Plan::of_one(read(key), move |result| match string_of(result).map(Option::unwrap_or_default) {
        Ok(value) => Reply::Bytes(value.slice(range(value.len(), first, last))),
        Err(error) => error,
    }))
}

/// Negative positions count from the end; -1 is the last byte.
pub(super) fn range(length: usize, first: i64, last: i64) -> std::ops::Range<usize> {
    let place = |position: i64| match usize::try_from(position) {
        Ok(position) => Some(position),
        Err(_) => length.checked_sub(usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX)),
    };
    let start = place(first).unwrap_or(0).min(length);
    let end = place(last).map_or(0, |last| last.saturating_add(1)).min(length);
    start..end.max(start)
}

pub(super) fn set_range(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (key, offset) = (arguments.key()?, arguments.integer()?);
    let bytes = arguments.value()?;
    if offset < 0 {
        return Err("ERR offset is out of range".into());
    }
    if bytes.is_empty() {
        return Ok(Plan::of_one(read_header(key), length_of));
    }
    // The primary refuses what is too long, wherever it begins.
    let offset = u32::try_from(offset).unwrap_or(u32::MAX);
    Ok(Plan::of_one(edit(key, Edit::Overwrite { offset, bytes }), length_of))
}

pub(super) fn append(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(Plan::of_one(edit(arguments.key()?, Edit::Append(arguments.value()?)), length_of))
}

fn add(key: Bytes, number: i64) -> Plan {
    Plan::of_one(edit(key, Edit::Add(number)), integer_of)
}

pub(super) fn increment(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(add(arguments.key()?, 1))
}

pub(super) fn decrement(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(add(arguments.key()?, -1))
}

pub(super) fn increment_by(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(add(arguments.key()?, arguments.integer()?))
}

pub(super) fn decrement_by(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (key, number) = (arguments.key()?, arguments.integer()?);
    Ok(add(key, number.checked_neg().ok_or("ERR decrement would overflow")?))
}

pub(super) fn increment_by_float(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let key = arguments.key()?;
    Ok(Plan::of_one(edit(key, Edit::AddDecimal(arguments.decimal()?)), decimal_of))
}

/// A hash counts as a missing key, as in Redis.
pub(super) fn get_many(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let reads = arguments.keys()?.into_iter().map(read).collect();
    let value = |result| string_of(result).map_or(Reply::Null, Reply::value);
    Ok(Plan::new(reads, move |results| Reply::List(results.into_iter().map(value).collect())).divisible())
}

fn pairs(arguments: &mut Arguments) -> Result<Vec<(Bytes, Bytes)>, Refusal> {
    arguments.check_pairs()?;
    let mut pairs = Vec::with_capacity(arguments.len() / 2);
    while !arguments.is_empty() {
        pairs.push((arguments.key()?, arguments.value()?));
    }
    Ok(pairs)
}

pub(super) fn set_many(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let steps = pairs(&mut arguments)?.into_iter().map(|(key, value)| set_forever(key, value)).collect();
    Ok(Plan::new(steps, |_| Reply::OK))
}

pub(super) fn set_many_if_absent(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let pairs = pairs(&mut arguments)?;
    let conditions = pairs.iter().map(|(key, _)| (key.clone(), Condition::Absent)).collect();
    let steps = pairs.into_iter().map(|(key, value)| set_forever(key, value)).collect();
    Ok(Plan { conditions, ..Plan::new(steps, |_| Reply::Integer(1)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a panic on positions far outside of the value.
    #[test]
    fn ranges_are_those_of_redis() {
        let part = |first, last| &"hello"[range(5, first, last)];
        assert_eq!(
            [part(0, 2), part(-3, -1), part(1, 99), part(0, -1), part(-99, 0), part(3, 1), part(9, 12), part(0, -99)],
            ["hel", "llo", "ello", "hello", "h", "", "", ""]
        );
        assert_eq!([part(i64::MIN, i64::MAX), part(i64::MAX, i64::MIN)], ["hello", ""]);
    }
}
