//! Turns connections into calls.
//!
//! ```text
//! port ─────┬──► talk ──► grpc ──┬──► a service
//! tenants ──┘        └──► json ──┘
//! ```

mod address_list;
pub(super) mod grpc;
mod headers;
mod host_header;
mod json;
mod json_requests;
pub(super) mod operators;
pub(super) mod port;
pub(super) mod talk;
pub(super) mod tenants;
