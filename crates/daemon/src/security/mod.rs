//! Whom a server trusts, and with what.
//!
//! - [`begin`], [`identity_directory`] and [`new_authority`]: whether it encrypts, and where its certificate comes from
//! - [`gate`]: who sends a request, and whether they may
//! - [`grpc_requests`]: how much a sender may send

mod element_counter;
mod encryption;
pub mod gate;
pub mod grpc_requests;
pub mod identity_directory;
mod message_limits;
pub mod new_authority;

pub use encryption::{Server, begin, has_credentials, keep_host_valid, replace};
