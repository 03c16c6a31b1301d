//! A storage node: it stores keys, and replicates each partition to a quorum of nodes.
//!
//! The replication protocol is in `replcore`: a replica is a value that takes events and returns effects. This crate is the
//! I/O around it.
//!
//! ```text
//!  gRPC ───────────────────┐            ┌─► another node
//!  HTTP ───┬─► dispatcher ─┴─► routing ─┴─► shard: waiting room ─► replica ─┬─► answers, watchers, peers
//!  Redis ──┘                                  ▲      ▲                      └─► store: one log, one engine
//!                                           peers  control
//! ```
//!
//! # Where things are
//!
//! [`http_front`] and [`redis_front`] are crates of their own, and know only the node's [`dispatcher`]. In this crate, each
//! folder imports only the folders below it in the table.
//!
//! | | |
//! | --- | --- |
//! | `process` | starts the node's parts in order, and ends them |
//! | `stopped` | reads the directories of nodes that are not running, after a disaster |
//! | `grpc` | the services for clients and peers |
//! | `routing` | checks permissions, and brings each request to its partition's primary |
//! | `shard` | the tasks that run the replicas |
//! | `peers` | the connections between storage nodes |
//! | `control` | the session with the viewleader: views, users and certificates down, heartbeats and reports up |
//! | `store` | the data directory, the write-ahead log, and the engine's threads |
//! | `messaging` | what these parts send each other |
//! | `watches` | the streams of watches, and how shards send them changes |
//! | `basics` | settings, identity, clocks, errors and metrics |
//!
//! # The path of a write
//!
//! 1. `grpc/requests.rs` decodes a client's batch. HTTP and Redis call [`dispatcher::Dispatcher::call`] instead, which also retries.
//! 2. `routing/router.rs` checks the permissions, and chooses a shard. A request for another node is forwarded once.
//! 3. A shard is a single task that owns the replicas of every n-th partition. `shard/requests/admission.rs` admits the
//!    request, parks it in `shard/waiting_room.rs`, or refuses it.
//! 4. The replica appends an entry. `shard/effects.rs` collects what the replicas ask for: one submission to the log, one batch
//!    per peer, one wake-up per client.
//! 5. When enough replicas have the entry on disk, the primary answers. `messaging/reply_to.rs` brings the answer to the client.
//!
//! # Invariants
//!
//! - P2 (durable before answered): an answer leaves only after everything that it reports is on disk. A failed write or fsync
//!   ends the node.
//! - P5 (views move forward): a view is on disk before any replica sees it.
//! - P20 (node registration): the node answers no request before the viewleaders have accepted this start of it. Only the
//!   view that it has on disk is served earlier.
//! - An idle partition costs memory only.
//! - While no viewleader can be reached, the node goes on serving.

mod basics;
mod control;
mod grpc;
mod messaging;
mod peers;
mod process;
mod routing;
mod shard;
mod stopped;
mod store;
pub mod watches;

pub use basics::config::Config;
pub use basics::error::Error;
pub use engine::EngineKind;
pub use grpc::leaders::KnownView;
pub use messaging::outbox::responses::to_wire as response_to_wire;
pub use process::cli;
pub use process::node::run;
pub use stopped::keys::{StoredKey, StoredKeys};
pub use stopped::{StoppedNode, StoppedReplica};
pub use store::disk::stale_copy::StaleCopy;
