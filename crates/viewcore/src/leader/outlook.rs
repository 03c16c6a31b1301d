//! What the leader tells operators about moves: which are planned, where they lead, and what can fail meanwhile.

use super::Leader;
use crate::cluster_state::ClusterState;
use crate::plan::layout::Concession;
use crate::plan::{Forecast, PlannedMove};
use crate::{concessions, rebalance_progress};
use std::collections::BTreeMap;
use types::rebalance::Moves;
use types::{Duty, NodeId, PartitionId};

impl Leader {
    /// The number of nodes that can fail now, whichever they are. Sick and silent nodes have failed already.
    pub fn tolerates(&self, now_ms: u64, state: &ClusterState) -> u32 {
        let failed = self.sicknesses.all(state, now_ms).into_keys().chain(self.held_back.iter().copied());
        rebalance_progress::tolerates_now(&state.without(failed))
    }

    /// Moves that are planned and have not started yet, as far as the last plan goes. Unlike [`Leader::moves`], this makes no
    /// new plan, so it costs little.
    pub fn queued_moves(&self) -> impl Iterator<Item = PlannedMove> + '_ {
        self.move_queue.waiting()
    }

    /// P65 (groups): each node's group in the last plan, counted from 1. Empty unless there are several.
    pub fn groups(&self) -> BTreeMap<NodeId, u32> {
        self.move_queue.groups.numbers()
    }

    /// The goals that the last plan could not reach.
    pub(crate) fn concessions(&self) -> &[Concession] {
        self.move_queue.concessions()
    }

    fn forecast(&self, now_ms: u64, state: &ClusterState) -> Forecast {
        Forecast::new(state, &self.heartbeats, &self.gone(now_ms, state), self.move_queue.groups.clone())
    }

    /// If an order starts a drain that could not finish, returns the reason. `before` and `after` are the states around the order.
    pub fn objection(&self, now_ms: u64, before: &ClusterState, after: &ClusterState) -> Option<String> {
        let drains =
            |state: &ClusterState, node| state.node(node).is_some_and(|it| it.alive && it.duty == Duty::Draining);
        let begins = |node: NodeId| drains(after, node) && !drains(before, node);
        let concessions =
            after.nodes().any(|info| begins(info.id)).then(|| self.forecast(now_ms, after).concessions)?;
        let held = concessions.iter().find(|it| matches!(it, Concession::Held { node, .. } if begins(*node)))?;
        Some(concessions::trouble(after, held).what)
    }

    /// What moves, what will, what is blocked, and where it leads. `state` may be a copy in which an order was tried out.
    pub fn moves(&self, now_ms: u64, state: &ClusterState) -> Moves {
        let forecast = self.forecast(now_ms, state);
        let mut moves = rebalance_progress::moves(state, &self.heartbeats, &forecast);
        let stuck: BTreeMap<PartitionId, &str> = self.waits.stuck_moves(now_ms).collect();
        for moving in moves.underway.iter_mut().filter(|moving| moving.filling && moving.blocked.is_none()) {
            moving.blocked = stuck.get(&moving.partition).map(|cause| (*cause).to_owned());
        }
        let handovers = self.handovers(now_ms, state).map_or(0, |change| change.placements.len() as u32);
        Moves {
            handovers,
            tolerates_now: self.tolerates(now_ms, state),
            complete: moves.complete && handovers == 0,
            replace_after_ms: self.replace_after_ms(state),
            ..moves
        }
    }
}
