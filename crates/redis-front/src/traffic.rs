//! What the pipelines of a node are doing. A run looks here before it locks keys or adds work that would slow the others down.

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rustc_hash::{FxBuildHasher, FxHashMap};
use std::collections::hash_map::Entry;
use std::hash::BuildHasher;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Traffic(Mutex<Counts>);

#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) runs: usize,
    /// How many runs write each key, by its hash. Two keys with the same hash only cost speed.
    writers: FxHashMap<u64, usize>,
}

/// A run counts until this is dropped.
pub(crate) struct Counted {
    traffic: Arc<Traffic>,
    written: Vec<u64>,
}

impl Traffic {
    pub(crate) fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock()
    }

    /// Counts a run that writes these keys.
    pub(crate) fn count<'a>(self: &Arc<Self>, written: impl Iterator<Item = &'a Bytes>) -> Counted {
        let mut written: Vec<u64> = written.map(|key| FxBuildHasher.hash_one(key)).collect();
        written.sort_unstable();
        written.dedup();
        let mut counts = self.counts();
        counts.runs += 1;
        written.iter().for_each(|hash| *counts.writers.entry(*hash).or_default() += 1);
        Counted { traffic: self.clone(), written }
    }
}

impl Counts {
    /// Whether several runs write this key.
    pub(crate) fn is_contended(&self, key: &Bytes) -> bool {
        self.writers.get(&FxBuildHasher.hash_one(key)).is_some_and(|writers| *writers > 1)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut counts = self.traffic.counts();
        counts.runs -= 1;
        for hash in &self.written {
            match counts.writers.entry(*hash) {
                Entry::Occupied(writers) if *writers.get() == 1 => drop(writers.remove()),
                writers => drop(writers.and_modify(|writers| *writers -= 1)),
            }
        }
    }
}
