//! The cluster: three real viewleaders, and three storage nodes that are little more than real replicas.

mod cluster;
mod hosts;
mod node;
mod services;
mod session;
mod viewleaders;

pub(crate) use cluster::Cluster;
pub(crate) use hosts::{NODES, VIEWLEADERS};
