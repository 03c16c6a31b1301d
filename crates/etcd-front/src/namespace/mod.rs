//! One namespace in a front: its state, kept in step with the log.
//!
//! ```text
//! writes ──► writer ──► evaluates all that wait, and commits them if the head is unchanged ──► publishes a snapshot
//! reads ───► reader ──► reads the head once for all that wait, and waits for a snapshot that has it
//! ```
//!
//! Only committed states are published, and each is at least as new as the one before. An idle namespace writes nothing.

mod handle;
mod job;
mod lease_clock;
mod reader;
mod shared;
mod upkeep;
mod writer;

pub(crate) use handle::{CALL_TIMEOUT, Namespace};
pub(crate) use shared::{Published, Snapshot};
