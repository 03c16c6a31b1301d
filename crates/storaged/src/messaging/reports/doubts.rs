//! Descriptions of transactions in doubt, for `dhtctl status`.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// The most that a heartbeat describes.
pub(crate) const DOUBTS_MAX: usize = 8;

/// By shard.
#[derive(Debug, Default)]
pub(crate) struct Doubts(Mutex<BTreeMap<usize, Vec<String>>>);

impl Doubts {
    pub(crate) fn replace(&self, shard: usize, lines: Vec<String>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(shard, lines);
    }

    pub(crate) fn some(&self) -> Vec<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).values().flatten().take(DOUBTS_MAX).cloned().collect()
    }
}
