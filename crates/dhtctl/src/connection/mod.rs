//! How a command reaches its cluster: flags, contexts and credentials, and the exit codes for the cluster's errors.

pub(crate) mod admin;
pub(crate) mod client_errors;
pub(crate) mod contexts;
pub(crate) mod global_flags;
pub(crate) mod held_locks;
pub(crate) mod tokens;
pub(crate) mod user_credentials;
