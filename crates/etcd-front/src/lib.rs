//! Serves etcd's API on top of the client library. A *namespace* is one whole etcd, and a *front* is a process that serves
//! namespaces. It has no disk: the store is the log, and etcd is a state machine in the front's memory.
//!
//! ```text
//! gRPC, JSON ──► server ──► namespace ──► storage ──► client ──► one partition of the store
//!                               │
//!                            machine
//! ```
//!
//! - `machine`: keys with their history, leases, watchers, users and roles. It has no I/O, clocks or randomness.
//! - `storage`: a namespace as ordinary keys: a head, a log and a checkpoint.
//! - `namespace`: keeps the machine of one namespace in step with its log.
//! - `server`: ports, protocols, permissions, limits and metrics, and which namespaces are in memory.
//!
//! Any number of fronts may serve a namespace, and they never talk to each other. P36 (etcd namespaces) has the rules that make
//! this safe.

pub mod api;
mod blocking;
mod copy;
mod machine;
mod namespace;
mod refusal;
mod server;
mod storage;

pub use copy::{Copied, LaterWrites, Source, copy};
pub use namespace::MEMORY_BYTES_MIN;
pub use refusal::Refusal;
pub use server::{
    Config, Connection, Duties, Files, Front, FrontCore, Members, Port, Service, Tenant, Tenants, serve_grpc,
};
pub use storage::{Contents, Credential, Error, Name, Namespaces, Part, Recipient, Settings, Summary};
