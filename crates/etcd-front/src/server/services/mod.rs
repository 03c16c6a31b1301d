//! Carries out the calls of one namespace, and encodes their answers.

pub(super) mod call;
pub(super) mod connection;
pub(super) mod counters;
mod health;
mod keep_alive;
mod locks;
pub(super) mod members;
pub(super) mod metrics;
pub(super) mod pieces;
mod range_stream;
pub(super) mod service;
mod snapshots;
mod users;
mod watch_stream;
