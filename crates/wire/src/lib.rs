//! Messages between processes: generated from `proto/`, checked, and converted to the domain types of [`types`].
//!
//! - [`v1`]: the generated messages, clients and services
//! - [`requests`], [`transactions`], [`ranges`] and [`watches`]: what clients ask storage nodes to do
//! - [`retries`]: what a retry's answer proves about earlier attempts
//! - [`operations`]: what operators send to the viewleaders
//! - [`grant_questions`]: what storage nodes ask them about locks and leases
//! - [`convert`]: views, nodes and log entries
//! - [`connection`]: settings of connections between processes, and readable errors
//! - [`timing`]: timeouts that two programs must agree on
//! - [`Backoff`]: growing pauses between the attempts of a retry loop
//! - [`redials`]: long pauses between the attempts to reach a server that stays away
//! - [`connector`]: opens connections, encrypted where the cluster demands it
//! - [`routes`], [`tunnel`] and [`Link`]: connections that go through another server
//! - [`Meter`]: tells a slow connection from a silent one
//! - [`pinger`]: finds out whether a server answers
//! - [`foreign_servers`]: makes sure that calls reach the right cluster
//! - [`old_servers`]: recognises servers that are too old for this release
//! - [`MemberRole`]: the role of a viewleader
//! - [`error_texts`]: errors that released servers report only as text
//! - [`health`]: what programs report about themselves
//! - [`credentials`]: how a process gets its certificate, and keeps it valid
//! - [`calls`]: who may make which call
//! - [`restore_locks`]: the locks with which restores claim their keys
//! - [`users`] and [`sender`]: users, and how requests show whose they are
//!
//! Servers and clients use the generated types only where messages arrive and leave. Conversion from a message checks
//! everything that the receiver relies on and can fail; conversion to a message cannot.

mod backoff;
pub mod calls;
pub mod connection;
pub mod connector;
pub mod convert;
pub mod credentials;
mod edits;
pub mod error_texts;
pub mod foreign_servers;
pub mod grant_questions;
pub mod health;
pub mod lifetimes;
mod link;
mod member_role;
pub mod meter;
mod names;
pub mod old_servers;
pub mod operations;
pub mod pinger;
pub mod ranges;
pub mod redials;
pub mod requests;
pub mod restore_locks;
pub mod retries;
pub mod routes;
pub mod sender;
mod targets;
pub mod timing;
pub mod transactions;
pub mod tunnel;
pub mod users;
pub mod watches;

#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod v1 {
    tonic::include_proto!("ringleader.v1");
}

/// Descriptors of all messages, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

pub use backoff::Backoff;
pub use connector::Connector;
pub use convert::Malformed;
pub use link::Link;
pub use member_role::MemberRole;
pub use meter::Meter;
