//! Runs the client library as it is, on a simulated network and clock. [README.md](../README.md) has the method.

mod encryption;
mod faults;
mod network;
mod programs;
mod run;
mod servers;
mod world;

pub use run::{Story, run};
pub use world::{Report, Violation};
