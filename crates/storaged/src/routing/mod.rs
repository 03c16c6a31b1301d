//! Brings each request to its partition's primary. The gRPC services and the dispatcher both use this.
//!
//! - [`admission`]: whether the node takes requests at all.
//! - [`router`]: checks permissions, and chooses between a shard of this node and [`forwarding`].
//! - [`single_calls`]: requests that arrive one at a time, such as the dispatcher's.
//! - [`sizes`]: counts keys.
//! - [`top_partitions`]: names the largest and the busiest partitions. [`heavy_keys`] finds out what makes one large.

pub(crate) mod admission;
pub(crate) mod forwarding;
pub(crate) mod heavy_keys;
pub(crate) mod router;
pub(crate) mod single_calls;
pub(crate) mod sizes;
pub(crate) mod top_partitions;
