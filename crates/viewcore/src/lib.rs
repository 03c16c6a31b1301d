//! The viewleaders' decisions, as a pure state machine: no I/O, no clock, no randomness, no threads, and no Raft.
//!
//! `crates/viewleader` runs this code: it replicates the commands with Raft, talks to the storage nodes, and provides
//! the time, always as an argument in milliseconds. The simulator and the model checker run the same code.
//!
//! # Replicated state
//!
//! The group replicates two values. The same commands in the same order give every member the same state.
//!
//! - [`ClusterState`] holds the view (the nodes, and each partition's replicas) and the data needed to change it safely.
//!   [`ClusterState::apply`] carries out a [`Command`]: registrations of storage
//!   nodes (`registration.rs`), planned changes (`view_change.rs`) and operators' orders (`operations.rs`), also those
//!   about users (`user_changes.rs`). A part of it, [`Security`], has the cluster's certificate authority.
//! - [`Coordination`] holds leases and locks. It changes hundreds of times per second and is independent of the view.
//!
//! A [`Snapshot`] holds both values. If all viewleaders lose their disks, [`Refounding`] rebuilds them from the storage nodes' disks.
//!
//! # The leader
//!
//! [`Leader`] is the in-memory state of the Raft leader during one term. It takes events, and returns proposals and connection probes.
//! It tracks when each node was last heard ([`FailureDetector`]), what the nodes report ([`Heartbeats`]), which nodes are alive but
//! don't work ([`sickness`]), and which partitions and nodes are in a [`backoff`]. None of that is in the Raft log. A new leader learns
//! the current state from heartbeats within a second, and earlier events from its predecessor's [`notes`]. [`OrderTickets`] keeps
//! operators' orders in their sequence.
//!
//! [`plan`] decides what should change: the first partition map, failovers, moves of replicas. Only the leader plans.
//! It proposes the result as a command, and applying that command only checks that the plan still fits the view.
//! [`protocol_level`] decides when all servers may use what a newer version has added. [`dialling`] decides when a leader gives way.
//!
//! [`partition_health`], [`rebalance_progress`], [`history`], [`traffic`] and [`tasks`] describe the state for operators, and
//! [`verdict`](mod@verdict) puts it into one sentence.
//!
//! # Invariants
//!
//! - P18 (terms and members): a partition's terms only grow, and one term has one primary.
//! - One event changes the view once, however many partitions it affects.
//! - A node ID is never given to a second node.

pub mod apply;
pub mod backoff;
pub mod certificate_dates;
pub mod cluster_state;
pub mod command;
mod concessions;
mod consistency;
pub mod coordination;
pub mod dialling;
pub mod distances;
pub mod failure_detector;
pub mod heartbeats;
pub mod history;
mod hosts;
mod lapses;
pub mod leader;
mod lost_changes;
pub mod notes;
mod operations;
mod order_tickets;
pub mod partition_health;
pub mod plan;
pub mod protocol_level;
pub mod rebalance_progress;
mod refounding;
mod registration;
mod roster;
pub mod security;
mod security_order;
pub mod sickness;
mod snapshot;
mod stalls;
pub mod tasks;
pub mod traffic;
mod user_changes;
pub mod verdict;
mod view_change;
mod waits;
mod words;
mod zones;

pub use cluster_state::{ClusterState, MoveUnderway, Policy, Recovery};
pub use command::{Bootstrap, Cause, Change, Command, Done, Outcome, Refusal, Registration, Step};
pub use coordination::{Coordination, LeaseClock};
pub use failure_detector::FailureDetector;
pub use heartbeats::{Heartbeat, Heartbeats, Hindrance, Serving};
pub use history::History;
pub use leader::{Effect, Event, Leader, LeaderSettings};
pub use order_tickets::OrderTickets;
pub use refounding::{NodeSummary, Refounding, ReplicaSummary};
pub use security::Security;
pub use security_order::{AuthorityKeys, JoinTokenHash, SecurityOrder};
pub use sickness::{Sickness, Symptoms};
pub use snapshot::{Snapshot, SnapshotError};
pub use traffic::Traffic;
pub use verdict::{Verdict, verdict};
