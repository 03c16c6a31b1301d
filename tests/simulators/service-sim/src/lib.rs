//! Runs the programs on top of the store as they are, against a simulated cluster. [README.md](../README.md) has the method.

mod backup;
mod fronts;
mod logs;
mod process;
mod run;
mod store;
mod world;

pub use run::{Report, Subject, run};
pub use store::healthy_store;
pub use world::{Moment, Violation};
