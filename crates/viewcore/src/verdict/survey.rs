//! Collects the facts about nodes and partitions from the replicated state and the leader's memory.

use super::facts::{Facts, Node, Partitions, ZoneSafety};
use crate::cluster_state::{self, ClusterState};
use crate::concessions;
use crate::heartbeats::Heartbeats;
use crate::leader::Leader;
use crate::partition_health::{self, PartitionHealth};
use crate::plan::layout::Concession;
use crate::zones::{self, Zones};
use std::collections::{BTreeMap, BTreeSet};
use types::placement::MayFail;
use types::{Configuration, NodeId, NodeInfo, PartitionId};

/// The condition of the storage nodes and their partitions.
#[derive(Clone, Debug)]
pub struct Survey {
    /// Replicas on nodes that don't work count as dead.
    pub health: PartitionHealth,
    /// Partitions that have a majority, but have not been served for some time.
    pub overdue: Vec<PartitionId>,
    /// The nodes are in the same order as in the state. The caller adds the viewleaders, the restore, the troubles, and how the
    /// nodes were started.
    pub facts: Facts,
}

impl Survey {
    /// The cluster as a member that does not lead sees it. Such a member has no heartbeats, so much is unknown.
    pub fn without_leader(state: &ClusterState) -> Survey {
        Survey::of_state(state, state, &Heartbeats::default())
    }

    /// The cluster as the leader sees it.
    pub fn new(state: &ClusterState, leader: &Leader, now_ms: u64) -> Survey {
        let heartbeats = leader.heartbeats();
        let working = state.without(leader.sicknesses().grave(now_ms));
        let Survey { mut health, mut facts, .. } = Survey::of_state(state, &working, heartbeats);
        if !leader.held_back().is_empty() {
            let heard = working.without(leader.held_back().iter().copied());
            health.not_serving = partition_health::check(&heard, heartbeats).not_serving;
        }
        let (mut overdue, mut awaited) = (Vec::new(), BTreeSet::<NodeId>::new());
        for partition in health.not_serving.iter().copied().filter(|it| leader.waits().is_overdue(*it)) {
            let configuration = state.view().and_then(|view| view.configuration(partition));
            let Some(configuration) = configuration.filter(|it| state.can_serve(partition, it)) else { continue };
            overdue.push(partition);
            match partition_health::report(heartbeats, partition, configuration) {
                Some(serving) => {
                    facts.partitions.without_confirmation += 1;
                    let is_replica = |node: &&NodeId| configuration.votes(**node) && state.is_usable(partition, **node);
                    awaited.extend(serving.behind.iter().filter(is_replica));
                }
                None => facts.partitions.without_primary += 1,
            }
        }
        let low_space = leader.low_space(now_ms);
        let (mut sick, gone) = (leader.sicknesses().all(state, now_ms), leader.gone(now_ms, state));
        let arriving = arriving(state, leader.queued_moves().filter_map(|planned| planned.joins));
        let (groups, concessions) = (leader.groups(), if facts.is_paused { &[] } else { leader.concessions() });
        for node in &mut facts.nodes {
            let report = heartbeats.report(node.id);
            node.has_reported = report.is_some_and(|report| !report.is_in_doubt);
            node.is_preferred = report.is_some_and(|report| report.is_preferred);
            node.sickness = sick.remove(&node.id);
            node.is_silent = node.alive && leader.held_back().contains(&node.id);
            node.is_awaited = awaited.contains(&node.id);
            node.dead_for_ms = (!node.alive).then(|| leader.dead_for_ms(node.id, now_ms).unwrap_or(0));
            node.is_replaced |= gone.contains(&node.id);
            node.low_space = low_space.contains(&node.id);
            node.arriving = arriving.get(&node.id).copied().unwrap_or(0);
            node.group = groups.get(&node.id).copied();
            let too_small = concessions.iter().find_map(|concession| match concession {
                Concession::TooSmall { node: small, weight, .. } if *small == node.id => Some(*weight),
                _ => None,
            });
            (node.is_too_small, node.fitting_weight) = (too_small.is_some(), too_small.flatten());
        }
        let facts = Facts {
            has_leader: true,
            partitions: Partitions {
                unserved: health.not_serving.len(),
                without_room: without_room(state, &low_space),
                ..facts.partitions
            },
            zones: zone_safety(state, heartbeats, &facts.nodes, concessions),
            concessions: concessions.iter().map(|concession| concessions::trouble(state, concession)).collect(),
            tolerates: leader.tolerates(now_ms, state),
            replace_after_ms: leader.replace_after_ms(state),
            stuck_moves: leader.waits().stuck_moves(now_ms).map(|(_, line)| line.to_owned()).collect(),
            ..facts
        };
        Survey { health, overdue, facts }
    }

