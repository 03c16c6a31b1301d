//! The ports of a front. Each serves one namespace, with gRPC and JSON.
//!
//! ```text
//! front ──► port ──► grpc ──┬──► service ──► namespace
//!               └──► json ──┘       └── access, limits, pieces, watch_stream
//! ```

mod access;
mod authority;
mod call;
mod connection;
mod files;
mod front;
mod grpc;
mod json;
mod json_requests;
mod limits;
mod members;
mod pieces;
mod port;
mod report;
mod service;
mod watch_stream;

pub use front::{Config, Front, Port};
