//! Starts the servers.

use super::hosts::VIEWLEADERS;
use super::{node, services, session, viewleaders};
use crate::network::{Host, Network};
use crate::world::World;
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;

/// What the faults may know about the cluster.
#[derive(Clone, Default)]
pub(crate) struct Cluster {
    /// The viewleader that has last accepted a node.
    leader: Arc<Mutex<Host>>,
}

impl Cluster {
    pub(crate) fn start(world: &World, network: &Network, directory: &Path) -> Cluster {
        let cluster = Cluster::default();
        VIEWLEADERS.into_iter().for_each(|host| viewleaders::start(world.fork(), network, host, directory));
        for node in node::start_all(network) {
            services::serve(&node, network);
            tokio::spawn(session::keep(node, cluster.leader.clone()));
        }
        cluster
    }

    pub(crate) fn leader(&self) -> Host {
        *self.leader.lock()
    }
}
