//! Finds the unhealthy partitions, and counts each node's replicas and primaries. Both are shown to operators.

use crate::cluster_state::{self, ClusterState};
use crate::heartbeats::{Heartbeats, Serving};
use std::collections::BTreeMap;
use types::{Configuration, NodeId, PartitionId};

/// The unhealthy partitions, by problem. All lists are empty before the first partition map.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartitionHealth {
    /// Too few usable replicas for a majority: nothing can be written.
    pub without_quorum: Vec<PartitionId>,
    /// The primary has not reported that it serves in the present term, or it can't commit.
    pub not_serving: Vec<PartitionId>,
    /// Fewer usable replicas than the cluster's replication asks for.
    pub under_replicated: Vec<PartitionId>,
    /// A usable replica still lacks changes. If another node stops now, the partition may have to wait for it.
    pub catching_up: Vec<PartitionId>,
}

/// Checks every partition.
pub fn check(state: &ClusterState, heartbeats: &Heartbeats) -> PartitionHealth {
    let mut health = PartitionHealth::default();
    let Some(view) = state.view() else { return health };
    for (partition, configuration) in state.configurations() {
        if !state.can_serve(partition, configuration) {
            health.without_quorum.push(partition);
        }
        let behind =
            configuration.primary().and_then(|primary| heartbeats.behind(partition, primary, configuration.term));
        if !is_served(heartbeats, partition, configuration, |node| state.is_usable(partition, node)) {
            health.not_serving.push(partition);
        }
        let usable: Vec<_> = configuration.replicas.iter().filter(|node| state.is_usable(partition, **node)).collect();
        if usable.len() < usize::from(view.replication) {
            health.under_replicated.push(partition);
        }
        let is_behind = behind.is_some_and(|behind| usable.iter().any(|node| behind.contains(node)));
        if (is_behind && !heartbeats.was_level(partition)) || !configuration.is_activated() {
            health.catching_up.push(partition);
        }
    }
    health
}

/// The last report of the partition's primary, if it serves in the present term.
pub(crate) fn report<'a>(
    heartbeats: &'a Heartbeats,
    partition: PartitionId,
    configuration: &Configuration,
) -> Option<&'a Serving> {
    heartbeats.serving(partition, configuration.primary()?, configuration.term)
}

/// P56 (all right): whether a write would be committed now. That takes a primary that serves, and a majority that has the log.
pub(crate) fn is_served(
    heartbeats: &Heartbeats,
    partition: PartitionId,
    configuration: &Configuration,
    is_usable: impl Fn(NodeId) -> bool,
) -> bool {
    report(heartbeats, partition, configuration).is_some_and(|serving| {
        let confirms = |node: NodeId| is_usable(node) && !serving.behind.contains(&node);
        !serving.is_blocked
            && configuration.primary().is_some_and(&is_usable)
            && cluster_state::has_majority(&configuration.replicas, confirms)
    })
}

/// The numbers of a node's replicas and primaries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Load {
    /// Partitions that have a replica on the node.
    pub replicas: u32,
    /// Partitions whose primary the node is.
    pub primaries: u32,
}

/// The load of every node that holds something.
pub fn loads(state: &ClusterState) -> BTreeMap<NodeId, Load> {
    let mut loads: BTreeMap<NodeId, Load> = BTreeMap::new();
    for (_, configuration) in state.configurations() {
        for node in &configuration.replicas {
            let load = loads.entry(*node).or_default();
            load.replicas += 1;
            load.primaries += u32::from(configuration.primary() == Some(*node));
        }
    }
    loads
}
