//! The states in which the leader can see a storage node.
//!
//! The view only says *alive* or *dead*. The other states exist in the leader's memory, and a node can be in several of them.
//!
//! | State | Cause | Consequence |
//! | --- | --- | --- |
//! | gone | dead for at least `replace-after` | its replicas are rebuilt on other nodes |
//! | held back | silent, with so many others that the leader itself may be cut off | stays alive until there is evidence of its death |
//! | doubtful | held back, or gravely sick | is replaced as primary wherever a majority without doubtful nodes exists |
//! | avoided | restarts or stalls often, has a nearly full disk, or is gravely sick | hands its primaries to better replicas |
//! | far | much slower to reach a majority than other replicas, and no preferred primary | loses its primaries in balancing |
//! | catching up | one of its replicas has been behind for more than a moment | keeps its primaries, and gets more only if no other replica can lead |
//! | avoided in rebalancing | avoided, far, held back, or most witnesses can't reach it | gets no primaries from balancing |
//!
//! - A gone node is dead in the view, and a held-back node is alive. The other states don't depend on the view, but matter only for a
//!   node that is alive there.
//! - A *gravely sick* node is disabled or unreachable. It is marked dead, unless one of its partitions lacks a healthy majority.
//! - A *better* replica is usable, up to date and not avoided. If there is none, an avoided node stays the primary, and can become the
//!   primary in a failover. In any case it takes over a stuck partition whose missing entries it has.
//! - When a partition's members change, a node that is avoided in rebalancing is the primary only if every usable, up-to-date member
//!   is in that state.
//! - Of all these causes, only death and a nearly full disk keep a node from receiving replicas.
//!
//! [`crate::failure_detector`] decides when a silent node is dead, and [`crate::sickness`] when a sick node counts as dead.

use super::Leader;
use crate::cluster_state::ClusterState;
use crate::distances::Far;
use std::collections::BTreeSet;
use types::NodeId;

impl Leader {
    /// Nodes that have been dead for so long that their replicas are rebuilt on other nodes.
    pub fn gone(&self, now_ms: u64, state: &ClusterState) -> BTreeSet<NodeId> {
        let after_ms = self.replace_after_ms(state);
        let is_gone = |since_ms: &u64| now_ms.saturating_sub(*since_ms) >= after_ms;
        let dead = state.nodes().filter(|node| !node.alive).map(|node| node.id);
        dead.filter(|node| self.dead_since_ms.get(node).is_some_and(is_gone)).collect()
    }

    /// How long a node must be dead before its replicas are rebuilt on other nodes.
    pub fn replace_after_ms(&self, state: &ClusterState) -> u64 {
        state.policy().replace_after_ms.unwrap_or(self.settings.replace_after_ms)
    }

    /// Silent nodes that are too many at once to be declared dead without evidence. P19 (failover).
    pub fn held_back(&self) -> &BTreeSet<NodeId> {
        &self.held_back
    }

    /// The nodes whose disks are nearly full. Gravely sick nodes are left out: a node that has lost its directory reports low space
    /// too, but for another reason.
    pub fn low_space(&self, now_ms: u64) -> BTreeSet<NodeId> {
        &self.heartbeats.low_space() - &self.sicknesses.grave(now_ms)
    }

    /// P79 (far nodes): the nodes that should lead nothing because of their lines.
    pub fn far(&self) -> BTreeSet<NodeId> {
        let is_preferred = |node: &NodeId| self.heartbeats.report(*node).is_some_and(|report| report.is_preferred);
        self.distances.far().keys().copied().filter(|node| !is_preferred(node)).collect()
    }

    /// One line for operators about each living node that is far.
    pub fn far_notices(&self, state: &ClusterState) -> Vec<String> {
        let relieved = self.far();
        let notice = |(node, far): (&NodeId, &Far)| {
            let address = &state.node(*node).filter(|info| info.alive)?.address;
            if !far.is_current {
                return relieved.contains(node).then(|| format!("{node} ({address}) is no longer far from other nodes, and leads partitions again within a minute"));
            }
            let [reach_ms, best_ms] = [far.reach_us, far.best_reach_us].map(|us| us.div_ceil(1_000));
            let effect = match relieved.contains(node) {
                true => "so they lead its partitions",
                false => "but it is a preferred primary, so writes wait that long",
            };
            Some(format!(
                "{node} ({address}) needs {reach_ms} ms to reach a majority, and other nodes {best_ms} ms, {effect}; unless it is meant \
                 to be far away, check its network"
            ))
        };
        self.distances.far().iter().filter_map(notice).collect()
    }

    pub(super) fn doubtful(&self, now_ms: u64) -> BTreeSet<NodeId> {
        &self.held_back | &self.sicknesses.grave(now_ms)
    }

    pub(super) fn avoided(&self, now_ms: u64) -> BTreeSet<NodeId> {
        let mut avoided = self.backoff.avoided(now_ms);
        avoided.extend(self.sicknesses.stalling(now_ms));
        avoided.extend(self.heartbeats.low_space());
        avoided.extend(self.sicknesses.grave(now_ms));
        avoided
    }

    pub(super) fn avoided_in_rebalancing(&self, now_ms: u64) -> BTreeSet<NodeId> {
        self.avoided(now_ms)
            .into_iter()
            .chain(self.held_back.iter().copied())
            .chain(self.sicknesses.accused())
            .chain(self.far())
            .collect()
    }
}
