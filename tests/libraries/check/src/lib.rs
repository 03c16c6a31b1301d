//! Decides whether a history is correct. The simulator and the chaos harness both use these checkers.
//!
//! A *history* is what clients requested and what they were answered, with the times of both. Each workload has its
//! checker:
//!
//! * [`register`]: keys with versions and conditions. Their history must be linearizable.
//! * [`append`]: transactions that append to lists and read them. They must be strictly serializable.
//! * [`sets`], [`counters`], [`bank`], [`locks`], [`watches`], [`ttls`]: simple checks of one guarantee each.
//!
//! [`report`] is the result of a run: as data, as JSON, and as a web page.
//!
//! Every checker distinguishes operations that took effect, that had no effect, and that have an unknown [`Outcome`]. A
//! history that a checker can't decide within its limits counts as a failure. This crate does no I/O, reads no clock,
//! and uses no randomness but [`random`].

pub mod anomaly;
pub mod append;
pub mod bank;
mod bounds;
pub mod counters;
pub mod locks;
pub mod random;
pub mod register;
pub mod report;
pub mod sets;
pub mod ttls;
pub mod watches;

pub use anomaly::{Anomaly, Outcome};

pub mod history {
    pub use crate::register::{Action, Operation, Response};
}
