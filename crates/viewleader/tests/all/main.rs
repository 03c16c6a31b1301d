//! Tests of whole groups of viewleaders, with fake storage nodes and clients.

#![allow(clippy::unwrap_used, unreachable_pub, reason = "a test fails by panicking")]

mod certificates;
mod followers_behind;
mod group;
mod hostile_messages;
mod late_orders;
mod membership;
mod network_partitions;
mod odd_clocks;
mod old_peers;
mod protocol_level;
mod restarts;
mod simulated_distances;
mod simulated_elections;
mod simulated_moves;
mod simulated_network;
mod support;
mod users;
