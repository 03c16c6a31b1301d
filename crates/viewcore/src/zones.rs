//! P64 (zones): computes whether partitions keep their majority when any one zone fails.
//!
//! The planner treats all nodes without a zone as one more zone. In truth they may be in any zone, so nothing that is promised to
//! operators relies on them: see [`unknown`] and [`Zones::known_suffice`].
//!
//! P91 (hosts): if no node has a zone, [each host may count as one](hosts::are_zones).

use crate::cluster_state::ClusterState;
use crate::hosts;
use std::collections::BTreeMap;
use types::placement::MayFail;
use types::{Configuration, NodeId, NodeInfo, PartitionId};

/// How many of a partition's `replicas` may fail without loss of the majority. That many may share a zone.
pub(crate) fn spare(replicas: usize) -> usize {
    replicas.saturating_sub(1) / 2
}

/// The most of these replicas that share a zone.
pub(crate) fn crowd(zones: impl Iterator<Item = usize> + Clone) -> usize {
    let all = zones.clone();
    zones.map(|zone| all.clone().filter(|other| *other == zone).count()).max().unwrap_or(0)
}

/// The number of nodes in each zone.
pub(crate) fn sizes(zones: impl Iterator<Item = usize>) -> Vec<usize> {
    let mut sizes = Vec::new();
    for zone in zones {
        sizes.resize(sizes.len().max(zone + 1), 0);
        sizes[zone] += 1;
    }
    sizes
}

/// How many replicas fit into zones of these sizes, with at most `per_zone` in each.
pub(crate) fn places(sizes: &[usize], per_zone: usize) -> usize {
    sizes.iter().map(|size| *size.min(&per_zone)).sum()
}

/// Whether zones of these sizes can hold the replicas so that any one zone may fail.
pub(crate) fn suffice(sizes: &[usize], replicas: usize) -> bool {
    places(sizes, spare(replicas)) >= replicas
}

/// The nodes without a zone, if other nodes have one. Only nodes that store a partition, or can get one, count.
pub(crate) fn unknown(state: &ClusterState) -> Vec<NodeId> {
    let matters =
        |info: &&NodeInfo| info.alive && !info.duty.leaves() || state.configurations().any(|(_, it)| it.names(info.id));
    if !state.nodes().filter(|info| !info.zone.is_empty()).any(|info| matters(&info)) {
        return Vec::new();
    }
    state.nodes().filter(|info| info.zone.is_empty()).filter(matters).map(|info| info.id).collect()
}

/// What fails as a whole, in the words of messages.
pub(crate) fn unit(are_hosts: bool) -> &'static str {
    if are_hosts { "host" } else { "zone" }
}

/// The zone of each node, numbered from 0 without gaps.
pub(crate) struct Zones {
    numbers: BTreeMap<NodeId, usize>,
    /// P91 (hosts).
    pub(crate) are_hosts: bool,
}

impl Zones {
    /// The zones that the planner goes by.
    pub(crate) fn of(state: &ClusterState) -> Zones {
        match hosts::are_zones(state) {
            true => Zones::of_hosts(state),
            false => Zones { numbers: numbers(state, |info| &info.zone), are_hosts: false },
        }
    }

    /// Each host as a zone, whatever zones the nodes have.
    pub(crate) fn of_hosts(state: &ClusterState) -> Zones {
        Zones { numbers: numbers(state, |info| hosts::of(&info.address)), are_hosts: true }
    }

    pub(crate) fn number(&self, node: NodeId) -> usize {
        self.numbers.get(&node).copied().unwrap_or(0)
    }

    /// Whether these nodes are in enough zones.
    pub(crate) fn suffice(&self, nodes: impl Iterator<Item = NodeId>, replicas: usize) -> bool {
        suffice(&sizes(nodes.map(|node| self.number(node))), replicas)
    }

    /// Whether the cluster's nodes are in enough zones: dead ones included, but not draining or removed nodes.
    pub(crate) fn suffice_for(&self, state: &ClusterState) -> bool {
        self.known_suffice(state, |_| true)
    }

    /// Whether the nodes that `count` are in enough zones. Draining and removed nodes never count, nor do nodes of an unknown zone.
    pub(crate) fn known_suffice(&self, state: &ClusterState, counts: impl Fn(NodeId) -> bool) -> bool {
        let is_known = |info: &NodeInfo| self.are_hosts || !info.zone.is_empty();
        let staying = state.nodes().filter(|info| !info.duty.leaves() && is_known(info) && counts(info.id));
        state.view().is_some_and(|view| self.suffice(staying.map(|info| info.id), view.replication.into()))
    }

    /// Whether one zone has so many of these members that the others are no majority.
    pub(crate) fn expose(&self, members: &[NodeId]) -> bool {
        crowd(members.iter().map(|node| self.number(*node))) > spare(members.len())
    }

    /// What may fail as far as the storage nodes go. `counts` says whether a replica can confirm writes.
    pub(crate) fn may_fail(
        &self,
        state: &ClusterState,
        counts: impl Fn(PartitionId, &Configuration, NodeId) -> bool,
    ) -> MayFail {
        let mut working = Vec::new();
        let of_partition = |(partition, configuration): (PartitionId, &std::sync::Arc<Configuration>)| {
            let majorities = [&configuration.replicas, &configuration.prior].into_iter().filter(|it| !it.is_empty());
            let of_members = |members: &Vec<NodeId>| {
                working.clear();
                let counting = members.iter().filter(|node| counts(partition, configuration, **node));
                working.extend(counting.map(|node| self.number(*node)));
                match working.len().saturating_sub(Configuration::majority_of(members)) {
                    0 => MayFail::Nothing,
                    spare if crowd(working.iter().copied()) <= spare => MayFail::Zone,
                    _ => MayFail::Node,
                }
            };
            majorities.map(of_members).min().unwrap_or_default()
        };
        state.configurations().map(of_partition).min().unwrap_or_default()
    }
}

/// Gives nodes with equal names the same number.
fn numbers<'a, Name: Ord>(state: &'a ClusterState, name: impl Fn(&'a NodeInfo) -> Name) -> BTreeMap<NodeId, usize> {
    let mut known = BTreeMap::new();
    let numbers = state.nodes().map(|info| {
        let next = known.len();
        (info.id, *known.entry(name(info)).or_insert(next))
    });
    numbers.collect()
}
