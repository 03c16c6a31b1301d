//! Commands that copy keys between a cluster and files.

pub(crate) mod backup;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod key_lines;
mod key_writer;
mod moments;
pub(crate) mod restore;
mod targets;
