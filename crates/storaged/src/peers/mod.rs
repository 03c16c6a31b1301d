//! The streams between storage nodes: one per pair, opened by the node with the lower id.
//!
//! [`stream`] runs one gRPC stream. [`supervisor`] keeps a stream to every peer up, and tells
//! the shards and the viewleader when one is down. [`silent_peers`] notices peers that don't answer,
//! [`probes`] those that clients can't reach, and [`detours`] goes around cuts. What the streams send
//! waits in [`crate::messaging::outbox::peer`].
//!
//! Invariants:
//! - P6 (addressed messages): every batch names the cluster, both nodes, and which start of them is meant. What does not
//!   match is dropped.
//! - The messages of one stream reach each shard in the order in which they were sent.

pub(crate) mod detours;
mod probes;
pub(crate) mod silent_peers;
pub(crate) mod stream;
pub(crate) mod supervisor;
