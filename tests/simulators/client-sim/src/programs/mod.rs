//! The programs. They use only the library's public calls, and judge what those tell them.

pub(crate) mod connections;
pub(crate) mod keys;
pub(crate) mod large_values;
mod ledger;
pub(crate) mod lists;
pub(crate) mod locks;
mod process;
pub(crate) mod snapshots;
pub(crate) mod watches;

pub(crate) use ledger::Ledger;
pub(crate) use process::{Process, Promised, TIMEOUT, ask_for_status};
