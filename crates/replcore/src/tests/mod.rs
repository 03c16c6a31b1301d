//! Tests that look inside a replica, or play its peers.

mod aging;
mod alone;
mod cluster;
mod drafts;
mod glances;
mod hashes;
mod hostile_messages;
mod large_values;
mod limits;
mod range_snapshots;
pub(crate) mod single_replica;
