//! P65 (groups): the groups that the leader remembers, and how they divide the partitions.
//!
//! Groups are not in the replicated state. The leader passes them on in its [notes](crate::notes). Without notes, the nodes
//! that are linked by partitions are taken for a group.

use super::disks::Disks;
use super::problem::{Life, Problem, Site};
use super::quotas::{self, Member, Shape};
use super::{grouping, homes};
use std::collections::BTreeMap;
use types::{Duty, NodeId};

/// A change of free space that alters the shares by less than this part changes neither the groups nor their numbers of partitions.
const SHARE_TOLERANCE: f64 = 0.05;
/// Moves change the shares too: a node that gets a large partition has room for fewer others. If the groups followed that without
/// end, the partition could go back and forth. So they follow only this often, until the nodes, the disks or the data change.
const REVISIONS_MAX: usize = 4;
/// A cordoned node keeps its share unless it holds far less. So a cordon by itself moves nothing.
const CORDONED_SLACK: f64 = 1.5;
/// Turns a share into a weight.
const WEIGHT_PER_REPLICA: f64 = 1_000.0;

/// The groups of the last plan.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Groups {
    /// Nodes that have been together for longest are next to each other.
    nodes: Vec<Vec<NodeId>>,
    basis: Option<Basis>,
}

/// The inputs from which the groups were formed.
#[derive(Clone, PartialEq, Debug)]
struct Basis {
    shape: Shape,
    nodes: Vec<(Described, Member)>,
    /// The space of each node, and the size of all partitions. No move changes them.
    bytes: Vec<f64>,
    /// How often only the shares have changed.
    revisions: usize,
}

/// A node with its weight and its duty.
type Described = (NodeId, u32, Duty);

/// The groups for one plan. Without groups, all nodes and partitions are in group 0.
#[derive(Debug)]
pub(super) struct Division {
    pub(super) count: usize,
    /// By place; `None` for a node that leaves.
    pub(super) group_of: Vec<Option<usize>>,
    /// By partition: the group that should hold all its replicas.
    pub(super) homes: Vec<usize>,
    /// By place: what the node would hold without groups, and its weight within its group.
    pub(super) shares: Vec<f64>,
    pub(super) weights: Vec<u32>,
}

impl Division {
    /// The partitions of each group.
    pub(super) fn partitions(&self) -> Vec<Vec<usize>> {
        let mut partitions = vec![Vec::new(); self.count];
        self.homes.iter().enumerate().for_each(|(partition, home)| partitions[*home].push(partition));
        partitions
    }
}

impl Groups {
    /// Rebuilds the groups from the result of [`Groups::numbers`].
    pub fn from_numbers(numbers: impl Iterator<Item = (NodeId, u32)>) -> Groups {
        let mut nodes: BTreeMap<u32, Vec<NodeId>> = BTreeMap::new();
        numbers.for_each(|(node, number)| nodes.entry(number).or_default().push(node));
        Groups { nodes: nodes.into_values().collect(), basis: None }
    }

    /// Each node's group, counted from 1. Empty unless there are several groups.
    pub fn numbers(&self) -> BTreeMap<NodeId, u32> {
        let several = (1..).zip(&self.nodes).filter(|_| self.nodes.len() > 1);
        several.flat_map(|(number, nodes)| nodes.iter().map(move |node| (*node, number))).collect()
    }

    /// Brings the groups up to date.
    pub(super) fn divide(&mut self, problem: &Problem, disks: &Disks) -> Division {
        let problem = &self.without_successors(problem, disks);
        let shares = |limit: &dyn Fn(usize) -> u32| {
            problem.shares(problem.per_zone(), |place| {
                let (site, held) = (&problem.sites[place], f64::from(disks.held(place)));
                let most = if site.duty == Duty::Cordoned { (held * CORDONED_SLACK) as u32 + 1 } else { u32::MAX };
                (site.weight, limit(place).min(most))
            })
        };
        let mut division = Division {
            count: 1,
            group_of: problem.sites.iter().map(|site| site.stays().then_some(0)).collect(),
            homes: vec![0; problem.members.len()],
            shares: shares(&|place| disks.limit(place)),
            weights: problem.sites.iter().map(|site| site.weight).collect(),
        };
        let Some(least) = problem.group_size else {
            *self = Groups::default();
            return division;
        };
        let shape = Shape {
            partitions: problem.members.len(),
            replicas: problem.replicas,
            per_zone: problem.per_zone(),
            least,
            zones_are_hosts: problem.zones_are_hosts,
        };
        let places: Vec<usize> = problem.staying().collect();
        let (members, groups) = self.follow(problem, disks, shape, &places, &division.shares);
        if groups.len() <= 1 {
            return division;
        }
        let by_weight = shares(&|_| u32::MAX);
        for (group, indexes) in groups.iter().enumerate() {
            for place in indexes.iter().map(|index| places[*index]) {
                division.group_of[place] = Some(group);
                division.weights[place] = (by_weight[place] * WEIGHT_PER_REPLICA).round() as u32;
            }
        }
        // P66 (room): disks count only if some partition has to change its group anyway. So free space alone starts no move.
        let unlimited =
            Vec::from_iter(members.iter().zip(&places).map(|(it, place)| Member { share: by_weight[*place], ..*it }));
        let homes = |members| homes::assign(problem, &division.group_of, quotas::divide(members, shape, &groups));
        let is_at_home = |(members, home): (&Vec<usize>, &usize)| {
            members.iter().all(|place| division.group_of[*place].is_none_or(|group| group == *home))
        };
        let settled = Some(homes(&unlimited)).filter(|homes| problem.members.iter().zip(homes).all(is_at_home));
        (division.count, division.homes) = (groups.len(), settled.unwrap_or_else(|| homes(&members)));
        division
    }

