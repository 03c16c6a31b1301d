//! P32 (stale copies): how far the write-ahead log is synced, as one number that only grows.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use wal::SegmentNumber;

/// The upper 32 bits are the newest segment that has a record, and the lower 32 bits count its records. Clones share the position.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogPosition(Arc<AtomicU64>);

impl LogPosition {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    /// Counts records that have been synced. Only one thread calls this at a time, in the order of the log.
    ///
    /// Records that continue in the next segment are all counted for the first segment. So a replay may find a higher position
    /// than was ever confirmed, but never a lower one.
    pub(crate) fn advance(&self, segment: SegmentNumber, records: usize) {
        if records > 0 {
            self.0.store(self.get().max(segment.0 << 32) + records as u64, Ordering::Release);
        }
    }
}
