//! What the parts of the node send each other, and the queues in which it waits.
//!
//! - [`shard_inbox`]: everything that reaches a shard, such as a [`client_request`] and its [`reply_to`].
//! - [`outbox`]: what shards send to clients, watchers and peers. [`codec`] gives it its form on the wire.
//! - [`reports`]: what the viewleaders should know. [`session_state`], [`fencing_tokens`]: what they have said.
//! - [`promise_counter`], [`voucher`]: what shards tell the streams, so that those can confirm reads.

pub(crate) mod apply_scope;
pub(crate) mod client_request;
pub(crate) mod codec;
pub(crate) mod fencing_tokens;
pub(crate) mod log_position;
pub(crate) mod outbox;
pub(crate) mod promise_counter;
pub(crate) mod reply_to;
pub(crate) mod reports;
pub(crate) mod session_state;
pub(crate) mod shard_inbox;
pub(crate) mod voucher;
