//! Choosing primaries so that every node leads its share of the partitions.
//!
//! A partition with three replicas counts as a third of a partition for each of them. A node's share is the sum of
//! these parts. There is always a solution in which every node leads its share, rounded up or down: giving each
//! partition to its candidates in equal parts meets all shares exactly, and a bipartite flow with whole bounds has a
//! whole solution. The search moves partitions along shortest paths from nodes that lead too many to nodes that lead
//! too few.

use super::primary_choice::with_primary_first;
use crate::cluster_state::ClusterState;
use crate::command::{Cause, Change};
use crate::heartbeats::Heartbeats;
use std::collections::{BTreeSet, VecDeque};
use types::{Configuration, NodeId, PartitionId};

/// Divisible by 1 to 9, so that shares of up to nine replicas are exact.
const PARTS: u64 = 2520;

/// Moves at most `moves_max` primaries towards an even load. Only partitions that serve take part, and only replicas
/// that are usable and up to date get them. Nodes in `avoid` get none.
///
/// A node's share doesn't depend on which replicas are behind. Under load, some follower is always behind for a moment.
/// If that changed the shares, primaries would move back and forth in a healthy cluster.
///
/// [Preferred](Heartbeats::preferred) nodes share all partitions that any of them can lead. The other nodes share the rest.
/// P79 (far nodes): a node in `far` keeps only the partitions that no other node can lead.
pub fn balance_primaries(
    state: &ClusterState,
    heartbeats: &Heartbeats,
    avoid: &BTreeSet<NodeId>,
    far: &BTreeSet<NodeId>,
    moves_max: usize,
) -> Option<Change> {
    let view = state.view()?;
    let ids: Vec<NodeId> = view.nodes.keys().copied().collect();
    let is_fit: Vec<bool> = view.nodes.values().map(|info| info.alive && !avoid.contains(&info.id)).collect();
    let preferred = heartbeats.preferred();
    let is_preferred: Vec<bool> = ids.iter().map(|node| preferred.contains(node)).collect();
    let mut start = Vec::new();
    let mut candidates = Vec::new();
    for (partition, configuration) in state.configurations() {
        let primary = ids.binary_search(&configuration.primary()?).ok()?;
        start.push(primary);
        let places = configuration.replicas.iter().filter_map(|node| ids.binary_search(node).ok());
        let could_lead = |place: &usize| {
            *place == primary || (is_fit[*place] && !state.out_of_service.contains_key(&(partition, ids[*place])))
        };
        let mut places: Vec<usize> = places.filter(could_lead).collect();
        if places.iter().any(|place| is_preferred[*place]) {
            places.retain(|place| is_preferred[*place]);
        } else if places.iter().any(|place| !far.contains(&ids[*place])) {
            places.retain(|place| !far.contains(&ids[*place]));
        }
        candidates.push(places);
    }
    // This check costs more than all the rest, so it is a closure that a balanced cluster never calls.
    let stays = |partition: usize| {
        let (id, configuration) = (PartitionId(partition as u32), &view.configurations[partition]);
        let primary = ids[start[partition]];
        let serves = heartbeats.behind(id, primary, configuration.term).is_some();
        !serves || !configuration.is_activated() || !state.is_usable(id, primary)
    };
    // A partition whose primary is no candidate goes to any of them first.
    let at_candidate = |(partition, (places, primary)): (usize, (&Vec<usize>, &usize))| match places.first() {
        Some(first) if !places.contains(primary) && !stays(partition) => *first,
        _ => *primary,
    };
    let gathered: Vec<usize> = candidates.iter().zip(&start).enumerate().map(at_candidate).collect();
    let target = balanced(&candidates, ids.len(), &gathered, stays);
    let is_up_to_date = |partition, configuration: &Configuration, node| {
        let behind = configuration.primary().and_then(|it| heartbeats.behind(partition, it, configuration.term));
        behind.is_some_and(|behind| !behind.contains(&node))
    };
    let placements: Vec<_> = state
        .configurations()
        .zip(start.iter().zip(&target))
        .filter(|(_, (from, to))| from != to)
        .filter(|((partition, configuration), (_, to))| is_up_to_date(*partition, configuration, ids[**to]))
        .take(moves_max)
        .map(|((partition, configuration), (_, to))| {
            let usable = |node| state.is_usable(partition, node);
            (partition, with_primary_first(&configuration.replicas, ids[*to], usable))
        })
        .collect();
    Change { placements, ..Change::new(view.epoch, Cause::Balance) }.if_any()
}

/// A first choice of primaries. Each partition goes to the candidate that leads the fewest so far. Of equals, the one
/// whose partitions have shared the fewest replicas with the other candidates is chosen, so that many nodes can take
/// over.
pub fn first_choice(candidates: &[Vec<usize>], nodes: usize) -> Vec<usize> {
    let mut led = vec![0u32; nodes];
    let mut beside = vec![0u32; nodes * nodes];
    let choose = |places: &Vec<usize>| {
        let shared = |place: usize| places.iter().map(|other| beside[place * nodes + other]).sum::<u32>();
        let primary = places.iter().copied().min_by_key(|place| (led[*place], shared(*place), *place));
        let primary = primary.unwrap_or_default();
        for other in places.iter().filter(|other| **other != primary) {
            beside[primary * nodes + other] += 1;
        }
        if let Some(count) = led.get_mut(primary) {
            *count += 1;
        }
        primary
    };
    candidates.iter().map(choose).collect()
}

