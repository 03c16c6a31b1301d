//! When balancing gives partitions to other primaries. Nothing has failed, so a handover can wait until it is cheap.

use super::{Leader, WRITES_PER_STEP};
use crate::cluster_state::ClusterState;
use crate::command::Change;
use crate::plan;
use types::{NodeId, PartitionId};

/// The most primaries that one balancing change moves. Each move interrupts its partition for a moment.
const BALANCE_MOVES_MAX: usize = 32;
/// The limit if some nodes are preferred primaries. They get many more partitions, and their clients should be interrupted only once.
const PREFERRED_MOVES_MAX: usize = 256;
/// P55 (slow disks): a handover is postponed if its takeover may take this long, but at most for the second time.
const SLOW_TAKEOVER_MS: u64 = 1_000;
const POSTPONED_MAX_MS: u64 = 60_000;

impl Leader {
    /// All handovers that an even load needs. P109 (refills): a node that is catching up gets no partition yet.
    pub(super) fn handovers(&self, now_ms: u64, state: &ClusterState) -> Option<Change> {
        let avoid = self.avoided_in_rebalancing(now_ms);
        let mut change = plan::balance_primaries(state, &self.heartbeats, &avoid, &self.far(), usize::MAX)?;
        // Such a node still counts for the shares. Otherwise it would lose the partitions that it leads.
        let catching_up = self.heartbeats.catching_up(state);
        change.placements.retain(|(_, order)| order.first().is_some_and(|primary| !catching_up.contains(primary)));
        change.if_any()
    }

    /// The handovers that begin now.
    pub(super) fn next_handovers(&mut self, now_ms: u64, state: &ClusterState) -> Option<Change> {
        let postponed_since_ms = self.postponed_since_ms.take().unwrap_or(now_ms);
        let mut change = self.handovers(now_ms, state)?;
        let is_slow = |(_, order): &(PartitionId, Vec<NodeId>)| {
            // The new primary needs its own disk, and those of a majority.
            let [own_ms, majority_ms] = [&order[..1], order].map(|it| self.sicknesses.majority_write_ms(state, it));
            WRITES_PER_STEP * own_ms.max(majority_ms) >= SLOW_TAKEOVER_MS
        };
        let has_slow_ones = change.placements.iter().any(is_slow);
        if now_ms < postponed_since_ms + POSTPONED_MAX_MS {
            change.placements.retain(|placement| !is_slow(placement));
        }
        self.postponed_since_ms = has_slow_ones.then_some(postponed_since_ms);
        let moves_max = if self.heartbeats.preferred().is_empty() { BALANCE_MOVES_MAX } else { PREFERRED_MOVES_MAX };
        change.placements.truncate(moves_max);
        change.if_any()
    }
}
