//! Describes the goals that a plan can't reach, for operators. Each line names the goal, the obstacle and the remedy.

use crate::cluster_state::ClusterState;
use crate::plan::layout::{Concession, Obstacle};
use crate::words::{list, number, partitions, size};
use crate::{hosts, zones};
use types::health::{Severity, Trouble};
use types::{NodeId, NodeInfo};

/// The most nodes that a line names.
const NAMED_MAX: usize = 8;
const LEAVES_ROOM: &str = "so that the disks keep room for new values";

/// A replica that can't leave or can't be added is an alarm. Everything else is a notice.
pub(crate) fn trouble(state: &ClusterState, concession: &Concession) -> Trouble {
    let are_hosts = hosts::are_zones(state);
    let (unit, within) = (zones::unit(are_hosts), if are_hosts { "on" } else { "in" });
    let name = |info: &NodeInfo| if are_hosts { hosts::of(&info.address) } else { info.zone.clone() };
    let zone = |node: NodeId| state.node(node).map(name).unwrap_or_default();
    let line = match *concession {
        Concession::Held { node, replicas, bytes, obstacle } => {
            let held = format!("{} can't move off {node}", partitions(replicas));
            let there = if zone(node).is_empty() { String::new() } else { format!(" to {unit} {}", zone(node)) };
            let cure = format!("add a storage node with {} of room{there}, or free that much", size(bytes));
            let waits = format!("the rebuild of {} of {node} waits, {LEAVES_ROOM}", partitions(replicas));
            return Severity::Warning.because(match obstacle {
                Obstacle::Room if state.is_alive(node) => format!("{held}: no node that may take them has room; {cure}"),
                Obstacle::Room if state.node(node).is_some_and(|info| info.duty.leaves()) => format!("{waits}; {cure}"),
                Obstacle::Room => format!("{waits}; start {node} again, or {cure}"),
                Obstacle::Zones => format!(
                    "{held}: they must stay {within} {unit} {} so that any one {unit} may fail, but its other nodes are dead or cordoned; \
                     start or uncordon one, or add a storage node there",
                    zone_name(&zone(node))
                ),
            });
        }
        Concession::Short { partitions: count, bytes } => {
            return Severity::Warning.because(format!(
                "another replica of {} waits, {LEAVES_ROOM}; add a storage node with {} of room, or free that much",
                partitions(count),
                size(bytes)
            ));
        }
        Concession::Crowded { partitions: count, bytes } => format!(
            "no host may fail: one host holds a majority of {}, because the disks of the other hosts lack room; add a storage node with \
             {} of room on another host, or free that much",
            partitions(count),
            size(bytes)
        ),
        Concession::TooSmall { node, fits, share, weight } => {
            let (fits, share) = (number(fits as usize), number(share as usize));
            let cure = match weight {
                Some(weight) => format!("this weight would fit: dhtctl node weight {node} {weight}"),
                None if zone(node).is_empty() => {
                    "no weight would help; enlarge its disk, or add a storage node".to_owned()
                }
                None => {
                    format!("no weight would help; enlarge its disk, or add a storage node to {unit} {}", zone(node))
                }
            };
            format!("the disk of {node} is too small for its share: it fits about {fits} of {share} replicas; {cure}")
        }
        Concession::LargeGroup { nodes } => {
            format!(
                "a group has {nodes} nodes, because the {unit}s are too unequal for smaller ones; add nodes to the smallest {unit}"
            )
        }
        Concession::Strays { partitions: count } => format!(
            "{} can't be kept within one group, because nodes there are cordoned or lack room; uncordon them, or free some space",
            partitions(count)
        ),
        Concession::Uneven { node, percent, by_zones: true } if zone(node).is_empty() => format!(
            "{node} holds {percent} % more than its weight asks for, because it has no zone; restart it with --zone"
        ),
        Concession::Uneven { node, percent, by_zones: true } => format!(
            "{node} holds {percent} % more than its weight asks for, so that replicas are {within} different {unit}s; add nodes to {unit} {}",
            zone_name(&zone(node))
        ),
        Concession::Uneven { node, percent, by_zones: false } => format!(
            "{node} holds {percent} % more than its weight asks for, so that groups stay small; even out the weights, or raise \
             group-size"
        ),
    };
    Severity::Notice.because(line)
}

/// P64 (zones): the notice about nodes whose zone is [unknown](crate::zones::unknown). It is no alarm, because zones are often added
/// in a rolling restart, which waits until everything is all right.
pub(crate) fn unknown_zones(nodes: &[NodeId]) -> Option<Trouble> {
    let names = list(&Vec::from_iter(nodes.iter().map(NodeId::to_string)), NAMED_MAX, "nodes");
    let (has, it, each) = if nodes.len() == 1 { ("has", "it", "it") } else { ("have", "they", "each") };
    (!nodes.is_empty()).then(|| {
        Severity::Notice.because(format!(
            "{names} {has} no zone, so {it} may be in any, and some keys may stop if one zone fails; restart {each} with --zone"
        ))
    })
}

/// The zone's name for a message. For the planner, the empty name is a zone like any other. It is shown as `""`.
pub(crate) fn zone_name(zone: &str) -> &str {
    if zone.is_empty() { "\"\"" } else { zone }
}
