//! `EXPIRE` and its relatives, and the options of other commands that say how long a value lives.

use crate::arguments::{Arguments, Refusal, SYNTAX};
use crate::plan::{Plan, edit, has_changed, inspect};
use crate::reply::Reply;
use bytes::Bytes;
use types::limits::TTL_MAX;
use types::{Edit, Lifetime, OnlyIf, OperationResult};

/// How a command says when a key expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Unit {
    /// Of one unit.
    milliseconds: i64,
    /// Counts from 1970, not from now.
    is_time: bool,
}

pub(super) const SECONDS: Unit = Unit { milliseconds: 1_000, is_time: false };
pub(super) const MILLISECONDS: Unit = Unit { milliseconds: 1, is_time: false };
pub(super) const TIME_IN_SECONDS: Unit = Unit { milliseconds: 1_000, is_time: true };
pub(super) const TIME_IN_MILLISECONDS: Unit = Unit { milliseconds: 1, is_time: true };

impl Unit {
    /// The unit of an option such as `EX`.
    pub(super) fn of_option(option: &str) -> Option<Unit> {
        Some(match option {
            "EX" => SECONDS,
            "PX" => MILLISECONDS,
            "EXAT" => TIME_IN_SECONDS,
            "PXAT" => TIME_IN_MILLISECONDS,
            _ => return None,
        })
    }
}

/// Reads a number in this unit. Returns `None` if the lifetime is over already.
pub(super) fn lifetime(arguments: &mut Arguments, unit: Unit) -> Result<Option<Lifetime>, Refusal> {
    let now_ms = i64::try_from(arguments.now_ms).unwrap_or(i64::MAX);
    let number = arguments.integer()?.checked_mul(unit.milliseconds);
    let time_ms = match number {
        Some(number) if unit.is_time => Some(number),
        Some(number) => number.checked_add(now_ms),
        None => None,
    };
    let (Some(number), Some(time_ms)) = (number, time_ms) else { return Err(arguments.invalid_lifetime()) };
    if time_ms <= now_ms {
        return Ok(None);
    }
    // The primary counts a duration by its own clock, which is more exact.
    Ok(Some(match u64::try_from(number) {
        Ok(ttl_ms) if !unit.is_time && u128::from(ttl_ms) <= TTL_MAX.as_millis() => Lifetime::Milliseconds(ttl_ms),
        _ => Lifetime::until(time_ms.unsigned_abs()),
    }))
}

/// As [`lifetime`], for a new value.
pub(super) fn lifetime_of_value(arguments: &mut Arguments, unit: Unit) -> Result<Option<Lifetime>, Refusal> {
    match lifetime(arguments, unit)? {
        None if !unit.is_time => Err(arguments.invalid_lifetime()),
        lifetime => Ok(lifetime),
    }
}

fn expire(mut arguments: Arguments, unit: Unit) -> Result<Plan, Refusal> {
    let key = arguments.key()?;
    // Redis reports wrong options first.
    let lifetime = lifetime(&mut arguments, unit);
    let mut options = Vec::new();
    while let Some(option) = arguments.option() {
        let only = match option.as_str() {
            "NX" => OnlyIf::Unlimited,
            "XX" => OnlyIf::Limited,
            "GT" => OnlyIf::Longer,
            "LT" => OnlyIf::Shorter,
            _ => return Err(Refusal(format!("ERR Unsupported option {option}").into())),
        };
        if !options.contains(&only) {
            options.push(only);
        }
    }
    if options.contains(&OnlyIf::Unlimited) && options.len() > 1 {
        return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
    }
    if options.contains(&OnlyIf::Longer) {
        if options.contains(&OnlyIf::Shorter) {
            return Err("ERR GT and LT options at the same time are not compatible".into());
        }
        // Only a key with a lifetime can get a longer one.
        options = vec![OnlyIf::Longer];
    }
    let change = match (lifetime?, &options[..]) {
        (None, []) => Edit::Delete,
        (Some(lifetime), []) => Edit::Expire { lifetime, only: OnlyIf::Always },
        (Some(lifetime), &[only]) => Edit::Expire { lifetime, only },
        (mut lifetime, _) => {
            lifetime.iter_mut().for_each(|lifetime| lifetime.begin(arguments.now_ms));
            return Ok(expire_after_reading(key, lifetime, options));
        }
    };
    Ok(Plan::of_one(edit(key, change), has_changed))
}

