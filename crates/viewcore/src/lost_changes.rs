//! P20 (node registration): detects that the viewleaders have lost changes.
//!
//! That happens when they are restored from an old backup. Some storage nodes have then seen later epochs. If the group went on, it
//! would use terms a second time, so it must stop all changes. But one damaged data directory must not be able to stop a healthy group.
//! So the leader accepts the claim only if two nodes make it, or if there is only one node.
//!
//! Any process can register as a new node. So once there is a partition map, only nodes that vote on a partition count.

use crate::cluster_state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use types::{Duty, Epoch, NodeId};

/// How long a claim counts. A refused node repeats its registration several times per second.
const CLAIM_VALID_MS: u64 = 5_000;
/// After a first claim, the leader changes nothing for this long, so that a second node can confirm it.
const CONFIRMATION_MS: u64 = 1_000;

/// The nodes whose claims count.
fn credible_nodes(state: &ClusterState) -> BTreeSet<NodeId> {
    if state.view().is_some_and(|view| view.has_map()) {
        let voters = state.configurations().flat_map(|(_, now)| now.replicas.iter().chain(&now.prior));
        voters.copied().collect()
    } else {
        state.nodes().filter(|info| info.duty != Duty::Removed).map(|info| info.id).collect()
    }
}

/// Which nodes have seen later epochs than the group's.
#[derive(Clone, Debug, Default)]
pub(crate) struct LostChanges {
    claims: BTreeMap<NodeId, Claim>,
}

#[derive(Clone, Copy, Debug)]
struct Claim {
    seen: Epoch,
    first_ms: u64,
    last_ms: u64,
}

impl LostChanges {
    /// Records what a node claims. If that proves a loss, returns the reason to stop all changes.
    pub(crate) fn claim(&mut self, now_ms: u64, node: NodeId, seen: Epoch, state: &ClusterState) -> Option<String> {
        let ours = state.epoch();
        let members = credible_nodes(state);
        if !members.contains(&node) {
            return None;
        }
        self.claims.retain(|_, claim| now_ms.saturating_sub(claim.last_ms) <= CLAIM_VALID_MS && claim.seen > ours);
        let first_ms = self.claims.get(&node).map_or(now_ms, |claim| claim.first_ms);
        self.claims.insert(node, Claim { seen, first_ms, last_ms: now_ms });
        if self.claims.len() < members.len().min(2) {
            return None;
        }
        let nodes: Vec<String> = self.claims.keys().map(NodeId::to_string).collect();
        let newest = self.claims.values().map(|claim| claim.seen).max().unwrap_or(seen);
        Some(format!(
            "the viewleaders have lost changes: they are at epoch {}, but epoch {} was seen by {}. All changes are stopped. \
             Stop the viewleaders and restore their newest data directories. If those are gone, use `dhtctl recover \
             --lost-changes`",
            ours.0,
            newest.0,
            nodes.join(" and ")
        ))
    }

    /// Whether a claim is so new that other nodes had no time to confirm it.
    pub(crate) fn awaits_confirmation(&self, now_ms: u64) -> bool {
        self.claims.values().any(|claim| now_ms.saturating_sub(claim.first_ms) < CONFIRMATION_MS)
    }

    /// The nodes whose claims no other node has confirmed.
    pub(crate) fn unconfirmed(&self, now_ms: u64) -> impl Iterator<Item = NodeId> + '_ {
        let is_valid = move |claim: &Claim| now_ms.saturating_sub(claim.last_ms) <= CLAIM_VALID_MS;
        self.claims.iter().filter(move |(_, claim)| is_valid(claim)).map(|(node, _)| *node)
    }
}
