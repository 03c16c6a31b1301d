//! The commands, grouped by purpose. A file has the flags of a command, what it does and what it prints.

pub(crate) mod access;
pub(crate) mod coordination;
pub(crate) mod etcd;
pub(crate) mod help;
pub(crate) mod inspection;
pub(crate) mod keys;
pub(crate) mod kubernetes;
pub(crate) mod operation;
pub(crate) mod transfer;
pub(crate) mod trial;