/// Moves as few primaries as possible, from `start`, until every node leads its share, rounded up or down.
///
/// `candidates` has for each partition the indexes of the nodes that could lead it; there are `nodes` nodes. A
/// partition for which `stays` is true, or whose present primary is no candidate, keeps its primary.
pub fn balanced(candidates: &[Vec<usize>], nodes: usize, start: &[usize], stays: impl Fn(usize) -> bool) -> Vec<usize> {
    let mut shares = vec![0u64; nodes];
    let mut led = vec![0u64; nodes];
    for (places, primary) in candidates.iter().zip(start) {
        if !places.contains(primary) {
            continue;
        }
        led[*primary] += 1;
        for place in places {
            shares[*place] += PARTS / places.len() as u64;
        }
    }
    let least: Vec<u64> = shares.iter().map(|share| share / PARTS).collect();
    let most: Vec<u64> = shares.iter().map(|share| share.div_ceil(PARTS)).collect();
    if (0..nodes).all(|node| (least[node]..=most[node]).contains(&led[node])) {
        return start.to_vec();
    }
    let mut graph = Graph::new(candidates, nodes, start, stays);
    // First no node may lead too many, then none too few. The second step never undoes the first. A node that leads too
    // many gives partitions to those that lead too few, as long as there are any, which saves moves in the second step.
    for from in 0..nodes {
        while led[from] > most[from] {
            let is_below = |place: usize| led[place] < least[place];
            let to_below = if (0..nodes).any(is_below) { graph.shift(from, is_below, Direction::Away) } else { None };
            let to = to_below.or_else(|| graph.shift(from, |place| led[place] < most[place], Direction::Away));
            let Some(to) = to else { break };
            led[from] -= 1;
            led[to] += 1;
        }
    }
    for to in 0..nodes {
        while led[to] < least[to] {
            let Some(from) = graph.shift(to, |place| led[place] > least[place], Direction::Toward) else { break };
            led[from] -= 1;
            led[to] += 1;
        }
    }
    graph.primaries
}

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    /// The start of the path gives a partition away.
    Away,
    /// The start of the path gets a partition.
    Toward,
}

/// Which node leads each partition, and which nodes could.
struct Graph<'a> {
    candidates: &'a [Vec<usize>],
    primaries: Vec<usize>,
    nodes: usize,
    /// The partitions that each node leads and can give away.
    gives: Vec<BTreeSet<u32>>,
    /// At `a * nodes + b`: the first partition that `a` can give to `b`.
    steps: Vec<Option<u32>>,
}

impl<'a> Graph<'a> {
    fn new(candidates: &'a [Vec<usize>], nodes: usize, start: &[usize], stays: impl Fn(usize) -> bool) -> Graph<'a> {
        let (gives, steps) = (vec![BTreeSet::new(); nodes], vec![None; nodes * nodes]);
        let mut graph = Graph { candidates, primaries: start.to_vec(), nodes, gives, steps };
        for (partition, primary) in start.iter().enumerate() {
            if candidates[partition].contains(primary) && !stays(partition) {
                graph.add(partition, *primary);
            }
        }
        graph
    }

    /// From now on, `primary` can give the partition away.
    fn add(&mut self, partition: usize, primary: usize) {
        let number = partition as u32;
        self.gives[primary].insert(number);
        for other in self.candidates[partition].iter().filter(|other| **other != primary) {
            let step = &mut self.steps[primary * self.nodes + other];
            *step = Some(step.map_or(number, |first| first.min(number)));
        }
    }

    /// Gives a partition to another node that could lead it.
    fn hand_over(&mut self, partition: usize, to: usize) {
        let from = std::mem::replace(&mut self.primaries[partition], to);
        let number = partition as u32;
        self.gives[from].remove(&number);
        for other in self.candidates[partition].iter().filter(|other| **other != from) {
            let step = &mut self.steps[from * self.nodes + other];
            if *step == Some(number) {
                let could_lead = |given: &&u32| self.candidates[**given as usize].contains(other);
                *step = self.gives[from].iter().find(could_lead).copied();
            }
        }
        self.add(partition, to);
    }

    /// Moves one partition along each step of a shortest path from `start` to a node that `accepts`, and returns that
    /// node.
    fn shift(&mut self, start: usize, accepts: impl Fn(usize) -> bool, direction: Direction) -> Option<usize> {
        let nodes = self.nodes;
        let edge = |from: usize, to: usize| match direction {
            Direction::Away => self.steps[from * nodes + to],
            Direction::Toward => self.steps[to * nodes + from],
        };
        let mut came_from: Vec<Option<usize>> = vec![None; nodes];
        let mut queue = VecDeque::from([start]);
        let mut end = None;
        while let Some(at) = queue.pop_front() {
            if at != start && accepts(at) {
                end = Some(at);
                break;
            }
            for (next, from) in came_from.iter_mut().enumerate() {
                if next != start && from.is_none() && edge(at, next).is_some() {
                    *from = Some(at);
                    queue.push_back(next);
                }
            }
        }
        let end = end?;
        let (mut at, mut path) = (end, Vec::new());
        while at != start {
            let before = came_from[at]?;
            path.push((edge(before, at)?, if direction == Direction::Away { at } else { before }));
            at = before;
        }
        for (partition, to) in path {
            self.hand_over(partition as usize, to);
        }
        Some(end)
    }
}

/// Puts each partition's primary first. The second replica is the first to take over, so the second places of a node's
/// partitions are spread over many nodes.
pub fn spread_seconds(candidates: Vec<Vec<usize>>, primaries: &[usize], nodes: usize) -> Vec<Vec<usize>> {
    let mut seconds = vec![0u32; nodes * nodes];
    candidates
        .into_iter()
        .zip(primaries)
        .map(|(mut places, primary)| {
            places.sort_by_key(|place| (place != primary, seconds[primary * nodes + place], *place));
            if let Some(second) = places.get(1) {
                seconds[primary * nodes + second] += 1;
            }
            places
        })
        .collect()
}
