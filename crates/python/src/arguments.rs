//! Arguments and results as Python has them. A `Vec<u8>` is `bytes` there.

use client::{Found, ListOptions, Listing, ScanItem, ScanOptions};
use pyo3::prelude::*;
use types::{Condition, Seq};

/// A TTL in milliseconds, and a lease.
pub(crate) type LifetimeArgument = (Option<u64>, Option<u64>);
/// The prefix, `after`, `before`, the limit, `descending` and `keys_only`.
pub(crate) type ListArguments = (Vec<u8>, Vec<u8>, Option<Vec<u8>>, Option<usize>, bool, bool);
/// The prefix, `after`, the limit and `keys_only`.
pub(crate) type ScanArguments = (Vec<u8>, Vec<u8>, Option<u64>, bool);
/// A value and its version.
pub(crate) type Versioned = Option<(Vec<u8>, u64)>;
/// A key, its value and its version.
pub(crate) type Item = (Vec<u8>, Vec<u8>, u64);

#[derive(FromPyObject)]
pub(crate) enum ConditionArgument {
    /// Whether the key exists.
    Exists(bool),
    Version(u64),
    Value(Vec<u8>),
}

pub(crate) fn condition(given: Option<ConditionArgument>) -> Condition {
    match given {
        None => Condition::None,
        Some(ConditionArgument::Exists(true)) => Condition::Present,
        Some(ConditionArgument::Exists(false)) => Condition::Absent,
        Some(ConditionArgument::Version(version)) => Condition::Version(Seq(version)),
        Some(ConditionArgument::Value(value)) => Condition::Value(value.into()),
    }
}

pub(crate) fn list_options((prefix, after, before, limit, descending, keys_only): ListArguments) -> ListOptions {
    let options = ListOptions::prefix(prefix).after(after);
    let options = limit.into_iter().fold(before.into_iter().fold(options, ListOptions::before), ListOptions::limit);
    let options = if descending { options.descending() } else { options };
    if keys_only { options.keys_only() } else { options }
}

pub(crate) fn item(ScanItem { key, value, version, .. }: ScanItem) -> Item {
    (key.into(), value.into(), version.0)
}

pub(crate) fn scan_options((prefix, after, limit, keys_only): ScanArguments) -> ScanOptions {
    ScanOptions { prefix: prefix.into(), after: after.into(), limit, keys_only, ..Default::default() }
}

pub(crate) fn versioned(found: Option<Found>) -> Versioned {
    found.map(|found| (found.value.into(), found.version.0))
}

/// The items and the cursor.
pub(crate) fn listing(Listing { items, cursor, .. }: Listing) -> (Vec<Item>, String) {
    (items.into_iter().map(item).collect(), cursor.to_string())
}
