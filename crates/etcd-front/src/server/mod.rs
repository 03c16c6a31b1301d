//! The ports of a front, with gRPC and JSON. A port serves one namespace, or all tenants. Each folder uses only those below it.
//!
//! ```text
//! front        the process
//! transport    sockets, TLS, gRPC and JSON
//! hosting      which namespaces are in memory
//! services     carries out the calls of one namespace
//! admission    who may do what
//! limits       what one namespace may take of the front
//! ```

mod admission;
mod front;
mod hosting;
mod limits;
mod services;
mod transport;

pub use front::{Config, Front, Port, Tenants};
pub use hosting::front_core::{Duties, FrontCore};
pub use hosting::tenant::Tenant;
pub use limits::files::Files;
pub use services::connection::Connection;
pub use services::members::Members;
pub use services::service::Service;
pub use transport::grpc::serve as serve_grpc;
