//! The protocols that clients speak. Redis has a crate of its own, [`redis_front`].

pub(crate) mod grpc;
pub(crate) mod held_body;
pub(crate) mod http;
