//! A storage node: it stores keys, and replicates each partition to a quorum of nodes.
//!
//! The replication protocol is in `replcore`: a replica is a value that takes events and returns effects. This crate is the
//! I/O around it. It decides nothing about safety except the order of things: what is on disk before what is sent.
//!
//! ```text
//!  clients ──► services/router ──┐             ┌──► disk/shared_log: one log and one fsync for all partitions
//!  HTTP ─────► http ─────────────┤             │
//!  Redis ────► redis ────────────┤             │
//!                                ├──► shard ───┼──► outbox: answers to clients, changes to watchers, messages to peers
//!  peers ────► peer_streams ─────┤             │
//!  viewleader ► viewleaders ─────┘             └──► engine_threads ──► engine: the applied state
//! ```
//!
//! # Where things are
//!
//! | | |
//! | --- | --- |
//! | `node`, `runtime`, `servers` | start the node's parts in order, and end them |
//! | `services`, `http`, `redis` | what clients and peers can ask |
//! | `client_request`, `shard_inbox` | what reaches a shard |
//! | `shard` | the replicas at work |
//! | `outbox`, `codec` | what shards send, waiting for its stream, and its form on the wire |
//! | `promise_counter`, `voucher` | how the node confirms reads for all its replicas at once |
//! | `peer_streams` | the connections between storage nodes |
//! | `viewleaders` | the session with the viewleader: views down, heartbeats and reports up |
//! | `node_certificate` | the node's certificate in an encrypted cluster |
//! | `user_table` | the cluster's users, for the gate in front of `services` and `http` |
//! | `several_nodes` | `--count`: several nodes from one command |
//! | `disk`, `log_trimmer` | the data directory: identity, write-ahead log, recovery |
//! | `scrub` | reads all data from the disk once a day, and repairs damage |
//! | `portion` | which partitions hand their changes to the engine next |
//! | `disk_space` | what the node does when its disk is nearly full |
//! | `memory_account` | how much memory the replicas use; [`replcore::MemoryBudget`] decides what they may keep |
//! | `write_pace` | how fast writes may fill that memory while the engine is behind |
//! | `engine_threads` | the engine's writer and its readers |
//!
//! # The path of a write
//!
//! 1. `services` decodes a client's batch, sorts it by partition, and sends each shard its part. Requests for partitions
//!    of other nodes are forwarded once.
//! 2. The `shard` is a single task that owns the replicas of every n-th partition. It gives each replica its request, and
//!    collects what the replicas ask for: one submission to the log, one batch per peer, one batch of answers per client.
//! 3. When enough replicas have the entry on disk, the primary's replica answers, and the client's stream sends it.
//!
//! No step of this path has a task, a timer or a lock for a single request.
//!
//! # Invariants
//!
//! - P2 (durable before answered): an answer leaves only after everything it answers for is on disk. A failed write or fsync
//!   ends the node.
//! - P5 (views move forward): a view is on disk before any replica sees it.
//! - P20 (node registration): the node answers no request before the viewleaders have accepted this start of it. Only the
//!   view that it has on disk is served earlier.
//! - An idle partition costs memory only.
//! - While no viewleader can be reached, the node goes on serving.

mod basics;
mod control;
mod front;
mod mail;
mod peers;
mod process;
mod routing;
mod shard;
mod store;

pub use basics::config::Config;
pub use basics::error::Error;
pub use engine::EngineKind;
pub use process::cli;
pub use process::node::run;
pub use store::disk::stale_copy::StaleCopy;
