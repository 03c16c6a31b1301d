//! P79 (far nodes): the round trips between storage nodes, and which nodes are too far away to lead.
//!
//! A write takes as long as its primary needs to reach a majority. That time is a replica's *reach*. A node is *far* if each of its
//! partitions has a replica with a much shorter reach. If all lines are long, no node is far.

use crate::cluster_state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use types::NodeId;

/// A node becomes far if its reach exceeds this many times the best one, plus [`MARGIN_US`]. It stays far down to two thirds of
/// that.
const TIMES: u64 = 3;
const MARGIN_US: u64 = 20_000;
/// A node that has come near counts as far for this much longer. So a line that keeps changing moves no partitions back and forth.
const HOLD_MS: u64 = 60_000;
const REVIEW_PAUSE_MS: u64 = 1_000;

/// A node that is far, with the figures of one of its partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Far {
    pub reach_us: u32,
    /// That of the best replica.
    pub best_reach_us: u32,
    /// When this was last so.
    seen_ms: u64,
    /// It was still so at the last review.
    pub is_current: bool,
}

/// What one leader knows about the lines. The lines of a dead node keep their last times, so a failure changes nothing here.
#[derive(Clone, Debug, Default)]
pub struct Distances {
    /// By the reporting node and its peer.
    round_trips_us: BTreeMap<(NodeId, NodeId), u32>,
    far: BTreeMap<NodeId, Far>,
    next_review_ms: u64,
}

impl Distances {
    pub(crate) fn report(&mut self, node: NodeId, round_trips_us: &[(NodeId, u32)], state: &ClusterState) {
        let known = round_trips_us.iter().filter(|(peer, _)| *peer != node && state.node(*peer).is_some());
        self.round_trips_us.extend(known.map(|(peer, us)| ((node, *peer), *us)));
    }

    /// Both ends measure the same line. If they differ, one of them has not noticed a change yet, and the shorter time counts.
    fn between(&self, a: NodeId, b: NodeId) -> Option<u32> {
        [(a, b), (b, a)].iter().filter_map(|pair| self.round_trips_us.get(pair)).min().copied()
    }

    /// `None` unless the lines to all other replicas are known.
    fn reach_us(&self, node: NodeId, replicas: &[NodeId]) -> Option<u32> {
        let times = replicas.iter().map(|other| if *other == node { Some(0) } else { self.between(node, *other) });
        let mut times: Vec<u32> = times.collect::<Option<_>>()?;
        times.sort_unstable();
        times.get(replicas.len() / 2).copied()
    }

    /// Finds the far nodes. Must be called several times per second.
    pub(crate) fn review(&mut self, state: &ClusterState, now_ms: u64) {
        if now_ms < self.next_review_ms {
            return;
        }
        self.next_review_ms = now_ms + REVIEW_PAUSE_MS;
        self.round_trips_us.retain(|(from, to), _| state.node(*from).is_some() && state.node(*to).is_some());
        self.far.retain(|node, far| now_ms < far.seen_ms + HOLD_MS && state.node(*node).is_some());
        self.far.values_mut().for_each(|far| far.is_current = false);
        if self.round_trips_us.values().all(|us| 2 * u64::from(*us) <= MARGIN_US) {
            return;
        }
        let (mut far, mut near) = (BTreeMap::new(), BTreeSet::new());
        for (_, configuration) in state.configurations() {
            let replicas = &configuration.replicas;
            let reaches: Vec<_> =
                replicas.iter().filter_map(|node| Some((*node, self.reach_us(*node, replicas)?))).collect();
            let best_reach_us = reaches.iter().map(|(_, us)| *us).min().unwrap_or(0);
            for (node, reach_us) in reaches {
                let limit_us = TIMES * u64::from(best_reach_us) + MARGIN_US;
                if u64::from(reach_us) > if self.far.contains_key(&node) { limit_us * 2 / 3 } else { limit_us } {
                    far.insert(node, Far { reach_us, best_reach_us, seen_ms: now_ms, is_current: true });
                } else {
                    near.insert(node);
                }
            }
        }
        self.far.extend(far.into_iter().filter(|(node, _)| !near.contains(node)));
    }

    pub fn far(&self) -> &BTreeMap<NodeId, Far> {
        &self.far
    }

    /// The round trip between each two nodes that share a partition, the shortest first.
    pub fn lines_us(&self, state: &ClusterState) -> Vec<(u32, NodeId, NodeId)> {
        let mut pairs = BTreeSet::new();
        for replicas in state.configurations().map(|(_, configuration)| &configuration.replicas) {
            pairs.extend(replicas.iter().flat_map(|a| replicas.iter().filter(move |b| a < *b).map(move |b| (*a, *b))));
        }
        let mut lines: Vec<_> = pairs.into_iter().filter_map(|(a, b)| Some((self.between(a, b)?, a, b))).collect();
        lines.sort_unstable();
        lines
    }
}
