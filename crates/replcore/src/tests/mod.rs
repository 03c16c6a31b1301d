//! Tests that look inside a replica, or play its peers.

mod aging;
mod cluster;
mod hashes;
mod hostile_messages;
mod limits;
pub(crate) mod single_replica;