    /// P82 (relief): a new node waits for a dead node of its zone to be given up, and then takes its place. Until then it gets no share
    /// and no group, because it would have to pass on what it got. It doesn't wait if a nearly full disk needs relief.
    fn without_successors(&mut self, problem: &Problem, disks: &Disks) -> Problem {
        let (sites, mut without) = (&problem.sites, problem.clone());
        let is_urgent = sites.iter().any(|site| site.life == Life::Alive && site.is_low);
        let is_new = |place: &usize| {
            sites[*place].receives()
                && disks.held(*place) == 0
                && !self.nodes.iter().flatten().any(|it| *it == sites[*place].id)
        };
        let mut new = Vec::from_iter((0..sites.len()).filter(is_new));
        let is_missed =
            |place: &usize| disks.held(*place) > 0 && (!sites[*place].stays() || sites[*place].life == Life::Away);
        let mut missed = Vec::from_iter((0..sites.len()).filter(is_missed).map(|place| sites[place]));
        missed.sort_by_key(Site::stays);
        // P91 (hosts): a machine is often replaced by one with another address.
        let is_on_new_host = |place: &usize| {
            let is_beside = |other: &usize| sites[*other].zone == sites[*place].zone;
            problem.zones_are_hosts && (0..sites.len()).filter(is_beside).all(|other| disks.held(other) == 0)
        };
        for old in missed {
            let beside = new.iter().position(|place| sites[*place].zone == old.zone);
            let Some(nth) = beside.or_else(|| new.iter().position(is_on_new_host)) else { continue };
            let successor = &mut without.sites[new.remove(nth)];
            if !old.stays() {
                self.nodes.iter_mut().flatten().filter(|node| **node == old.id).for_each(|node| *node = successor.id);
            } else if !is_urgent {
                successor.life = Life::Gone;
            }
        }
        without
    }

    /// Regroups the nodes if the inputs have changed. Returns the nodes at `places`, and the groups as indexes into that list.
    fn follow(
        &mut self,
        problem: &Problem,
        disks: &Disks,
        shape: Shape,
        places: &[usize],
        shares: &[f64],
    ) -> (Vec<Member>, Vec<Vec<usize>>) {
        let member = |place: usize| Member { zone: problem.sites[place].zone, share: shares[place] };
        let describe = |site: &Site| (site.id, site.weight, site.duty);
        let now = Vec::from_iter(places.iter().map(|place| (describe(&problem.sites[*place]), member(*place))));
        let indexes: BTreeMap<NodeId, usize> =
            now.iter().enumerate().map(|(index, ((id, ..), _))| (*id, index)).collect();
        let known = |nodes: &Vec<NodeId>| Vec::from_iter(nodes.iter().filter_map(|node| indexes.get(node).copied()));
        let mut groups: Vec<Vec<usize>> = self.nodes.iter().map(known).filter(|group| !group.is_empty()).collect();
        let data_bytes = problem.bytes.iter().map(|bytes| *bytes as f64).sum();
        let bytes = places.iter().map(|place| disks.known_space_bytes(*place) as f64).chain([data_bytes]).collect();
        let mut basis = Basis { shape, nodes: now, bytes, revisions: 0 };
        if let Some(then) = self.basis.as_ref().filter(|then| then.shape == shape && then.nodes().eq(basis.nodes())) {
            if are_alike(then.bytes.iter().copied(), basis.bytes.iter().copied()) {
                basis.revisions = then.revisions + 1;
            }
            if are_alike(then.members().map(|it| it.share), basis.members().map(|it| it.share))
                || basis.revisions > REVISIONS_MAX
            {
                return (then.members().collect(), groups);
            }
        }
        if groups.is_empty() {
            groups = linked(problem, places);
        }
        let members = Vec::from_iter(basis.members());
        groups = grouping::regroup(&members, shape, groups);
        self.nodes =
            groups.iter().map(|group| group.iter().map(|index| problem.sites[places[*index]].id).collect()).collect();
        self.basis = Some(basis);
        (members, groups)
    }
}

impl Basis {
    /// Each node with its zone.
    fn nodes(&self) -> impl Iterator<Item = (Described, usize)> {
        self.nodes.iter().map(|(described, member)| (*described, member.zone))
    }

    fn members(&self) -> impl Iterator<Item = Member> {
        self.nodes.iter().map(|(_, member)| *member)
    }
}

fn are_alike(then: impl Iterator<Item = f64>, now: impl Iterator<Item = f64>) -> bool {
    then.zip(now).all(|(then, now)| (then - now).abs() <= SHARE_TOLERANCE * then)
}

/// The sets of nodes that partitions link, as indexes of `places`. Nodes without replicas are in none.
fn linked(problem: &Problem, places: &[usize]) -> Vec<Vec<usize>> {
    // Each node has the index of one node of its set.
    let mut labels: Vec<Option<usize>> = vec![None; places.len()];
    for members in &problem.members {
        let mut common = None;
        for index in members.iter().filter_map(|place| places.binary_search(place).ok()) {
            let own = *labels[index].get_or_insert(index);
            let common = *common.get_or_insert(own);
            if own != common {
                labels.iter_mut().flatten().filter(|label| **label == own).for_each(|label| *label = common);
            }
        }
    }
    let mut sets: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (index, label) in labels.into_iter().enumerate() {
        label.into_iter().for_each(|label| sets.entry(label).or_default().push(index));
    }
    sets.into_values().collect()
}
