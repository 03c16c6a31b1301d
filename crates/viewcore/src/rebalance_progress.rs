//! How far a rebalancing has got, for operators: what moves, what will, what blocks it and what to do about it, and
//! which data can still be saved where a majority is lost.

use crate::cluster_state::ClusterState;
use crate::heartbeats::Heartbeats;
use crate::plan::Forecast;
use crate::words::{list, partitions};
use crate::{concessions, zones};
use std::collections::BTreeSet;
use types::health::Severity;
use types::placement::Outlook;
use types::rebalance::{Move, Moves, NodeMoves, Stranded};
use types::{Configuration, Duty, NodeId, PartitionId};

/// The most nodes that a line names.
const NAMED_MAX: usize = 4;

/// Describes all moves.
///
/// `handovers` and `replace_after_ms` are left at 0: only [`Leader::moves`](crate::Leader::moves) knows them.
pub fn moves(state: &ClusterState, heartbeats: &Heartbeats, forecast: &Forecast) -> Moves {
    let Some(view) = state.view() else { return Moves::default() };
    let underway: Vec<Move> = state
        .configurations()
        .filter_map(|(partition, configuration)| underway(state, heartbeats, partition, configuration))
        .collect();
    let planned: Vec<Move> = forecast
        .moves
        .iter()
        .map(|planned| {
            let size = heartbeats.size(planned.partition);
            Move {
                partition: planned.partition,
                joins: planned.joins,
                leaves: planned.leaves,
                primary: view.configuration(planned.partition).and_then(|configuration| configuration.primary()),
                filling: false,
                keys: size.keys,
                bytes: size.bytes,
                blocked: None,
            }
        })
        .collect();
    let nodes: Vec<NodeMoves> = state
        .nodes()
        .map(|info| {
            let report = heartbeats.report(info.id).unwrap_or_default();
            // Nothing waits for a dead node to delete its data.
            let surplus = match info.alive && view.has_map() {
                true => (report.surplus_at >= view.epoch).then_some(report.surplus),
                false => Some(0),
            };
            NodeMoves { node: info.id, filled_bytes: report.filled_bytes, surplus }
        })
        .collect();
    let stranded: Vec<Stranded> = state
        .configurations()
        .filter_map(|(partition, configuration)| stranded(state, partition, configuration))
        .collect();
    let holders = view.nodes.values().filter(|info| info.alive && info.duty == Duty::Active).count();
    let holders = holders.min(usize::from(view.replication));
    Moves {
        epoch: view.epoch,
        paused: state.policy().paused,
        replication: u32::from(view.replication),
        replace_after_ms: 0,
        fill_bytes_per_second: view.fill_bytes_per_second,
        moves_per_node: state.policy().moves_per_node,
        tolerates_now: tolerates_now(state),
        tolerates_then: failures_tolerated(holders, holders),
        // P21 (replacing a member): the old replicas' data is deleted last.
        complete: view.has_map()
            && underway.is_empty()
            && planned.is_empty()
            && stranded.is_empty()
            && nodes.iter().all(|node| node.surplus == Some(0)),
        underway,
        planned,
        nodes,
        stranded,
        handovers: 0,
        outlook: outlook(state, forecast),
    }
}

/// Where the moves lead, and what they leave undone.
fn outlook(state: &ClusterState, forecast: &Forecast) -> Outlook {
    let mut outlook = Outlook::default();
    outlook.group_size = state.group_size();
    (outlook.zones_suffice, outlook.hosts_suffice) = (forecast.zones_suffice, forecast.hosts_suffice);
    (outlook.now, outlook.then) = (forecast.now, forecast.then);
    for trouble in forecast.concessions.iter().map(|concession| concessions::trouble(state, concession)) {
        if trouble.severity == Severity::Notice { &mut outlook.concessions } else { &mut outlook.unfinished }
            .push(trouble.what);
    }
    outlook.concessions.extend(concessions::unknown_zones(&zones::unknown(state)).map(|notice| notice.what));
    for are_removed in [false, true] {
        outlook.unfinished.extend(left_on_dead_nodes(state, forecast, are_removed));
    }
    let exposed =
        Some(forecast.then.exposed_partitions as usize).filter(|exposed| forecast.zones_suffice && *exposed > 0);
    let line = |exposed| format!("{} would still stop if one zone failed; dhtctl status says why", partitions(exposed));
    outlook.unfinished.extend(exposed.map(line));
    outlook
}

