//! Turns the replicated state into the planner's [`Problem`], and predicts the result of all planned moves.

use super::layout::{self, Concession, Groups, Life, Problem, Site, Step};
use super::space::Space;
use crate::cluster_state::ClusterState;
use crate::heartbeats::Heartbeats;
use crate::hosts;
use crate::zones::{self, Zones};
use std::collections::BTreeSet;
use types::placement::Spread;
use types::{Configuration, NodeId, NodeInfo, PartitionId};

/// A replica that should move, be added, or be removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlannedMove {
    pub partition: PartitionId,
    /// The node that gets the replica, unless one is only removed.
    pub joins: Option<NodeId>,
    /// The node that gives the replica up, unless one is only added.
    pub leaves: Option<NodeId>,
}

impl PlannedMove {
    pub(super) fn of(problem: &Problem, step: &Step) -> PlannedMove {
        let id = |place: usize| problem.sites[place].id;
        PlannedMove { partition: PartitionId(step.partition), joins: step.joins.map(id), leaves: step.leaves.map(id) }
    }
}

/// All moves that have not started yet, and their result. Empty before the first partition map.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Forecast {
    /// In the order in which they will begin. A partition may have several.
    pub moves: Vec<PlannedMove>,
    /// The goals that are still not reached after all moves.
    pub concessions: Vec<Concession>,
    /// P64 (zones): whether the nodes are in enough zones for any one zone to fail. Nodes that leave, are gone or have no zone
    /// don't count.
    pub zones_suffice: bool,
    /// P91 (hosts): whether the nodes have no zones, and are on enough hosts for any one host to fail.
    pub hosts_suffice: bool,
    /// How the replicas are spread now, and after all moves.
    pub now: Spread,
    pub then: Spread,
}

impl Forecast {
    /// `gone` are nodes that have been dead for so long that their replicas are rebuilt on other nodes.
    pub fn new(state: &ClusterState, heartbeats: &Heartbeats, gone: &BTreeSet<NodeId>, mut groups: Groups) -> Forecast {
        if !state.view().is_some_and(|view| view.has_map()) {
            return Forecast::default();
        }
        let mut problem = problem(state, heartbeats, gone);
        let present = state.configurations().map(|(_, configuration)| places(&problem.sites, &configuration.replicas));
        let now = spread(&problem.sites, &Vec::from_iter(present));
        let all = layout::all_rounds(&mut problem, &mut groups);
        let moves = all.steps.iter().map(|step| PlannedMove::of(&problem, step)).collect();
        let suffice = |zones: Zones| zones.known_suffice(state, |node| !gone.contains(&node));
        let has_zones = state.nodes().any(|info| !info.zone.is_empty());
        Forecast {
            moves,
            concessions: all.concessions,
            zones_suffice: has_zones && suffice(Zones::of(state)),
            hosts_suffice: !has_zones && suffice(Zones::of_hosts(state)),
            now,
            then: spread(&problem.sites, &problem.members),
        }
    }
}

/// All nodes, in the order of their IDs, and without their room.
pub(super) fn sites(state: &ClusterState, heartbeats: &Heartbeats, gone: &BTreeSet<NodeId>) -> Vec<Site> {
    let zones = Zones::of(state);
    let site = |info: &NodeInfo| Site {
        id: info.id,
        zone: zones.number(info.id),
        weight: info.weight,
        duty: info.duty,
        life: match info.alive {
            true => Life::Alive,
            false if gone.contains(&info.id) => Life::Gone,
            false => Life::Away,
        },
        room_bytes: None,
        is_low: heartbeats.report(info.id).is_some_and(|report| report.low_space),
    };
    state.nodes().map(site).collect()
}

/// A partition with a learner counts as if its move were already done, so a new plan does not undo it.
pub(super) fn problem(state: &ClusterState, heartbeats: &Heartbeats, gone: &BTreeSet<NodeId>) -> Problem {
    let (mut sites, space) = (sites(state, heartbeats, gone), Space::of(state, heartbeats));
    let replication = state.view().map_or(1, |view| view.replication.max(1));
    let members =
        Vec::from_iter(state.configurations().map(|(id, it)| places(&sites, &members_after_move(state, id, it))));
    let bytes = Vec::from_iter(state.configurations().map(|(partition, _)| space.bytes(partition)));
    let mut held_bytes = vec![0u64; sites.len()];
    for (members, bytes) in members.iter().zip(&bytes) {
        members.iter().for_each(|place| held_bytes[*place] = held_bytes[*place].saturating_add(*bytes));
    }
    sites
        .iter_mut()
        .zip(held_bytes)
        .for_each(|(site, held_bytes)| site.room_bytes = space.room_with(site.id, held_bytes));
    Problem {
        sites,
        members,
        bytes,
        replicas: replication.into(),
        group_size: state.group_size().nodes(replication.into()).map(|nodes| nodes as usize),
        zones_are_hosts: hosts::are_zones(state),
    }
}

/// The partition's members once its present move is done. P3 (damage): damaged replicas don't count, they have nothing
/// to keep.
pub(super) fn members_after_move(
    state: &ClusterState,
    partition: PartitionId,
    configuration: &Configuration,
) -> Vec<NodeId> {
    let underway = state.moves.get(&partition);
    let mut members: Vec<NodeId> = configuration
        .replicas
        .iter()
        .copied()
        .filter(|node| underway.is_none_or(|underway| underway.leaves != Some(*node)))
        .filter(|node| !state.out_of_service.contains_key(&(partition, *node)))
        .collect();
    members.extend(underway.map(|underway| underway.joins));
    members
}

fn places(sites: &[Site], nodes: &[NodeId]) -> Vec<usize> {
    nodes.iter().filter_map(|node| sites.binary_search_by_key(node, |site| site.id).ok()).collect()
}

fn spread(sites: &[Site], partitions: &[Vec<usize>]) -> Spread {
    let mut spread = Spread::default();
    // Each node is among its own partners.
    let mut partners: Vec<Vec<usize>> = vec![Vec::new(); sites.len()];
    for members in partitions {
        members.iter().for_each(|place| partners[*place].extend(members));
        let crowd = zones::crowd(members.iter().map(|place| sites[*place].zone));
        spread.exposed_partitions += u32::from(crowd > zones::spare(members.len()));
    }
    for mut partners in partners.into_iter().filter(|partners| !partners.is_empty()) {
        partners.sort_unstable();
        partners.dedup();
        let peers = partners.len() as u32 - 1;
        spread.peers_max = spread.peers_max.max(peers);
        spread.peer_pairs += u64::from(peers);
        spread.nodes += 1;
    }
    spread.peer_pairs /= 2;
    spread
}
