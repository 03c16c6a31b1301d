//! The ports of a front, with gRPC and JSON. A port serves one namespace, or all tenants.
//!
//! ```text
//! front ──► port ─────┬──► talk ──► grpc ──┬──► service ──► namespace
//!       ├──► tenants ──┘        └──► json ──┘       ├── access, logins, users
//!       └──► hosted: which namespaces are in memory └── limits, throttle, counters, pieces, watch_stream
//! ```

mod access;
mod authority;
mod call;
mod connection;
mod counters;
mod files;
mod front;
mod grpc;
mod hosted;
mod json;
mod json_requests;
mod limits;
mod logins;
mod members;
mod metrics;
mod pieces;
mod port;
mod report;
mod service;
mod snapshots;
mod talk;
mod tenants;
mod throttle;
mod users;
mod watch_stream;

pub use front::{Config, Front, Port, Tenants};
