//! The viewleader: one member of the Raft group that decides which storage nodes hold which data.
//!
//! ```text
//!    storage nodes, clients, operators              other members
//!                │                                       │
//!                ▼                                       ▼
//!            services ──events──► leader_task ─────►   raft
//!                ▲                viewcore::Leader     openraft applies commands to
//!                │                                     viewcore::ClusterState and Coordination
//!                └──────────── views, locks ◄────────────┘
//! ```
//!
//! All decisions are made in `viewcore`, which is pure. This crate gives it a network, a disk and the time:
//!
//! - [`raft`] replicates the commands. It is the only module that names openraft.
//! - [`leader_task`] runs the leader's decisions while this member leads. [`lease_expiry`] ends leases meanwhile.
//! - [`services`] answers storage nodes, clients and operators. Any member answers any request; if only the leader can,
//!   the member forwards it. [`recent_views`] lets clients get only what has changed since their view.
//! - [`console`] is the web console on the HTTP port. [`history_keeper`] and [`introductions`] collect what it shows.
//! - [`certificates`] signs the certificates of an encrypted cluster.
//! - [`join_group`] lets a new member enter a running group. [`identity`] remembers who this member is.
//! - [`rounds`] lets commits and confirmations overlap when the members are far apart.
//! - [`old_peers`] refuses servers that are too old for this release.
//! - [`server`] puts everything together.
//!
//! # Invariants
//!
//! - Storage nodes and clients only see what the group has committed.
//! - P2 (durable before answered): a member ends when a write or fsync of its log fails.
//! - Heartbeats of storage nodes never enter the log.
//! - All queues are bounded.

mod certificates;
pub mod cli;
mod config;
mod connection_probe;
mod console;
mod error;
mod history_keeper;
mod identity;
mod introductions;
mod join_group;
mod leader_task;
mod lease_expiry;
mod member_channels;
mod network;
mod old_peers;
mod raft;
mod recent_views;
mod rounds;
mod server;
mod services;
mod task_keeper;

pub use config::{ClusterSettings, Config};
pub use error::Error;
pub use network::{HostNetwork, Network, endpoint};
pub use raft::{LastMember, NewGroup, Remains};
pub use server::{Connection, Listeners, run, run_in, run_on};
pub use viewcore::{NodeSummary, Refounding, ReplicaSummary};
