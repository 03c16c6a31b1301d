//! Tests of the viewleaders' state machine, planner and failure detector.

#![allow(clippy::unwrap_used, unreachable_pub, reason = "a test fails by panicking")]

mod history;
mod hosts;
mod layout;
mod leader_scripts;
mod lease_ages;
mod leases_and_locks;
mod new_starts;
mod notes;
mod operations;
mod placement;
mod primaries;
mod protocol_level;
mod random_commands;
mod rearranging;
mod rebalance_progress;
mod refounding;
mod snapshots;
mod support;
mod tasks;
mod verdict;
mod view_rules;