/// For what no single edit can say: two options, or an option for a lifetime that is over already.
fn expire_after_reading(key: Bytes, new: Option<Lifetime>, options: Vec<OnlyIf>) -> Plan {
    let change = new.map_or(Edit::Delete, |lifetime| Edit::Expire { lifetime, only: OnlyIf::Always });
    let new = new.unwrap_or(Lifetime::until(0));
    Plan::of_rewrite(vec![inspect(key.clone())], move |results| match results[..] {
        [OperationResult::Inspected { lifetime, .. }] if options.iter().all(|only| only.allows(lifetime, new)) => {
            (vec![edit(key.clone(), change.clone())], Reply::Integer(1))
        }
        _ => (Vec::new(), Reply::Integer(0)),
    })
}

pub(super) fn expire_in_seconds(arguments: Arguments) -> Result<Plan, Refusal> {
    expire(arguments, SECONDS)
}

pub(super) fn expire_in_milliseconds(arguments: Arguments) -> Result<Plan, Refusal> {
    expire(arguments, MILLISECONDS)
}

pub(super) fn expire_at_seconds(arguments: Arguments) -> Result<Plan, Refusal> {
    expire(arguments, TIME_IN_SECONDS)
}

pub(super) fn expire_at_milliseconds(arguments: Arguments) -> Result<Plan, Refusal> {
    expire(arguments, TIME_IN_MILLISECONDS)
}

pub(super) fn persist(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(Plan::of_one(edit(arguments.key()?, Edit::Persist), has_changed))
}

/// -2: there is no such key. -1: it lives forever, or as long as a lease.
fn time_left(mut arguments: Arguments, unit: Unit) -> Result<Plan, Refusal> {
    let now_ms = arguments.now_ms;
    let key = arguments.key()?;
    if !arguments.is_empty() {
        return Err(SYNTAX.into());
    }
    Ok(Plan::of_one(inspect(key), move |result| {
        let milliseconds = match result {
            OperationResult::Inspected { lifetime: Some(Lifetime::Until(time_ms)), .. } if unit.is_time => time_ms,
            OperationResult::Inspected { lifetime: Some(Lifetime::Until(time_ms)), .. } => {
                time_ms.saturating_sub(now_ms)
            }
            OperationResult::Inspected { lifetime: Some(Lifetime::Milliseconds(ttl_ms)), .. } if !unit.is_time => {
                ttl_ms
            }
            OperationResult::Inspected { .. } => return Reply::Integer(-1),
            _ => return Reply::Integer(-2),
        };
        let unit = unit.milliseconds.unsigned_abs();
        Reply::Integer(i64::try_from((milliseconds + unit / 2) / unit).unwrap_or(i64::MAX))
    }))
}

pub(super) fn seconds_left(arguments: Arguments) -> Result<Plan, Refusal> {
    time_left(arguments, SECONDS)
}

pub(super) fn milliseconds_left(arguments: Arguments) -> Result<Plan, Refusal> {
    time_left(arguments, MILLISECONDS)
}

pub(super) fn end_in_seconds(arguments: Arguments) -> Result<Plan, Refusal> {
    time_left(arguments, TIME_IN_SECONDS)
}

pub(super) fn end_in_milliseconds(arguments: Arguments) -> Result<Plan, Refusal> {
    time_left(arguments, TIME_IN_MILLISECONDS)
}
