//! Moving replicas from node to node, step by step. P21 (replacing a member): fill a learner, let it replace a member,
//! wait for the activation.
//!
//! Each step is a change of the view of its own. So a new leader sees in the view how far every move has got, and
//! continues. The [`MoveQueue`] says what should move where.

use super::forecast::{PlannedMove, members_after_move};
use super::move_queue::{MoveQueue, Queued};
use super::partition_index::PartitionIndex;
use super::primary_choice::{PrimaryChooser, with_primary_first};
use super::space::Space;
use crate::cluster_state::{ClusterState, MoveUnderway};
use crate::command::{Cause, Change, Step};
use crate::heartbeats::Heartbeats;
use crate::view_change::same_members;
use crate::zones::{self, Zones};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use types::{Configuration, Duty, NodeId, PartitionId, View};

/// The most steps in one change. The others follow with the next change.
const STEPS_MAX: usize = 256;

/// The next steps of all moves, in one change. It also deletes nodes from the view that are gone for good and hold
/// nothing.
///
/// `gone` are nodes that have been dead for so long that their replicas are rebuilt on other nodes. When the members change, a node in
/// `avoid` becomes or stays the primary only if no member outside `avoid` is usable and up to date. `avoid` doesn't affect which nodes
/// receive replicas. `index` describes the state's view.
pub fn next_steps(
    state: &ClusterState,
    index: &PartitionIndex,
    heartbeats: &Heartbeats,
    gone: &BTreeSet<NodeId>,
    avoid: &BTreeSet<NodeId>,
    queue: &mut MoveQueue,
) -> Option<Change> {
    let view = state.view().filter(|view| view.has_map())?;
    let chooser = PrimaryChooser::new(state, index);
    let (moving, zones) = (index.moving(state), OnceCell::new());
    let mut planner =
        Planner { state, heartbeats, view, gone, avoid, moving: &moving, chooser, zones, steps: BTreeMap::new() };
    for partition in &moving {
        if planner.steps.len() < STEPS_MAX
            && let Some(configuration) = view.configuration(*partition)
            && let Some(step) = planner.next_step(*partition, configuration)
        {
            planner.steps.insert(*partition, step);
        }
    }
    if !state.policy().paused && !queue.awaits_disks {
        planner.start_moves(queue);
    }
    let forgotten = view
        .nodes
        .values()
        .filter(|info| info.duty == Duty::Removed || info.duty == Duty::Draining && !info.alive)
        .map(|info| info.id)
        .filter(|node| !view.configurations.iter().any(|configuration| configuration.names(*node)))
        .collect();
    let steps = planner.steps.into_iter().collect();
    Change { steps, forgotten, ..Change::new(view.epoch, Cause::Rebalance) }.if_any()
}

struct Planner<'a> {
    state: &'a ClusterState,
    heartbeats: &'a Heartbeats,
    view: &'a Arc<View>,
    gone: &'a BTreeSet<NodeId>,
    avoid: &'a BTreeSet<NodeId>,
    /// Partitions whose members are changing.
    moving: &'a BTreeSet<PartitionId>,
    chooser: PrimaryChooser<'a>,
    zones: OnceCell<Zones>,
    steps: BTreeMap<PartitionId, Step>,
}

