//! Commands for users, certificates and contexts.

pub(crate) mod cert;
pub(crate) mod context;
pub(crate) mod user;
