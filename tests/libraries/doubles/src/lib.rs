//! Test doubles for the disk and the storage engine. The product's crates use them only as a dev-dependency.
//!
//! - [`simulated_disk`] is a disk for the write-ahead log that loses, damages and refuses writes.
//! - [`MemoryEngine`] stores in memory. It is the model that the engines on disk are compared with.
//! - [`FaultyEngine`] wraps an engine and fails on demand.
//! - [`conformance::check`] tests that an engine keeps the rules of [`engine`]. Start there to add an engine.
//! - [`report_skipped`] says that a test can't do its work on this machine.

pub mod conformance;
mod faulty_engine;
mod memory_engine;
pub mod simulated_disk;
mod skipped;

pub use faulty_engine::{EngineCall, EngineFault, FaultyEngine};
pub use memory_engine::MemoryEngine;
pub use skipped::report_skipped;
