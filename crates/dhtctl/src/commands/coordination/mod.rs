//! Commands for locks, elections and leases.

pub(crate) mod lease;
pub(crate) mod lock_exec;
pub(crate) mod locks;
