//! Descriptions of transactions in doubt, for `dhtctl status`.

use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The most transactions that a heartbeat describes.
pub(crate) const DOUBTS_MAX: usize = 8;

/// The descriptions, by the index of their shard.
#[derive(Debug, Default)]
pub(crate) struct Doubts(Mutex<BTreeMap<usize, Vec<String>>>);

impl Doubts {
    pub(crate) fn replace(&self, shard: usize, lines: Vec<String>) {
        self.0.lock().insert(shard, lines);
    }

    /// At most [`DOUBTS_MAX`] descriptions.
    pub(crate) fn some(&self) -> Vec<String> {
        self.0.lock().values().flatten().take(DOUBTS_MAX).cloned().collect()
    }
}