    fn of_state(state: &ClusterState, working: &ClusterState, heartbeats: &Heartbeats) -> Survey {
        let (view, health) = (state.view(), partition_health::check(working, heartbeats));
        let (loads, arriving) = (partition_health::loads(state), arriving(state, None));
        // Few partitions have a learner or prior members.
        let changing = state.configurations().flat_map(|(_, it)| it.prior.iter().chain(&it.learner));
        let changing = BTreeSet::from_iter(changing);
        let node = |info: &NodeInfo| Node {
            id: info.id,
            address: info.address.clone(),
            http_address: info.http_address.clone(),
            zone: info.zone.clone(),
            alive: info.alive,
            duty: info.duty,
            is_replaced: info.duty.leaves(),
            is_empty: !loads.contains_key(&info.id) && !changing.contains(&info.id),
            replicas: loads.get(&info.id).map_or(0, |load| load.replicas),
            arriving: arriving.get(&info.id).copied().unwrap_or(0),
            ..Node::default()
        };
        let all = view.map_or(0, |view| view.configurations.len());
        let facts = Facts {
            is_new: view.is_none(),
            halted: state.halted().is_some(),
            nodes: state.nodes().map(node).collect(),
            expected_nodes: state.expected_nodes(),
            has_map: view.is_some_and(|view| view.has_map()),
            replication: view.map_or(0, |view| view.replication.into()),
            partitions: Partitions {
                all,
                without_majority: health.without_quorum.len(),
                unreported: all.saturating_sub(heartbeats.ever_served()),
                unserved: health.not_serving.len(),
                incomplete: health.under_replicated.len(),
                unsettled: BTreeSet::from_iter(health.not_serving.iter().chain(&health.catching_up)).len(),
                ..Partitions::default()
            },
            is_paused: state.policy().paused,
            ..Facts::default()
        };
        Survey { health, overdue: Vec::new(), facts }
    }
}

/// P64 (zones): finds what may fail now, and counts the partitions that depend on one zone.
fn zone_safety(
    state: &ClusterState,
    heartbeats: &Heartbeats,
    nodes: &[Node],
    concessions: &[Concession],
) -> ZoneSafety {
    let zones = Zones::of(state);
    let works = |node: &&Node| node.has_reported && !node.is_silent && node.sickness.is_none() && !node.low_space;
    let working = BTreeSet::from_iter(nodes.iter().filter(works).map(|node| node.id));
    let confirms = |partition, configuration: &Configuration, node| {
        let report = partition_health::report(heartbeats, partition, configuration);
        // Until a new primary serves, any replica may lack changes.
        let is_behind = report.is_none_or(|report| report.behind.contains(&node)) && !heartbeats.was_level(partition);
        working.contains(&node) && state.is_usable(partition, node) && !is_behind
    };
    let (suffice, may_fail) = (zones.suffice_for(state), zones.may_fail(state, confirms));
    let unknown = zones::unknown(state);
    let by_hosts = if zones.are_hosts { may_fail } else { Zones::of_hosts(state).may_fail(state, confirms) };
    let may_fail = if unknown.is_empty() && !zones.are_hosts { may_fail } else { may_fail.min(MayFail::Node) };
    let without_room = concessions.iter().find_map(|concession| match concession {
        Concession::Crowded { partitions, .. } => Some(*partitions),
        _ => None,
    });
    let mut safety = ZoneSafety {
        are_hosts: zones.are_hosts,
        suffice,
        unknown,
        without_room: without_room.unwrap_or(0),
        may_fail,
        survives_any_host: by_hosts == MayFail::Zone,
        ..ZoneSafety::default()
    };
    let replication = state.view().map_or(0, |view| usize::from(view.replication));
    for (_, configuration) in state.configurations() {
        if let Some(members) = [&configuration.replicas, &configuration.prior].into_iter().find(|it| zones.expose(it)) {
            safety.exposed += 1;
            safety.short += usize::from(members.len() < replication);
            safety.surplus += usize::from(members.len() > replication);
        }
    }
    safety
}

/// The number of replicas that are still to be copied to each node. `queued` are the receivers of moves that have not begun.
fn arriving(state: &ClusterState, queued: impl IntoIterator<Item = NodeId>) -> BTreeMap<NodeId, u32> {
    let mut arriving = BTreeMap::new();
    for node in state.moves().values().map(|moving| moving.joins).chain(queued) {
        *arriving.entry(node).or_default() += 1;
    }
    arriving
}

/// The number of partitions for which a majority of the replicas has no room for new values.
fn without_room(state: &ClusterState, low_space: &BTreeSet<NodeId>) -> usize {
    if low_space.is_empty() {
        return 0;
    }
    let full = state.configurations().filter(|(partition, configuration)| {
        let has_room = |node| state.is_usable(*partition, node) && !low_space.contains(&node);
        !cluster_state::has_majority(&configuration.replicas, has_room)
    });
    full.count()
}
