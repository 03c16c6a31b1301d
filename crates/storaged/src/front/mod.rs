//! The protocols that clients speak.

pub(crate) mod grpc;
pub(crate) mod held_body;
pub(crate) mod http;
pub(crate) mod redis;
