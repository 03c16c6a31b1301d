//! The queues between shards and gRPC streams: one for each client, each watcher and each peer.
//!
//! Shards add messages without waiting. The stream sends everything that waits as one batch.

pub(crate) mod client;
pub(crate) mod peer;
pub(crate) mod shared_memory;
pub(crate) mod watcher;
