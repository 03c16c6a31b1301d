//! Behind the dispatcher: brings each request to its partition's primary.
//!
//! - [`admission`]: whether the node takes requests at all.
//! - [`router`]: checks permissions, and chooses between a shard of this node and [`forwarding`].
//! - [`single_calls`]: what the dispatcher calls.
//! - [`sizes`]: counts keys.

pub(crate) mod admission;
pub(crate) mod forwarding;
pub(crate) mod router;
pub(crate) mod single_calls;
pub(crate) mod sizes;
