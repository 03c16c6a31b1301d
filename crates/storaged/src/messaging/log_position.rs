//! P32 (stale copies): how far the write-ahead log is synced, as one number that only grows.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use wal::SegmentNumber;

/// The newest segment with a record in the upper half, and the number of its records in the lower one. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogPosition(Arc<AtomicU64>);

impl LogPosition {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    /// These records are synced. Only one thread calls this at a time, in the order of the log.
    ///
    /// Records that continue in the next segment are all counted for the first. So a replay may find a higher position than
    /// was ever confirmed, but never a lower one.
    pub(crate) fn advance(&self, segment: SegmentNumber, records: usize) {
        if records > 0 {
            self.0.store(self.get().max(segment.0 << 32) + records as u64, Ordering::Release);
        }
    }
}
