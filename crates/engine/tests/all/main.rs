//! Tests of all engines, and of what those on disk survive.

#![allow(clippy::print_stdout, reason = "counts for people, shown with --nocapture")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[macro_use]
mod support;

mod binary_keys;
mod cache;
mod compaction;
mod conformance;
mod crash;
mod damage;
mod model;
mod opening;
mod selection;
mod sled_files;
mod verification;
mod volumes;
