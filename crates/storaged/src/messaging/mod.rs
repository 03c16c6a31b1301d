//! The messages that the parts of a node send each other, and the queues in which they wait.
//!
//! - [`shard_inbox`]: everything that reaches a shard, such as a [`client_request`] and its [`reply_to`].
//! - [`outbox`]: what shards send to clients and peers. [`codec`] translates messages for peers to and from protobuf.
//! - [`reports`]: what the node reports to the viewleaders.
//! - [`session_state`], [`fencing_tokens`]: what the node has learned from the viewleaders.
//! - [`promise_counter`], [`voucher`]: the state of the shards that is needed to confirm reads.
//! - [`tickets`]: forwarded requests that a replica of this node may answer early.

pub(crate) mod apply_scope;
pub(crate) mod client_request;
pub(crate) mod codec;
pub(crate) mod fencing_tokens;
pub(crate) mod log_position;
pub(crate) mod outbox;
pub(crate) mod promise_counter;
pub(crate) mod read_load;
pub(crate) mod reply_to;
pub(crate) mod reports;
pub(crate) mod session_state;
pub(crate) mod shard_inbox;
pub(crate) mod shard_read;
pub(crate) mod tickets;
pub(crate) mod voucher;
