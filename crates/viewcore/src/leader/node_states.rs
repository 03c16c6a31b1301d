//! What the leader can think of a storage node.
//!
//! The view only says *alive* or *dead*. The other states exist in the leader's memory, and a node can be in several of them.
//!
//! | State | The view says | Cause | Consequence |
//! | --- | --- | --- | --- |
//! | gone | dead | dead for longer than `replace-after` | its replicas are rebuilt on other nodes |
//! | held back | alive | silent, but so many nodes are that the leader may be the one that is cut off | not declared dead without evidence |
//! | doubtful | alive | held back, or too sick to work | loses its primaries, where another replica can take over |
//! | avoided | alive | restarts or stalls often, has a nearly full disk, or is too sick to work | leads only if no other replica can |
//! | without new work | alive | avoided, held back, or its witnesses can't reach it | gets no replicas or primaries from rebalancing |
//!
//! [`crate::failure_detector`] decides when a silent node is dead, and [`crate::sickness`] when a sick node counts as dead.

use super::Leader;
use crate::cluster_state::ClusterState;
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

    /// The nodes whose disks are nearly full. One that has lost its directory has no room either, but for another reason.
    pub fn low_space(&self, now_ms: u64) -> BTreeSet<NodeId> {
        &self.heartbeats.low_space() - &self.sicknesses.grave(now_ms)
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

    pub(super) fn without_new_work(&self, now_ms: u64) -> BTreeSet<NodeId> {
        self.avoided(now_ms)
            .into_iter()
            .chain(self.held_back.iter().copied())
            .chain(self.sicknesses.accused())
            .collect()
    }
}
