//! Finds the *concessions*: the goals that a plan can't reach. They are reported to operators.

use super::choice::Step;
use super::disks::{self, Disks};
use super::groups::Division;
use super::needed::Unmet;
use super::problem::{Life, Problem};
use super::quotas::OVERLOAD_MAX;
use std::collections::{BTreeMap, BTreeSet};
use types::NodeId;

/// The weight that is suggested for a small disk fills this part of the node's capacity.
const FITTING_PART: f64 = 0.95;
/// A share that exceeds the weighted one by this factor is reported.
const UNEVEN_FROM: f64 = 1.25;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Concession {
    /// Replicas stay on a node that should give them up. New nodes would need a room of `bytes` for them.
    Held { node: NodeId, replicas: usize, bytes: u64, obstacle: Obstacle },
    /// P81 (repairs leave room): partitions have too few replicas, and no node has room for another one.
    Short { partitions: usize, bytes: u64 },
    /// P91 (hosts): one host keeps a majority of these partitions, because the other hosts lack room for their replicas.
    Crowded { partitions: usize, bytes: u64 },
    /// P66 (room): the node's `share` of replicas is more than the number that `fits` on its disk. `weight` is a weight with which the
    /// share would fit, if there is one.
    TooSmall { node: NodeId, fits: u32, share: u32, weight: Option<u32> },
    /// P65 (groups): the zones allow no smaller groups.
    LargeGroup { nodes: usize },
    /// P65 (groups): these partitions stay in more than one group.
    Strays { partitions: usize },
    /// The node holds this much more than its weight asks for, because its zone has few nodes or because of the groups.
    Uneven { node: NodeId, percent: u32, by_zones: bool },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Obstacle {
    /// P64 (zones): the nodes that could take the replicas without exposing their partitions are dead or cordoned.
    Zones,
    /// P66 (room): the nodes that could take the replicas lack free space.
    Room,
}

pub(super) fn find(
    problem: &Problem,
    division: &Division,
    disks: &Disks,
    steps: &[Step],
    unmet: &[Unmet],
) -> Vec<Concession> {
    let mut sums: BTreeMap<(Option<NodeId>, Obstacle), (usize, u64)> = BTreeMap::new();
    for Unmet { partition, leaves, lacks_room, .. } in unmet.iter().filter(|it| !it.is_crowded) {
        let obstacle = if *lacks_room { Obstacle::Room } else { Obstacle::Zones };
        let (count, bytes) = sums.entry((leaves.map(|place| problem.sites[place].id), obstacle)).or_default();
        (*count, *bytes) = (*count + 1, bytes.saturating_add(disks::with_headroom(problem.bytes[*partition])));
    }
    let held = sums.into_iter().map(|((node, obstacle), (count, bytes))| match node {
        Some(node) => Concession::Held { node, replicas: count, bytes, obstacle },
        None => Concession::Short { partitions: count, bytes },
    });
    let mut found = Vec::from_iter(held.chain(crowded(problem, unmet)));
    found.extend(too_small(problem, disks).into_iter().chain(large_group(problem, division)));
    // While steps remain or a node is dead, these goals may still be reached.
    if steps.is_empty() && problem.sites.iter().all(|site| site.life == Life::Alive) {
        found.extend(strays(problem, division).into_iter().chain(uneven(problem, division, disks)));
    }
    found
}

/// Crowded zones are not reported here: the verdict has an alarm for them.
fn crowded(problem: &Problem, unmet: &[Unmet]) -> Option<Concession> {
    let without_room = unmet.iter().filter(|it| problem.zones_are_hosts && it.is_crowded && it.lacks_room);
    let partitions = BTreeSet::from_iter(without_room.map(|it| it.partition));
    let bytes = partitions.iter().map(|it| disks::with_headroom(problem.bytes[*it])).fold(0, u64::saturating_add);
    (!partitions.is_empty()).then_some(Concession::Crowded { partitions: partitions.len(), bytes })
}

fn too_small(problem: &Problem, disks: &Disks) -> Vec<Concession> {
    let (per_zone, weight) = (problem.per_zone(), |place: usize| problem.sites[place].weight.max(1));
    let exceeds = |shares: &[f64], place: usize| shares[place] >= f64::from(disks.capacity(place)) + 1.0;
    let wanted = problem.shares(per_zone, |place| (weight(place), u32::MAX));
    let has_data = problem.bytes.iter().any(|bytes| *bytes > 0);
    let small = Vec::from_iter(problem.staying().filter(|place| has_data && exceeds(&wanted, *place)));
    if small.is_empty() {
        return Vec::new();
    }
    // The weights are found together, because each of them raises the shares of all other nodes.
    let goal = |place: usize| (f64::from(disks.capacity(place)) * FITTING_PART) as u32;
    let limited = problem.shares(per_zone, |place| (weight(place), goal(place)));
    let level = |zone: Option<usize>| {
        let roomy = problem.staying().filter(|place| limited[*place] < f64::from(goal(*place)));
        let near = roomy.filter(|place| zone.is_none_or(|zone| problem.sites[*place].zone == zone));
        near.map(|place| limited[place] / f64::from(weight(place))).max_by(f64::total_cmp)
    };
    let mut weights = Vec::from_iter((0..problem.sites.len()).map(weight));
    for place in small.iter().copied() {
        let level = level(Some(problem.sites[place].zone)).or_else(|| level(None));
        weights[place] = level.map_or(weight(place), |level| ((f64::from(goal(place)) / level) as u32).max(1));
    }
    let then = problem.shares(per_zone, |place| (weights[place], u32::MAX));
    let concession = |place: usize| Concession::TooSmall {
        node: problem.sites[place].id,
        fits: disks.capacity(place),
        share: wanted[place].round() as u32,
        weight: (!exceeds(&then, place)).then_some(weights[place]),
    };
    small.into_iter().map(concession).collect()
}

fn large_group(problem: &Problem, division: &Division) -> Option<Concession> {
    let size = |group: usize| division.group_of.iter().filter(|of| **of == Some(group)).count();
    let nodes = (0..division.count).map(size).max()?;
    (nodes >= 2 * problem.group_size?).then_some(Concession::LargeGroup { nodes })
}

fn strays(problem: &Problem, division: &Division) -> Option<Concession> {
    let is_stray = |members: &&Vec<usize>| {
        let mut groups = members.iter().filter_map(|place| division.group_of[*place]);
        groups.next().is_some_and(|first| groups.any(|other| other != first))
    };
    let partitions = problem.members.iter().filter(is_stray).count();
    (partitions > 0).then_some(Concession::Strays { partitions })
}

/// The node that is furthest above what its weight asks for, if the zones or the groups are the reason.
fn uneven(problem: &Problem, division: &Division, disks: &Disks) -> Option<Concession> {
    let by_weight = problem.shares(problem.replicas, |place| (problem.sites[place].weight, disks.limit(place)));
    let with_zones = problem.shares(problem.per_zone(), |place| (problem.sites[place].weight, disks.limit(place)));
    let ratio = |place: usize| f64::from(disks.held(place)) / by_weight[place];
    let reason = |place: usize| {
        let (held, by_zones) = (f64::from(disks.held(place)), with_zones[place] > UNEVEN_FROM * by_weight[place]);
        let by_groups = division.count > 1 && held > OVERLOAD_MAX * division.shares[place] + 1.0;
        (by_zones && held > UNEVEN_FROM * by_weight[place] + 1.0 || by_groups).then_some((place, by_zones))
    };
    let open = problem.staying().filter(|place| problem.sites[*place].receives() && by_weight[*place] > 0.0);
    let (place, by_zones) = open.filter_map(reason).max_by(|a, b| ratio(a.0).total_cmp(&ratio(b.0)))?;
    let percent = (100.0 * (ratio(place) - 1.0)).round() as u32;
    Some(Concession::Uneven { node: problem.sites[place].id, percent, by_zones })
}
