//! What every part of the node needs: its settings, identity, clocks and metrics, and how it fails.

pub(crate) mod clock;
pub(crate) mod config;
pub(crate) mod error;
pub(crate) mod failure;
pub(crate) mod identity;
pub(crate) mod node_metrics;
pub(crate) mod partition_traffic;
