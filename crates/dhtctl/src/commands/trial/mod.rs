//! Commands to try Ringleader out: a cluster on this machine, and a benchmark.

pub(crate) mod bench;
pub(crate) mod playground;
