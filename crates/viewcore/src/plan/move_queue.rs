//! The planned moves that have not started yet. The leader keeps them, because planning is expensive.

use super::forecast::{self, PlannedMove};
use super::layout::{self, Concession, Groups, Site, Step};
use crate::cluster_state::ClusterState;
use crate::heartbeats::Heartbeats;
use crate::view_change::same_members;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use types::placement::GroupSize;
use types::{NodeId, View};

/// P66 (room): free space and sizes change all the time. So the plan is made again after this time.
const PLAN_VALID_MS: u64 = 10_000;

#[derive(Clone, Debug, Default)]
pub struct MoveQueue {
    /// The inputs of the plan. When they change, it is made again.
    inputs: Option<Inputs>,
    renewed_ms: u64,
    /// P66 (room): the leader still waits for reports of free space or sizes. No move begins meanwhile.
    pub(crate) awaits_disks: bool,
    pub(super) queue: VecDeque<Queued>,
    /// The view for which planning found nothing to move. The plan depends on which nodes are members, not on which member is the primary.
    nothing_to_move_in: Option<Arc<View>>,
    pub(crate) groups: Groups,
    concessions: Vec<Concession>,
}

#[derive(Clone, Debug)]
pub(super) struct Queued {
    pub(super) planned: PlannedMove,
    /// The members that the partition had when the move was planned. If they have changed since, the move is dropped.
    pub(super) members: Vec<NodeId>,
    /// The move waits until it leaves the new node more room than this.
    pub(super) headroom_bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Inputs {
    /// The nodes. Their room is reduced to whether it is known.
    sites: Vec<Site>,
    replication: u8,
    group_size: GroupSize,
    out_of_service: usize,
    /// The order of magnitude of all data. A new leader learns it only after its first plan.
    magnitude: Option<u32>,
}

impl MoveQueue {
    /// The moves that have not started yet.
    pub fn waiting(&self) -> impl Iterator<Item = PlannedMove> + '_ {
        self.queue.iter().map(|queued| queued.planned)
    }

    /// The goals that the last plan could not reach.
    pub fn concessions(&self) -> &[Concession] {
        &self.concessions
    }

    /// Marks the plan as outdated once it is [`PLAN_VALID_MS`] old, so that the next refill plans again.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        if now_ms >= self.renewed_ms + PLAN_VALID_MS {
            (self.inputs, self.renewed_ms) = (None, now_ms);
        }
    }

    /// Plans again if the inputs have changed, or if the last plan is used up. `view` is the view of `state`.
    pub(super) fn refill(
        &mut self,
        state: &ClusterState,
        view: &Arc<View>,
        heartbeats: &Heartbeats,
        gone: &BTreeSet<NodeId>,
    ) {
        let coarse = |site: Site| Site {
            room_bytes: heartbeats.report(site.id).and_then(|it| it.room_bytes).map(|_| 0),
            ..site
        };
        let inputs = Inputs {
            sites: forecast::sites(state, heartbeats, gone).into_iter().map(coarse).collect(),
            replication: view.replication,
            group_size: state.group_size(),
            out_of_service: state.out_of_service.len(),
            magnitude: heartbeats.total_bytes().checked_ilog2(),
        };
        if self.inputs.as_ref() == Some(&inputs) {
            if !self.queue.is_empty() {
                return;
            }
            if self.nothing_to_move_in.as_ref().is_some_and(|then| has_same_members(then, view)) {
                self.nothing_to_move_in = Some(view.clone());
                return;
            }
        }
        let problem = forecast::problem(state, heartbeats, gone);
        let round = layout::next_round(&problem, &mut self.groups);
        let queued = |step: &Step| Queued {
            planned: PlannedMove::of(&problem, step),
            members: problem.members[step.partition as usize].iter().map(|place| problem.sites[*place].id).collect(),
            headroom_bytes: step.headroom_bytes,
        };
        self.queue = round.steps.iter().map(queued).collect();
        self.nothing_to_move_in = self.queue.is_empty().then(|| view.clone());
        (self.inputs, self.concessions) = (Some(inputs), round.concessions);
    }
}

/// Whether every partition has the same members in both views.
fn has_same_members(before: &View, now: &View) -> bool {
    now.changes_since(before).all(|change| {
        change.before.is_some_and(|before| {
            same_members(&before.replicas, &change.now.replicas) && before.learner == change.now.learner
        })
    })
}