impl Planner<'_> {
    /// The next step of a partition whose members are changing, or have to change because a replica is damaged.
    fn next_step(&mut self, partition: PartitionId, configuration: &Configuration) -> Option<Step> {
        let has_majority = |members: &[NodeId]| self.state.has_majority(partition, members);
        if !configuration.is_activated() {
            // P19 (failover): if the new members have lost their majority, the prior ones come back.
            let is_lost = !has_majority(&configuration.replicas) && has_majority(&configuration.prior);
            return is_lost.then(|| self.set_members(partition, configuration, &configuration.prior)).flatten();
        }
        if let Some(underway) = self.state.moves.get(&partition) {
            let is_wanted = self.view.nodes.get(&underway.joins).is_some_and(|info| !info.duty.leaves());
            let can_join = self.state.is_usable(partition, underway.joins) && !self.has_low_space(underway.joins);
            if !is_wanted || !can_join || self.would_expose(partition, configuration, underway) {
                return Some(Step::GiveUp);
            }
            let primary = configuration.primary()?;
            let is_filled = self.heartbeats.filled(partition, primary, configuration.term) == Some(underway.joins)
                && self.heartbeats.report(primary).is_some_and(|report| report.epoch >= underway.begun);
            if !is_filled {
                return None;
            }
            let mut members = configuration.replicas.clone();
            members.retain(|node| Some(*node) != underway.leaves);
            members.push(underway.joins);
            return self.set_members(partition, configuration, &members);
        }
        // P3 (damage): first the damaged replica is dropped. Then its node can be filled like any other.
        let is_damaged = |node: &&NodeId| self.state.out_of_service.contains_key(&(partition, **node));
        let damaged = *configuration.replicas.iter().find(is_damaged)?;
        let members: Vec<NodeId> = configuration.replicas.iter().copied().filter(|node| *node != damaged).collect();
        self.set_members(partition, configuration, &members)
    }

    /// P64 (zones): whether the move would put too many replicas into one zone. A move that was right when it began may have become
    /// wrong, for example because a zone has returned.
    fn would_expose(&self, partition: PartitionId, configuration: &Configuration, underway: &MoveUnderway) -> bool {
        let zones = self.zones.get_or_init(|| Zones::of(self.state));
        let zone = |node: NodeId| zones.number(node);
        let replication = usize::from(self.view.replication);
        let crosses = |leaves: NodeId| !self.gone.contains(&leaves) && zone(leaves) != zone(underway.joins);
        let crowds = || {
            let members = members_after_move(self.state, partition, configuration);
            members.iter().filter(|node| zone(**node) == zone(underway.joins)).count() > zones::spare(replication)
        };
        let staying = self.state.nodes().filter(|info| !info.duty.leaves() && !self.gone.contains(&info.id));
        underway.leaves.is_some_and(crosses) && crowds() && zones.suffice(staying.map(|info| info.id), replication)
    }

    /// Whether the node's disk is nearly full, so that it must not be filled.
    fn has_low_space(&self, node: NodeId) -> bool {
        self.heartbeats.report(node).is_some_and(|report| report.low_space)
    }

    /// Sets new members, if majorities of the old and of the new ones can vote. The present primary stays if it can.
    fn set_members(
        &mut self,
        partition: PartitionId,
        configuration: &Configuration,
        members: &[NodeId],
    ) -> Option<Step> {
        let can_serve = self.state.has_majority(partition, members)
            && (!configuration.is_activated() || self.state.has_majority(partition, &configuration.replicas));
        if !can_serve || same_members(members, &configuration.replicas) {
            return None;
        }
        let present = configuration.primary()?;
        let behind = self.heartbeats.behind(partition, present, configuration.term);
        let usable = |node: NodeId| self.state.is_usable(partition, node);
        let up_to_date = |node: NodeId| {
            members.contains(&node) && usable(node) && !behind.is_some_and(|behind| behind.contains(&node))
        };
        let preferred = |node: NodeId| up_to_date(node) && !self.avoid.contains(&node);
        let primary = if preferred(present) {
            present
        } else {
            self.chooser
                .choose(members, preferred)
                .or_else(|| self.chooser.choose(members, up_to_date))
                .or_else(|| self.chooser.choose(members, usable))?
        };
        let order = with_primary_first(members, primary, usable);
        self.chooser.moved(present, primary);
        Some(Step::Members(order))
    }

    /// Starts planned moves, as many as the limit of each node allows.
    fn start_moves(&mut self, queue: &mut MoveQueue) {
        queue.refill(self.state, self.view, self.heartbeats, self.gone);
        if queue.queue.is_empty() {
            return;
        }
        let (space, mut room_bytes) = (Space::of(self.state, self.heartbeats), BTreeMap::new());
        let mut busy = self.moves_per_node();
        let moves_max = self.state.policy().moves_per_node;
        let mut later = VecDeque::new();
        while let Some(queued) = queue.queue.pop_front() {
            if self.steps.len() >= STEPS_MAX {
                later.push_back(queued);
                break;
            }
            let Queued { planned: PlannedMove { partition, joins, leaves }, ref members, headroom_bytes } = queued;
            let Some(configuration) = self.view.configuration(partition).cloned() else { continue };
            if !same_members(&members_after_move(self.state, partition, &configuration), members) {
                continue;
            }
            let primary = configuration.primary().unwrap_or_default();
            let has_to_wait = self.steps.contains_key(&partition)
                || !configuration.is_activated()
                || configuration.learner.is_some()
                || self.heartbeats.behind(partition, primary, configuration.term).is_none()
                || [joins, Some(primary)].iter().flatten().any(|node| busy.get(node).is_some_and(|n| *n >= moves_max));
            if has_to_wait {
                later.push_back(queued);
                continue;
            }
            // P66 (room): the plan counts on space that may not be free yet.
            if let Some(joins) = joins
                && let Some(room) = room_bytes.entry(joins).or_insert_with(|| space.room_now(joins))
            {
                let left = room.saturating_sub(space.bytes(partition));
                if left <= headroom_bytes {
                    later.push_back(queued);
                    continue;
                }
                *room = left;
            }
            let step = match joins {
                Some(joins) if configuration.names(joins) || !self.state.is_alive(joins) => None,
                Some(joins) => {
                    let leaves = leaves.filter(|node| configuration.replicas.contains(node));
                    Some(Step::Fill { joins, leaves })
                }
                None => {
                    let mut members = configuration.replicas.clone();
                    members.retain(|node| Some(*node) != leaves);
                    self.set_members(partition, &configuration, &members)
                }
            };
            if let Some(step) = step {
                for node in [joins, Some(primary)].into_iter().flatten() {
                    *busy.entry(node).or_default() += 1;
                }
                self.steps.insert(partition, step);
            }
        }
        later.append(&mut queue.queue);
        queue.queue = later;
    }

    /// The number of moves that each node takes part in, as the receiver or as the primary that sends the data.
    fn moves_per_node(&self) -> BTreeMap<NodeId, u32> {
        let mut busy: BTreeMap<NodeId, u32> = BTreeMap::new();
        for partition in self.moving {
            let Some(configuration) = self.view.configuration(*partition) else { continue };
            if let Some(underway) = self.state.moves.get(partition) {
                *busy.entry(underway.joins).or_default() += 1;
            }
            if configuration.learner.is_some() || !configuration.is_activated() {
                *busy.entry(configuration.primary().unwrap_or_default()).or_default() += 1;
            }
        }
        busy
    }
}
