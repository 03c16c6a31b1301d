//! Fingerprints recognize equal states.

use std::hash::{DefaultHasher, Hash, Hasher};

/// Equal values have equal fingerprints, also in another run.
pub(crate) fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
