//! Which node holds which replica, in the fewest moves.
//!
//! # The goal
//!
//! - Every node that may receive replicas holds its weighted share, rounded up or down, as far as its limit allows.
//! - The replicas of a partition are in different zones, as far as there are enough zones.
//! - A node that leaves holds nothing.
//! - Every partition has as many replicas as asked for, or as there are nodes.
//!
//! Some nodes neither receive replicas nor leave: cordoned ones, and dead ones that may return. They keep what they
//! hold, and the other nodes share the rest.
//!
//! The goal ([`targets`]) depends only on the nodes and on the replicas that must stay, not on where the others are. So
//! it stays the same while replicas move.
//!
//! # The method
//!
//! A placement is a flow: each partition sends one unit per replica through its zones, which limit how many may pass,
//! to the nodes, which take between their share rounded down and rounded up. A unit that takes a new way costs one
//! move. So the placement with the fewest moves is a minimum-cost flow. [`min_cost_flow`] finds it with successive
//! shortest paths (Ahuja, Magnanti and Orlin, *Network Flows*, chapter 9), starting with the present placement.
//!
//! # Rounds
//!
//! Each partition takes one step at a time: a step adds, replaces or removes one replica. After it, the partition still
//! has enough replicas, and no zone is fuller than necessary. The next steps are found by planning again. When all
//! steps are done, planning finds none.
//!
//! # Left out
//!
//! Primaries ([`super::primary_balance`]), and the number of simultaneous steps ([`super::replica_moves`]). Groups, the promise of
//! zones and the size of partitions are left to [`super::layout`]: here, all partitions count the same.
//! If a zone holds too many replicas of a partition, the most loaded node gives one up.
//! That is not always the best choice, so repairing zones may take one move more than necessary.

mod draft;
mod min_cost_flow;
mod targets;

pub use targets::Holder;

use draft::Draft;
use targets::{PartitionTarget, Targets};

/// One step of one partition. At least one of `joins` and `leaves` is there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlacementStep {
    pub partition: u32,
    /// The node that gets a replica.
    pub joins: Option<usize>,
    /// The node that gives its replica up, once the new one is filled.
    pub leaves: Option<usize>,
}

/// Places partitions that have no replicas yet. Returns the nodes of each partition, in no particular order. `replicas`
/// is at least 1.
pub fn place_all(nodes: &[Holder], partitions: u32, replicas: usize) -> Vec<Vec<usize>> {
    let targets = Targets::new(nodes, &vec![Vec::new(); partitions as usize], replicas);
    let mut draft = Draft::new(&targets);
    min_cost_flow::complete(&mut draft);
    (0..partitions).map(|partition| draft.placed(partition).to_vec()).collect()
}

/// The next steps from `current` (each partition's nodes, in any order) to an even placement: at most one per
/// partition, and in total the fewest possible. Nodes that are not in `nodes` are ignored. `replicas` is at least 1.
///
/// The most urgent steps come first: partitions with too few replicas, those with the fewest replicas before the
/// others; then replicas on leaving nodes; then partitions whose replicas share a zone without need; then steps that
/// even out the load or remove surplus replicas.
///
/// Surplus replicas are removed from leaving nodes first, then from nodes that don't receive (they may be dead), then
/// from crowded zones, then from the most loaded nodes. A replica on a leaving node stays if no other node can take it.
pub fn next_steps(nodes: &[Holder], current: &[Vec<usize>], replicas: usize) -> Vec<PlacementStep> {
    let targets = Targets::new(nodes, current, replicas);
    if targets.are_met() {
        return Vec::new();
    }
    let mut draft = Draft::new(&targets);
    min_cost_flow::complete(&mut draft);
    let mut steps: Vec<(Urgency, PlacementStep)> = (0u32..)
        .zip(&targets.partitions)
        .filter_map(|(partition, target)| step(nodes, &targets, partition, target, draft.placed(partition)))
        .collect();
    steps.sort_by_key(|(urgency, step)| (*urgency, step.partition));
    steps.into_iter().map(|(_, step)| step).collect()
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Urgency {
    TooFew { replicas: usize },
    Leaving,
    Zones,
    Balance,
}

/// The first step of a partition from its present nodes to those where it is `placed`.
///
/// There is always a step that keeps the zones apart. Suppose every node that joins is in a full zone. Then as many
/// nodes leave these zones as join them. If the node that leaves first were in another zone, more nodes would leave
/// than join.
fn step(
    nodes: &[Holder],
    targets: &Targets,
    partition: u32,
    target: &PartitionTarget,
    placed: &[usize],
) -> Option<(Urgency, PlacementStep)> {
    let in_zone = |zone: usize| target.now.iter().filter(|place| targets.zones[**place] == zone).count();
    let is_crowded = |place: usize| in_zone(targets.zones[place]) > target.per_zone_max;
    let leaves = target
        .now
        .iter()
        .copied()
        .filter(|place| !placed.contains(place) && !target.kept.contains(place))
        .min_by_key(|place| (!nodes[*place].leaves, nodes[*place].receives, !is_crowded(*place), *place));
    let has_room = |place: &usize, leaves: Option<usize>| {
        let zone = targets.zones[*place];
        in_zone(zone) < target.per_zone_max || leaves.is_some_and(|leaves| targets.zones[leaves] == zone)
    };
    let joins = |leaves: Option<usize>| {
        let new = placed.iter().copied().filter(|place| !target.now.contains(place));
        new.min_by_key(|place| (!has_room(place, leaves), *place))
    };
    let (urgency, joins, leaves) = if target.now.len() > targets.replicas {
        let is_leaving = leaves.is_some_and(|place| nodes[place].leaves);
        (if is_leaving { Urgency::Leaving } else { Urgency::Balance }, None, Some(leaves?))
    } else if target.now.len() < placed.len() + target.kept.len() {
        (Urgency::TooFew { replicas: target.now.len() }, Some(joins(None)?), None)
    } else {
        let leaves = leaves?;
        let urgency = match () {
            () if nodes[leaves].leaves => Urgency::Leaving,
            () if is_crowded(leaves) => Urgency::Zones,
            () => Urgency::Balance,
        };
        let joins = joins(Some(leaves))?;
        // If some leaving nodes have to keep their replicas, one in the new node's zone is relieved first.
        let relieved = target.kept.iter().copied().find(|kept| {
            nodes[leaves].leaves
                && nodes[*kept].leaves
                && !has_room(&joins, Some(leaves))
                && has_room(&joins, Some(*kept))
        });
        (urgency, Some(joins), Some(relieved.unwrap_or(leaves)))
    };
    Some((urgency, PlacementStep { partition, joins, leaves }))
}
