//! The queues between shards and gRPC streams: one for each client and each peer.
//!
//! Shards add messages without waiting. The stream sends everything that waits as one batch.

pub(crate) mod client;
mod line;
pub(crate) mod peer;
pub(crate) mod peer_batch;
pub(crate) mod peers;
pub(crate) mod responses;
mod rounds;
