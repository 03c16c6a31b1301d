//! The node's disk, and the memory used by writes that have not reached the engine yet.
//!
//! - [`disk`]: the data directory, the write-ahead log that all partitions share, and recovery.
//! - [`engine_threads`]: the engine's writer and its readers.
//! - [`log_trimmer`]: takes checkpoints, and trims the log.
//! - [`memory_account`], [`write_pace`]: how much memory the replicas use, and how fast writes may fill it.
//! - [`disk_space`]: what the node does when its disk is nearly full.
//! - [`scrub`]: reads all data from the disk once a day, and repairs damage.
//! - [`compaction`]: gives disk space back.

pub(crate) mod compaction;
pub(crate) mod disk;
pub(crate) mod disk_space;
pub(crate) mod engine_threads;
pub(crate) mod log_trimmer;
pub(crate) mod memory_account;
pub(crate) mod scrub;
pub(crate) mod write_pace;