/// A line about the partitions that still have a replica on a dead node after all moves. `are_removed` selects the removed nodes, which
/// can't return, or the other dead nodes.
fn left_on_dead_nodes(state: &ClusterState, forecast: &Forecast, are_removed: bool) -> Option<String> {
    let underway = state.moves().iter().map(|(partition, it)| (*partition, it.leaves));
    let leaving = BTreeSet::from_iter(underway.chain(forecast.moves.iter().map(|it| (it.partition, it.leaves))));
    let (mut lacking, mut dead) = (BTreeSet::new(), BTreeSet::new());
    for (partition, configuration) in state.configurations() {
        let stays = |node: &&NodeId| !state.is_alive(**node) && !leaving.contains(&(partition, Some(**node)));
        let is_meant =
            |node: &&NodeId| are_removed == state.node(**node).is_some_and(|info| info.duty == Duty::Removed);
        for node in configuration.replicas.iter().filter(stays).filter(is_meant) {
            lacking.insert(partition);
            dead.insert(*node);
        }
    }
    let names = Vec::from_iter(dead.iter().map(NodeId::to_string));
    let (are, them) = if dead.len() == 1 { ("is", "it") } else { ("are", "them") };
    let holders = state.nodes().filter(|info| info.alive && info.duty == Duty::Active).count();
    let first = if holders < usize::from(state.view()?.replication) { "add a storage node, and then " } else { "" };
    let missing = format!(
        "a replica is missing for {}, because {} {are}",
        partitions(lacking.len()),
        list(&names, NAMED_MAX, "nodes")
    );
    (!dead.is_empty()).then(|| match are_removed {
        true => format!("{missing} removed and no other node can take over; dhtctl status says what helps"),
        false => format!(
            "{missing} dead; start {them} again, or {first}replace {them}: dhtctl node remove {}",
            names.join(" ")
        ),
    })
}

/// The move of a partition that has a learner or whose new members are being activated.
fn underway(
    state: &ClusterState,
    heartbeats: &Heartbeats,
    partition: PartitionId,
    configuration: &Configuration,
) -> Option<Move> {
    let moving = state.moves().get(&partition);
    let missing_in =
        |others: &[NodeId], members: &[NodeId]| members.iter().copied().find(|node| !others.contains(node));
    let (joins, leaves) = match moving {
        Some(moving) => (Some(moving.joins), moving.leaves),
        None if configuration.is_activated() => return None,
        None => (
            missing_in(&configuration.prior, &configuration.replicas),
            missing_in(&configuration.replicas, &configuration.prior),
        ),
    };
    let size = heartbeats.size(partition);
    Some(Move {
        partition,
        joins,
        leaves,
        primary: configuration.primary(),
        filling: moving.is_some(),
        keys: size.keys,
        bytes: size.bytes,
        blocked: blocked(state, heartbeats, partition, configuration),
    })
}

/// Why a partition can't be served or can't take its next step, if it can't.
pub fn blocked(
    state: &ClusterState,
    heartbeats: &Heartbeats,
    partition: PartitionId,
    configuration: &Configuration,
) -> Option<String> {
    for members in [&configuration.replicas, &configuration.prior] {
        if !members.is_empty() && !state.has_majority(partition, members) {
            let unusable = members.iter().filter(|node| !state.is_usable(partition, **node));
            return Some(format!(
                "{partition} has no majority without {}: start them again, or give up the data that only they have \
                 (dhtctl recover)",
                unusable.map(NodeId::to_string).collect::<Vec<_>>().join(", ")
            ));
        }
    }
    let primary = configuration.primary()?;
    if !state.is_usable(partition, primary) {
        return Some(format!("{partition} is waiting for a new primary, because {primary} is dead or damaged"));
    }
    if let Some(joins) = configuration.learner.filter(|joins| !state.is_alive(*joins)) {
        return Some(format!("{joins}, which {partition} is being copied to, is dead: start it again, or wait"));
    }
    if configuration.is_activated() && heartbeats.behind(partition, primary, configuration.term).is_none() {
        return Some(format!("{primary} does not serve {partition} yet: see dhtctl status"));
    }
    if heartbeats.serving(partition, primary, configuration.term).is_some_and(|serving| serving.is_blocked) {
        return Some(format!("too few replicas confirm the writes to {partition}: see dhtctl status"));
    }
    None
}

fn failures_tolerated(usable: usize, members: usize) -> u32 {
    usable.saturating_sub(members / 2 + 1) as u32
}

/// The number of nodes that can fail now, whichever they are, before some partition loses its majority.
pub fn tolerates_now(state: &ClusterState) -> u32 {
    let tolerated = state.configurations().map(|(partition, configuration)| {
        let usable = |members: &[NodeId]| members.iter().filter(|node| state.is_usable(partition, **node)).count();
        let of = |members: &[NodeId]| failures_tolerated(usable(members), members.len());
        if configuration.is_activated() {
            of(&configuration.replicas)
        } else {
            of(&configuration.replicas).min(of(&configuration.prior))
        }
    });
    tolerated.min().unwrap_or(0)
}

/// What can be saved of a partition that has lost its majority.
fn stranded(state: &ClusterState, partition: PartitionId, configuration: &Configuration) -> Option<Stranded> {
    if state.can_serve(partition, configuration) {
        return None;
    }
    // P9 (commit by majority): until the activation, only the prior members have what was acknowledged.
    let is_activated = configuration.is_activated();
    let holders = if is_activated { &configuration.replicas } else { &configuration.prior };
    let survivors: Vec<NodeId> = holders.iter().filter(|node| state.is_usable(partition, **node)).copied().collect();
    let primary_survives = is_activated && holders.first().is_some_and(|primary| survivors.contains(primary));
    Some(Stranded { partition, members: configuration.replicas.clone(), survivors, primary_survives })
}
