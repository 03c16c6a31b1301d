//! Chooses the next change of the view, and its time. What the change contains is decided in [`plan`].

use super::{Leader, Stuck};
use crate::cluster_state::ClusterState;
use crate::command::Change;
use crate::plan;
use std::collections::{BTreeMap, BTreeSet};
use types::{NodeId, PartitionId};

/// The time between two balancing changes, and from the last failure or return of a node to the next one.
const BALANCE_PAUSE_MS: u64 = 2_000;
/// The time between two changes that move replicas. Every change costs every node an fsync, so steps that become ready
/// meanwhile go together.
const STEPS_PAUSE_MS: u64 = 100;
/// P66 (room): for up to this long, no move begins while a node has not reported its free space, or while a new leader doesn't know the
/// sizes of the partitions.
const DISKS_WAIT_MS: u64 = 2_000;
/// A stuck primary repeats its report. One that was not repeated for this long is ignored.
const STUCK_REPORT_VALID_MS: u64 = 5_000;

impl Leader {
    /// The most urgent change: failures first, then stuck partitions, then moves of replicas, then balancing.
    pub(super) fn next_change(&mut self, now_ms: u64, state: &ClusterState) -> Option<Change> {
        self.partitions.follow(state);
        let alive: BTreeSet<NodeId> = state.nodes().filter(|node| node.alive).map(|node| node.id).collect();
        self.notice_registrations(now_ms, &alive);
        let verdict = self.detector.verdict(&alive, now_ms);
        // P37 (sick servers).
        let out = self.sicknesses.out(state, now_ms);
        let returned = self
            .sessions
            .iter()
            .copied()
            .filter(|node| !alive.contains(node) && !out.contains(node) && self.detector.answers(*node, now_ms))
            .collect();
        self.held_back = verdict.held_back;
        let avoid = self.avoided(now_ms);
        let doubtful = self.doubtful(now_ms);
        let stuck_lately = self.backoff.stuck_lately(now_ms);
        let findings = plan::Findings { dead: &verdict.dead | &out, alive: returned, doubtful, stuck_lately };
        if let Some(change) = plan::failover(state, &self.partitions, &self.heartbeats, &findings, &avoid) {
            self.detector.declared_dead(&Vec::from_iter(verdict.dead), now_ms);
            self.unrest_ms = now_ms;
            return Some(change);
        }
        // A node that is marked alive but has no session may already be gone.
        if alive.is_subset(&self.sessions)
            && let Some(change) = plan::first_map(state, &mut self.move_queue)
        {
            return Some(change);
        }
        if let Some(change) = self.next_stuck(now_ms, state, &findings.stuck_lately, &avoid) {
            return Some(change);
        }
        let gone = self.gone(now_ms, state);
        let avoid = self.avoided_in_rebalancing(now_ms);
        if now_ms.saturating_sub(self.stepped_ms) >= STEPS_PAUSE_MS {
            self.move_queue.awaits_disks = self.awaits_disks(now_ms, state, &alive);
            let (partitions, queue) = (&self.partitions, &mut self.move_queue);
            queue.expire(now_ms);
            let steps = plan::replica_moves::next_steps(state, partitions, &self.heartbeats, &gone, &avoid, queue);
            if let Some(change) = steps {
                (self.unrest_ms, self.stepped_ms) = (now_ms, now_ms);
                return Some(change);
            }
        }
        if now_ms.saturating_sub(self.unrest_ms) < BALANCE_PAUSE_MS {
            return None;
        }
        // The pause starts again even if nothing has to move: this plan is the most expensive part of a tick.
        self.unrest_ms = now_ms;
        self.next_handovers(now_ms, state)
    }

    fn awaits_disks(&self, now_ms: u64, state: &ClusterState, alive: &BTreeSet<NodeId>) -> bool {
        let partitions = state.view().map_or(0, |view| view.configurations.len());
        now_ms < self.joined_ms + DISKS_WAIT_MS && alive.iter().any(|node| self.heartbeats.report(*node).is_none())
            || now_ms < self.began_ms + DISKS_WAIT_MS && self.heartbeats.lack_sizes(partitions)
    }

    /// A registration marks a node alive before its session begins. The node's earlier silence must not count against it meanwhile.
    fn notice_registrations(&mut self, now_ms: u64, alive: &BTreeSet<NodeId>) {
        let was_alive = self.was_alive.get_or_insert_with(|| alive.clone());
        if was_alive != alive {
            for node in alive.difference(was_alive) {
                self.joined_ms = now_ms;
                if !self.detector.answers(*node, now_ms) {
                    self.detector.registered(*node, now_ms);
                }
            }
            was_alive.clone_from(alive);
        }
    }

    /// Gives all stuck partitions that need not wait another primary, in one change.
    fn next_stuck(
        &mut self,
        now_ms: u64,
        state: &ClusterState,
        stuck_lately: &BTreeSet<(PartitionId, NodeId)>,
        avoid: &BTreeSet<NodeId>,
    ) -> Option<Change> {
        let view = state.view()?;
        self.stuck.retain(|partition, stuck| {
            now_ms.saturating_sub(stuck.reported_ms) <= STUCK_REPORT_VALID_MS
                && view.configuration(*partition).is_some_and(|current| current.term == stuck.term)
        });
        let answers = |node| self.detector.answers(node, now_ms);
        // P59 (known cures): the backoff only limits failovers that may not help. A replica that has the missing entries is known to
        // help, so it takes over at once.
        let has_cure = |partition: PartitionId, stuck: &Stuck| {
            stuck.report.holder.is_some_and(|holder| state.is_usable(partition, holder) && answers(holder))
        };
        let stuck: BTreeMap<PartitionId, &plan::StuckReport> = self
            .stuck
            .iter()
            .filter(|(partition, stuck)| has_cure(**partition, stuck) || self.backoff.may_move(**partition, now_ms))
            .map(|(partition, stuck)| (*partition, &stuck.report))
            .collect();
        if stuck.is_empty() {
            return None;
        }
        let avoid = avoid | &self.heartbeats.catching_up(state);
        let change = plan::replace_stuck(state, &self.partitions, &stuck, stuck_lately, &avoid, answers)?;
        let moved = change.placements.iter().map(|(partition, _)| partition);
        for partition in moved.chain(change.steps.iter().map(|(partition, _)| partition)) {
            self.backoff.moved(*partition, self.stuck[partition].primary, now_ms);
        }
        self.unrest_ms = now_ms;
        Some(change)
    }
}
