//! The write-ahead log that both servers use: whatever is appended is on disk before the call returns.
//!
//! Callers append *records*, which are just bytes to the log. All records that are waiting are written as one
//! checksummed *frame* and made durable with one `fdatasync` (group commit). The next frame is written only after that
//! has returned. Frames are stored in *segments*: files of a fixed size that are filled with zeros before use and
//! recycled afterwards. So when a frame is synced, the file's length and blocks are already on disk, and the file
//! system has no metadata to write.
//!
//! ```text
//! segment 7                                          segment 8 (being written)           segment 9 (ready)
//! [header][frame 41][frame 42]..[frame 90][rest]     [header][frame 91][zeros or stale]  [header][zeros or stale]
//! ```
//!
//! # Reading the code
//!
//! - [`Wal`] (`log.rs`) is the log itself, for use by one thread. [`Writer`] runs it on its own thread and forms
//!   groups.
//! - `format.rs` defines the bytes on disk. `replay.rs` reads them at startup and tells a torn write from damage.
//! - [`SegmentCheck`] looks for damage while the log is open.
//! - `segment_pool.rs` prepares and recycles segment files in the background.
//! - [`Files`] is the interface to the disk. `tests/libraries/doubles` implements it with a disk that loses, damages and
//!   refuses writes. Real files are written past the page cache (`direct_file.rs`).
//!
//! # Invariants
//!
//! Each of them lets [`Wal::open`] tell damage from a write that a crash interrupted (P3, damage):
//!
//! - Frames are numbered 1, 2, 3, … without gaps across all segments. A frame's checksum covers the log's random ID and
//!   its segment's number, so a frame left over in a recycled file is never mistaken for a current one.
//! - Only the last frame can be incomplete on disk. A bad frame with any later frame after it is therefore damage. A
//!   bad frame with nothing after it is a torn tail: it was never acknowledged and is cut off.
//! - Frames start at sector boundaries, so a sector with acknowledged data is never rewritten with something else.
//! - Before a segment gets its first frame, its full length, its header and its directory entry are durable. So a file
//!   that is too short, or has a bad header, was damaged later.
//! - Each frame names the lowest segment that is still needed. Older segments are removed only after such a frame is
//!   durable. So a missing segment is always noticed.
//! - A clean shutdown appends a marker. After it, even damage to the last records can be told from a torn tail.
//! - After a failed write or sync, nothing more is acknowledged and nothing is retried (P2, durable before answered).
//!   The page cache may then show data that the disk doesn't have. So [`Wal::open`] writes the last frame once more and
//!   syncs it.
//!
//! # What is left out
//!
//! - The meaning of records.
//! - Protection against two processes using the same directory. The servers lock theirs.
//! - Telling damage to the very last frame after a crash from a torn tail. One disk alone can't; the other replicas
//!   can.

mod direct_file;
mod error;
mod files;
mod format;
mod frame_positions;
mod log;
mod options;
mod read_only;
mod real_files;
mod records;
mod replay;
mod segment_check;
mod segment_pool;
mod writer;

pub use error::WalError;
pub use files::{File, Files};
pub use format::RECORD_BYTES_MAX;
pub use frame_positions::frame_positions;
pub use log::Wal;
pub use options::WalOptions;
pub use read_only::read;
pub use real_files::RealFiles;
pub use records::Records;
pub use replay::{ReplaySummary, TornTail};
pub use segment_check::SegmentCheck;
pub use writer::{WalCounters, Writer};

use std::fmt;

/// The number of a segment: 1, 2, 3, … It only grows, and is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct SegmentNumber(pub u64);

impl SegmentNumber {
    pub(crate) fn next(self) -> SegmentNumber {
        SegmentNumber(self.0 + 1)
    }
}

impl fmt::Display for SegmentNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
