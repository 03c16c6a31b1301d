//! The gate of a server: finds out who sends a request, asks [`types::access`] whether they may, and reports denials to the
//! audit log.
//!
//! - [`Gate`] belongs to a server. It knows the users, and what each call needs.
//! - A [`Principal`] belongs to a connection or a stream. It looks its user up once, and again when the users change.
//! - [`Guarded`] puts a principal into each gRPC call, and refuses calls that the principal may not make at all.
//! - [`AuditLog`] writes the audit log.

mod guarded;
mod headers;
mod principal;

pub use crate::observation::audit::AuditLog;
pub use guarded::Guarded;
pub use principal::{Gate, Principal};
