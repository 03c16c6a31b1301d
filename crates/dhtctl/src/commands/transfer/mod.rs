//! Commands that copy keys between a cluster and files.

pub(crate) mod backup;
pub(crate) mod export;
pub(crate) mod import;
mod moments;
pub(crate) mod restore;
mod targets;
mod terminal_operator;
