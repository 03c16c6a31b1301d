//! One namespace in a front: its state, kept in step with the log.
//!
//! ```text
//! writes ────► writer ──► evaluates all that wait ──► loaded ───► commits if the head is unchanged, and publishes a snapshot
//! renewals ──► writer, and if that is busy, the renewer
//! other fronts' commits ──► tail ──► writer, which builds on them without a read
//! reads ─────► reader ──► reads the head once for all that wait, and waits for a snapshot that has it
//! watches ◄─── announcer ◄── each snapshot
//! ```
//!
//! If the store is far away, the writer's commits overlap (`chain.rs`), and so do the reader's reads. `pace.rs` decides when.
//!
//! Only committed states are published, and each is at least as new as the one before. An idle namespace writes nothing.

mod announcer;
mod chain;
mod handle;
mod job;
mod lease_time;
mod loaded;
mod memory;
mod pace;
mod reader;
mod renewer;
mod shared;
mod tail;
mod upkeep;
mod uptime;
mod writer;

pub(crate) use announcer::Wakeups;
pub(crate) use handle::Namespace;
pub(crate) use lease_time::LeaseTime;
pub use memory::MEMORY_BYTES_MIN;
pub(crate) use memory::Memory;
pub(crate) use renewer::{Admits, Renewed};
pub(crate) use shared::{CALL_TIMEOUT, Retained, STORE_TIMEOUT, Snapshot};
pub(crate) use uptime::Uptimes;
