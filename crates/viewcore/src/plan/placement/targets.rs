//! What a placement has to reach: the number of replicas that each partition gets on nodes that can receive some, the
//! number that may share a zone, and the number that each node holds.

use crate::plan::weighted_shares::{WeightedNode, fill};
use std::collections::BTreeMap;

/// What every placement on these nodes has to reach. All lists of nodes are indexed like the list of [`Holder`]s.
pub(super) struct Targets {
    /// Replicas per partition, at least 1.
    pub(super) replicas: usize,
    /// Each node's zone, numbered from 0 without gaps.
    pub(super) zones: Vec<usize>,
    /// Whether a node is *open*: it may receive replicas and does not leave.
    pub(super) open: Vec<bool>,
    /// The fewest partitions that each node should hold; 0 for nodes that are not open.
    pub(super) least: Vec<u32>,
    /// The most partitions that each node should hold; 0 for nodes that are not open.
    pub(super) most: Vec<u32>,
    pub(super) partitions: Vec<PartitionTarget>,
}

/// What one partition should get.
pub(super) struct PartitionTarget {
    /// The nodes that hold a replica now.
    pub(super) now: Vec<usize>,
    /// The nodes in `now` that keep their replica, because they neither receive nor leave.
    pub(super) pinned: Vec<usize>,
    /// Leaving nodes that keep their replica nevertheless, because there are too few other nodes.
    pub(super) kept: Vec<usize>,
    /// The number of replicas that it should have on open nodes.
    pub(super) wanted: usize,
    /// The number of replicas that may share a zone: as few as the open nodes and the pinned replicas allow.
    pub(super) per_zone_max: usize,
}

impl Targets {
    pub(super) fn new(nodes: &[Holder], current: &[Vec<usize>], replicas: usize) -> Self {
        let mut numbers = BTreeMap::new();
        for node in nodes {
            let next = numbers.len();
            numbers.entry(node.zone).or_insert(next);
        }
        let zones: Vec<usize> = nodes.iter().map(|node| numbers[&node.zone]).collect();
        let open: Vec<bool> = nodes.iter().map(|node| node.receives && !node.leaves).collect();
        let mut zone_sizes = vec![0; numbers.len()];
        for (zone, _) in zones.iter().zip(&open).filter(|(_, open)| **open) {
            zone_sizes[*zone] += 1;
        }
        let replicas = replicas.max(1);
        let spread = Spread::new(zone_sizes, replicas);
        let partitions: Vec<PartitionTarget> =
            current.iter().map(|places| PartitionTarget::new(nodes, places, replicas, &zones, &spread)).collect();
        let mut targets =
            Self { replicas, least: vec![0; nodes.len()], most: vec![0; nodes.len()], zones, open, partitions };
        targets.share(nodes, numbers.len());
        targets
    }

    /// Whether the present placement reaches the goal, so that nothing has to move.
    pub(super) fn are_met(&self) -> bool {
        let mut loads = vec![0; self.zones.len()];
        for target in &self.partitions {
            let in_zone = |zone| target.now.iter().filter(|place| self.zones[**place] == zone).count();
            let mut placed = 0;
            for place in target.now.iter().copied().filter(|place| self.open[*place]) {
                if in_zone(self.zones[place]) > target.per_zone_max {
                    return false;
                }
                placed += 1;
                loads[place] += 1;
            }
            // Other replicas are on nodes that have to give them up.
            if placed != target.wanted || target.now.len() != target.pinned.len() + placed {
                return false;
            }
        }
        let shares = self.least.iter().zip(&self.most);
        loads.iter().zip(shares).all(|(load, (least, most))| (least..=most).contains(&load))
    }

