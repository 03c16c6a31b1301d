//! Commands that change a cluster's storage nodes and settings, and move or recover its data.

pub(crate) mod cluster_settings;
mod compact;
mod duties;
pub(crate) mod node;
pub(crate) mod rebalance;
pub(crate) mod recover;
pub(crate) mod servers;
