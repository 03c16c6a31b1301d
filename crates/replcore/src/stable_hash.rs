//! Hashes hash tables independently of the order in which they were filled.
//!
//! The model checker (`tests/simulators/model`) recognizes by its hash a replica that it has seen before. So a replica's hash must
//! cover everything that decides its behaviour, and nothing else. Fields that follow from others are left out.

use rustc_hash::FxHashMap;
use std::hash::{Hash, Hasher};

/// Hashes a table's entries in the order of its keys.
pub(crate) fn hash_table<K: Hash + Ord, V: Hash, H: Hasher>(table: &FxHashMap<K, V>, hasher: &mut H) {
    let mut entries: Vec<_> = table.iter().collect();
    entries.sort_unstable_by_key(|(key, _)| *key);
    entries.hash(hasher);
}
