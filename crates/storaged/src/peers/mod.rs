//! The streams between storage nodes: one per pair, opened by the node with the lower id.
//!
//! - [`stream`] runs one gRPC stream. Outgoing messages wait in [`crate::messaging::outbox::peer`].
//! - [`supervisor`] keeps a stream to every peer up, and notifies the shards and the viewleader when a stream is down.
//! - [`silent_peers`] notices peers that don't answer.
//! - [`probes`] notices peers that clients can't reach.
//! - [`round_trips`] reports how far other nodes are.
//! - [`detours`] routes connections around partial network cuts.
//!
//! Invariants:
//! - P6 (addressed messages): every batch names the cluster, both nodes, and their incarnations. A batch that does not match is dropped.
//! - The messages of one stream reach each shard in the order in which they were sent.

pub(crate) mod detours;
mod probes;
mod refills;
mod round_trips;
pub(crate) mod silent_peers;
pub(crate) mod stream;
pub(crate) mod supervisor;
