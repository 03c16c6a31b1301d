//! Translates what replicas send to and from protobuf, and tells how large it is.

pub(crate) mod replication;
pub(crate) mod transactions;