    /// Sets the share of each open node. Pinned replicas take room from their zones.
    fn share(&mut self, nodes: &[Holder], zones: usize) {
        // First the sums over all partitions as if nothing were pinned, then what the pinned replicas take from them.
        let (mut total, mut node_sum, mut zone_sum) = (0, 0, 0);
        let (mut node_taken, mut zone_taken) = (vec![0usize; zones], vec![0usize; zones]);
        for target in self.partitions.iter().filter(|target| target.wanted > 0) {
            let room = target.wanted.min(target.per_zone_max);
            total += target.wanted;
            node_sum += 1;
            zone_sum += room;
            for (nth, place) in target.pinned.iter().enumerate() {
                let zone = self.zones[*place];
                if !target.pinned[..nth].iter().any(|before| self.zones[*before] == zone) {
                    let left =
                        target.wanted.min(target.per_zone_max.saturating_sub(target.pinned_in(zone, &self.zones)));
                    zone_taken[zone] += room - left;
                    node_taken[zone] += usize::from(left == 0);
                }
            }
        }
        let open: Vec<usize> = (0..nodes.len()).filter(|place| self.open[*place]).collect();
        let weighted: Vec<WeightedNode> = open
            .iter()
            .map(|place| WeightedNode { zone: self.zones[*place], weight: nodes[*place].weight.max(1) })
            .collect();
        let node_cap = |place: &usize| (node_sum - node_taken[self.zones[*place]]).min(nodes[*place].limit as usize);
        let node_caps: Vec<f64> = open.iter().map(|place| node_cap(place) as f64).collect();
        let zone_caps: Vec<f64> = zone_taken.iter().map(|taken| (zone_sum - taken) as f64).collect();
        // The shares come from a bisection, so whole numbers are only met approximately.
        for (place, share) in open.into_iter().zip(fill(&weighted, total as f64, &node_caps, &zone_caps)) {
            self.least[place] = (share + 1e-6).floor() as u32;
            self.most[place] = (share - 1e-6).ceil() as u32;
        }
    }
}

impl PartitionTarget {
    fn new(nodes: &[Holder], places: &[usize], replicas: usize, zones: &[usize], spread: &Spread) -> Self {
        let mut now: Vec<usize> = places.iter().copied().filter(|place| *place < nodes.len()).collect();
        now.sort_unstable();
        now.dedup();
        let mut leaving: Vec<usize> = now.iter().copied().filter(|place| nodes[*place].leaves).collect();
        let mut pinned: Vec<usize> =
            now.iter().copied().filter(|place| !nodes[*place].leaves && !nodes[*place].receives).collect();
        // If there are too many replicas, pinned ones go first: their nodes may be dead.
        let surplus = now.len().saturating_sub(replicas).saturating_sub(leaving.len());
        pinned.drain(..surplus.min(pinned.len()));
        let wanted = (replicas - pinned.len()).min(spread.open);
        // If a replica has to stay on a leaving node, every open node already has one. Then prefer zones with few open
        // nodes.
        leaving.sort_by_key(|place| (spread.zone_sizes[zones[*place]], *place));
        let kept = leaving.into_iter().take(replicas - pinned.len() - wanted).collect();
        let mut target = Self { now, pinned, kept, wanted, per_zone_max: 1 };
        target.per_zone_max = spread.per_zone_max(&target, zones);
        target
    }

    fn pinned_in(&self, zone: usize, zones: &[usize]) -> usize {
        self.pinned.iter().filter(|place| zones[**place] == zone).count()
    }
}

/// How replicas can be spread over the zones of open nodes.
struct Spread {
    open: usize,
    zone_sizes: Vec<usize>,
    /// How many replicas of a partition can be placed with at most 0, 1, 2, … of them in a zone.
    places: Vec<usize>,
}

impl Spread {
    fn new(zone_sizes: Vec<usize>, replicas: usize) -> Self {
        let places = (0..=replicas.min(zone_sizes.iter().sum()))
            .map(|most| zone_sizes.iter().map(|size| *size.min(&most)).sum());
        Self { open: zone_sizes.iter().sum(), places: places.collect(), zone_sizes }
    }

    /// The lowest limit of replicas per zone with which all wanted replicas can be placed beside the pinned ones.
    fn per_zone_max(&self, target: &PartitionTarget, zones: &[usize]) -> usize {
        let fits = |most: usize| {
            let all = self.places.get(most).copied().unwrap_or(self.open);
            let taken: usize = target
                .pinned
                .iter()
                .enumerate()
                .filter(|(nth, place)| !target.pinned[..*nth].iter().any(|before| zones[*before] == zones[**place]))
                .map(|(_, place)| {
                    let zone = zones[*place];
                    let size = self.zone_sizes[zone];
                    size.min(most) - size.min(most.saturating_sub(target.pinned_in(zone, zones)))
                })
                .sum();
            all - taken >= target.wanted
        };
        // Everything fits if all replicas may share a zone.
        let most = target.pinned.len() + target.wanted;
        (1..most).find(|most| fits(*most)).unwrap_or(most.max(1))
    }
}

/// A node, as the planner sees it. This module refers to a node by its *place*: its index in the list of holders.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Holder {
    /// Nodes of the same zone have the same number.
    pub zone: usize,
    /// Its share relative to the other nodes; 0 counts as 1.
    pub weight: u32,
    /// The most replicas that it should hold, whatever its weight.
    pub limit: u32,
    /// Whether it may receive replicas.
    pub receives: bool,
    /// Whether it has to give all its replicas away, because it is drained, removed or gone for good. Then it receives
    /// none.
    pub leaves: bool,
}
