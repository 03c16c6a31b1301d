//! Compares restored keys with those that the cluster had.

use crate::store::{Entry, Snapshot};
use bytes::Bytes;
use std::collections::BTreeMap;
use types::Lifetime;

/// How far a point's time, or what is left of a TTL, may be off. A late answer alone takes up to three seconds.
pub(crate) const CLOCK_TOLERANCE_MS: u64 = 5_000;

/// A key's value, and what is left of its lifetime.
pub(crate) type Restored = BTreeMap<Bytes, (Bytes, Option<Lifetime>)>;

/// How the keys differ from those of the snapshot, if they do. Only keys that are `meant` count.
pub(crate) fn difference(
    restored: &Restored,
    snapshot: &Snapshot,
    meant: impl Fn(&Bytes, Option<&Entry>) -> bool,
) -> Option<String> {
    let truth: BTreeMap<&Bytes, &Entry> = snapshot.keys().collect();
    if let Some(key) = restored.keys().find(|key| !truth.contains_key(key) && meant(key, None)) {
        return Some(format!("{key:?} did not exist"));
    }
    for (key, entry) in truth.into_iter().filter(|(key, entry)| meant(key, Some(entry))) {
        let left_ms = entry.deadline_ms().map(|deadline_ms| deadline_ms.saturating_sub(snapshot.agreed_ms));
        let Some((value, lifetime)) = restored.get(key) else {
            if left_ms.is_some_and(|left_ms| left_ms <= CLOCK_TOLERANCE_MS) {
                continue;
            }
            return Some(format!("{key:?} is absent, with {left_ms:?} ms left"));
        };
        if *value != entry.value {
            return Some(format!("{key:?} has another value"));
        }
        let is_right = match (*lifetime, left_ms) {
            (Some(Lifetime::Milliseconds(ttl_ms)), Some(left_ms)) => ttl_ms.abs_diff(left_ms) <= CLOCK_TOLERANCE_MS,
            (lifetime, _) => lifetime == entry.lifetime,
        };
        if !is_right {
            return Some(format!("{key:?} has the lifetime {lifetime:?}, instead of {left_ms:?} ms"));
        }
    }
    None
}
