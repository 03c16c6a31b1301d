//! What operators and their tools need: [`questions`], [`orders`], certificates, checks of disks, and backups.

pub(crate) mod audit;
pub(crate) mod examination;
mod one_instant;
pub(crate) mod order;
pub(crate) mod orders;
mod questions;
mod rebalancing;
pub(crate) mod reporter;
pub(crate) mod restoration;
pub(crate) mod security;
pub(crate) mod status;
pub(crate) mod top_partitions;
pub(crate) mod verification;
