//! Sizes and other settings of a log.

use crate::format::{PAGE_BYTES, RECORD_BYTES_MAX};

/// Settings of a log. All of them may differ from one run to the next.
#[derive(Clone, Debug)]
pub struct WalOptions {
    /// Size of a segment once the log has grown.
    pub segment_bytes: u64,
    /// Size of a new log's first segment. Each following one is twice as large, up to `segment_bytes`. It is small
    /// because the first segment has to be filled with zeros before the log can be used.
    pub first_segment_bytes: u64,
    /// A longer group is split into several frames, each with its own sync. A longer record gets a frame of its own.
    pub frame_bytes_max: usize,
    /// How many segments are ordered once the current one is mostly full. One is always ordered.
    pub segments_ahead: usize,
    /// How many released segments of full size are kept for reuse, besides those that are ready.
    pub spares_max: usize,
    /// How much of a new segment is filled with zeros between two syncs.
    pub fill_step_bytes: u64,
    /// Whether a helper thread prepares and releases segments. Without it the writer does so itself, in the same order
    /// in every run, which tests need.
    pub background: bool,
    /// The ID of a new log. Random if `None`; tests set it.
    pub log_id: Option<u64>,
}

impl Default for WalOptions {
    fn default() -> WalOptions {
        WalOptions {
            segment_bytes: 64 << 20,
            first_segment_bytes: 4 << 20,
            frame_bytes_max: 1 << 20,
            segments_ahead: 2,
            spares_max: 2,
            fill_step_bytes: 256 << 10,
            background: true,
            log_id: None,
        }
    }
}

impl WalOptions {
    /// Rounds all sizes to valid ones: whole pages, room for a frame, and a first segment that isn't larger than the
    /// others.
    pub(crate) fn rounded(mut self) -> WalOptions {
        self.segment_bytes = self.segment_bytes.max(PAGE_BYTES).next_multiple_of(PAGE_BYTES);
        self.first_segment_bytes =
            self.first_segment_bytes.clamp(PAGE_BYTES, self.segment_bytes).next_multiple_of(PAGE_BYTES);
        self.fill_step_bytes = self.fill_step_bytes.max(PAGE_BYTES).next_multiple_of(PAGE_BYTES);
        self.frame_bytes_max = self.frame_bytes_max.clamp(1, RECORD_BYTES_MAX);
        self
    }
}
