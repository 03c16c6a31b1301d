//! The real archiver, upkeep, reader and restore.
//!
//! ```text
//! operator ──► archive, restore ──► store: a simulated cluster ◄── clients
//!                    └────────────► bucket
//! faults break the store, the bucket, the processes and their wall clocks; the judge keeps the truth
//! ```

mod bucket;
mod clients;
mod faults;
mod identities;
mod judge;
mod local_troubles;
mod losses;
mod operator;
mod plan;
mod story;

pub(crate) use story::{run, run_short};
