//! Runs the real follower, upkeep, reader and restore on one thread with a paused clock. [README.md](../README.md) has the method.
//!
//! ```text
//! operator ──► archive, restore ──► store: a simulated cluster ◄── clients
//!                    └────────────► bucket
//! faults break the store, the bucket, the processes and their calendars; the judge keeps the truth
//! ```

mod bucket;
mod clients;
mod faults;
mod judge;
mod logs;
mod operator;
mod plan;
mod process;
mod run;
mod store;
mod world;

pub use run::{Report, run};
pub use store::healthy_store;
pub use world::{Moment, Violation};
