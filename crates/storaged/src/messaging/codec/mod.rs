//! Translates what replicas send to and from protobuf, and estimates its size.

pub(crate) mod answers;
pub(crate) mod replication;
pub(crate) mod transactions;
