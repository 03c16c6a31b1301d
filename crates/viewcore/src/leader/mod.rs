//! The leader's in-memory state during one Raft term. It takes events and returns effects.
//!
//! The Raft leader passes everything that concerns storage nodes to [`Leader::step`] and carries out the effects: it
//! proposes commands, one at a time, and probes addresses. Each leadership starts with a new `Leader`.
//!
//! [`node_states`] lists the states in which the leader can see a node, and [`next_change`] chooses what the leader proposes.

mod events;
mod handovers;
mod next_change;
mod node_states;
mod outlook;

pub use events::{Effect, Event};

use crate::backoff::Backoff;
use crate::cluster_state::ClusterState;
use crate::command::{Bootstrap, Command};
use crate::distances::Distances;
use crate::failure_detector::FailureDetector;
use crate::heartbeats::Heartbeats;
use crate::lost_changes::LostChanges;
use crate::notes::{Moment, NodeNotes, Notes};
use crate::plan::layout::Groups;
use crate::plan::{self, MoveQueue, PartitionIndex};
use crate::protocol_level::{Announcement, Announcements};
use crate::sickness::{Sickness, Sicknesses};
use crate::waits::Waits;
use std::collections::{BTreeMap, BTreeSet};
use types::health::Trouble;
use types::limits::HEARTBEAT_EVERY;
use types::{BootNonce, NodeId, PartitionId, Term};

/// P55 (slow disks): an upper bound on the sequential disk writes of a takeover. A stuck primary is replaced only after it has waited
/// as long as this many writes take.
const WRITES_PER_STEP: u64 = 10;
/// The upper limit of that wait, however slow the disks are.
const SLOW_WAIT_MAX_MS: u64 = 30_000;
/// The time between two checks for partitions that are not served and moves that make no progress.
const WAITS_CHECK_PAUSE_MS: u64 = 500;
/// The time between two probes of a node.
const PROBE_PAUSE_MS: u64 = 100;
/// P19 (failover): the heartbeat of a node that has waited longer for an answer is no sign of life. The node may be able to
/// send, but not to receive.
const UNANSWERED_MAX_MS: u64 = HEARTBEAT_EVERY.as_millis() as u64 * 3 / 4;

/// P32 (stale copies): a node's new process waits until the previous process has been silent for this long, or has closed its session.
const STILL_HEARD_MS: u64 = 1_000;
/// If the previous process is still heard this long after the new process first asked to register, both are running.
const SECOND_PROCESS_AFTER_MS: u64 = 3_000;

/// The answer to a new process that wants to register as a known node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NewStart {
    Register,
    /// The previous process may still be running. The new process should ask again.
    Wait,
    /// The previous process is running, so the new process runs on a copy of the data directory.
    Refuse,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderSettings {
    /// How long a node may be silent before it counts as dead.
    pub node_timeout_ms: u64,
    /// How long a node must be dead before its replicas are rebuilt on other nodes, unless an operator has set it.
    pub replace_after_ms: u64,
    /// The settings of a new cluster, proposed if there is none yet.
    pub bootstrap: Bootstrap,
}

#[derive(Clone, Debug)]
struct Stuck {
    primary: NodeId,
    term: Term,
    report: plan::StuckReport,
    reported_ms: u64,
}

/// The leader's in-memory state during one Raft term.
#[derive(Clone, Debug)]
pub struct Leader {
    settings: LeaderSettings,
    detector: FailureDetector,
    heartbeats: Heartbeats,
    sicknesses: Sicknesses,
    distances: Distances,
    backoff: Backoff,
    sessions: BTreeSet<NodeId>,
    probing: BTreeSet<NodeId>,
    probed_ms: BTreeMap<NodeId, u64>,
    stuck: BTreeMap<PartitionId, Stuck>,
    held_back: BTreeSet<NodeId>,
    /// The nodes that were marked alive at the last plan.
    was_alive: Option<BTreeSet<NodeId>>,
    /// When this leadership began, and when a node was last marked alive.
    began_ms: u64,
    joined_ms: u64,
    /// A proposal is on its way. The next one waits for its result.
    proposing: bool,
    /// When the pause before the next balancing of primaries began. Registrations, failovers, moves and balancing itself restart it.
    unrest_ms: u64,
    /// P55 (slow disks): since when balancing has had handovers whose takeovers would be slow.
    postponed_since_ms: Option<u64>,
    /// The time of the last change that moved replicas.
    stepped_ms: u64,
    dead_since_ms: BTreeMap<NodeId, u64>,
    waits: Waits,
    next_waits_check_ms: u64,
    partitions: PartitionIndex,
    move_queue: MoveQueue,
    lost_changes: LostChanges,
    announcements: Announcements,
    /// The new processes that wait to register, each with the time of its first attempt.
    new_starts: BTreeMap<NodeId, (BootNonce, u64)>,
}

impl Leader {
    /// A leadership that begins at `now_ms`.
    pub fn new(settings: LeaderSettings, now_ms: u64) -> Leader {
        Leader {
            detector: FailureDetector::new(settings.node_timeout_ms, now_ms),
            settings,
            heartbeats: Heartbeats::default(),
            sicknesses: Sicknesses::default(),
            distances: Distances::default(),
            backoff: Backoff::default(),
            sessions: BTreeSet::new(),
            probing: BTreeSet::new(),
            probed_ms: BTreeMap::new(),
            stuck: BTreeMap::new(),
            held_back: BTreeSet::new(),
            was_alive: None,
            began_ms: now_ms,
            joined_ms: now_ms,
            proposing: false,
            dead_since_ms: BTreeMap::new(),
            waits: Waits::default(),
            next_waits_check_ms: now_ms,
            partitions: PartitionIndex::default(),
            move_queue: MoveQueue::default(),
            lost_changes: LostChanges::default(),
            announcements: Announcements::default(),
            new_starts: BTreeMap::new(),
            unrest_ms: now_ms,
            postponed_since_ms: None,
            stepped_ms: now_ms,
        }
    }

    /// P62 (lasting knowledge): loads the notes of earlier leaders. Call it before the first event.
    pub fn recall(&mut self, notes: &Notes, now: Moment) {
        let (convert, unwatched_ms) = (notes.clock(now), notes.unwatched_ms(now));
        for NodeNotes { node, dead_since_ms, restarts_ms, crashes_ms, stalls, group: _ } in &notes.nodes {
            self.dead_since_ms.extend(dead_since_ms.map(|since_ms| (*node, convert(since_ms) + unwatched_ms)));
            restarts_ms.iter().for_each(|at_ms| self.backoff.restarted(*node, convert(*at_ms)));
            let crashes_ms = Vec::from_iter(crashes_ms.iter().copied().map(convert));
            self.sicknesses.recall(*node, &crashes_ms, stalls.converted(convert));
        }
        self.move_queue.groups = Groups::from_numbers(notes.nodes.iter().filter_map(|it| Some((it.node, it.group?))));
    }

    /// P62 (lasting knowledge): what the next leader should know about the nodes.
    pub fn notes(&self, state: &ClusterState) -> Vec<NodeNotes> {
        let groups = self.groups();
        let notes = |node: NodeId| {
            let (crashes_ms, stalls) = self.sicknesses.past(node);
            let restarts_ms = self.backoff.last_restarts_ms(node).to_vec();
            let (dead_since_ms, group) = (self.dead_since_ms.get(&node).copied(), groups.get(&node).copied());
            NodeNotes { node, dead_since_ms, restarts_ms, crashes_ms, stalls, group }
        };
        let has_past = |notes: &NodeNotes| *notes != NodeNotes { node: notes.node, ..NodeNotes::default() };
        state.nodes().map(|info| notes(info.id)).filter(has_past).collect()
    }

    pub(crate) fn waits(&self) -> &Waits {
        &self.waits
    }

    /// How long the node has been dead; `None` if it is alive.
    pub fn dead_for_ms(&self, node: NodeId, now_ms: u64) -> Option<u64> {
        Some(now_ms.saturating_sub(*self.dead_since_ms.get(&node)?))
    }

    /// What the nodes have reported.
    pub fn heartbeats(&self) -> &Heartbeats {
        &self.heartbeats
    }

    /// P37 (sick servers): what the leader knows about the nodes' health.
    pub fn sicknesses(&self) -> &Sicknesses {
        &self.sicknesses
    }

    /// P79 (far nodes): what the leader knows about the lines between the nodes.
    pub fn distances(&self) -> &Distances {
        &self.distances
    }

    /// P83 (protocol level): the servers that keep the level from rising.
    pub fn holding_level_back(&self, state: &ClusterState) -> Vec<Announcement> {
        state.view().map(|view| self.announcements.holding_back(view, &self.sessions)).unwrap_or_default()
    }

    /// The time since a node was last heard.
    pub fn silent_for_ms(&self, node: NodeId, now_ms: u64) -> Option<u64> {
        self.detector.silent_for_ms(node, now_ms)
    }

    /// Nodes that claim to have seen later epochs than the group's, although no other node confirms it.
    pub fn claimants(&self, now_ms: u64) -> impl Iterator<Item = NodeId> + '_ {
        self.lost_changes.unconfirmed(now_ms)
    }

    /// P32 (stale copies): decides whether a node's new process may register. A process on a copied data directory never displaces a
    /// node that is still heard.
    pub fn judge_new_start(&mut self, now_ms: u64, node: NodeId, nonce: BootNonce) -> NewStart {
        let waiting = self.new_starts.remove(&node).filter(|(known, _)| *known == nonce);
        let silent_ms = self.detector.silent_for_ms(node, now_ms).filter(|_| self.sessions.contains(&node));
        let Some(silent_ms) = silent_ms.filter(|silent_ms| *silent_ms < STILL_HEARD_MS) else {
            return NewStart::Register;
        };
        let since_ms = waiting.map_or(now_ms, |(_, since_ms)| since_ms);
        self.new_starts.insert(node, (nonce, since_ms));
        if now_ms >= since_ms + silent_ms + SECOND_PROCESS_AFTER_MS { NewStart::Refuse } else { NewStart::Wait }
    }

    /// P37 (sick servers): decides whether a running node may open a new session. Returns the sickness for which it is refused, if any.
    /// A registration would mark the node alive.
    pub fn judge_return(
        &mut self,
        now_ms: u64,
        node: NodeId,
        troubles: Vec<Trouble>,
        state: &ClusterState,
    ) -> Option<Sickness> {
        self.sicknesses.asked_for_session(node, troubles, now_ms);
        self.sicknesses.all(state, now_ms).remove(&node).filter(|_| self.sicknesses.out(state, now_ms).contains(&node))
    }

    /// Reacts to one event. `state` is the newest applied state.
    pub fn step(&mut self, now_ms: u64, event: Event, state: &ClusterState) -> Vec<Effect> {
        let mut effects = Vec::new();
        // This comes first: if the process was suspended, the detector must know before it judges anything.
        self.detector.tick(now_ms);
        match event {
            Event::Tick => self.tick(now_ms, state, &mut effects),
            Event::Settled => self.proposing = false,
            Event::Changed => {}
            Event::ViewleaderLevels(members) => {
                self.announcements.hear_viewleaders(members);
                return effects;
            }
            Event::NodeLevel { node, incarnation, level } => {
                if let Some(view) = state.view() {
                    self.announcements.hear_node(view, node, incarnation, level);
                }
                return effects;
            }
            Event::Registered { node, restarted } => {
                self.detector.registered(node, now_ms);
                self.sessions.insert(node);
                self.heartbeats.forget_serving(node);
                self.unrest_ms = now_ms;
                if restarted {
                    self.backoff.restarted(node, now_ms);
                    self.sicknesses.restarted(node, now_ms);
                }
                self.took_over_address(now_ms, node, state);
            }
            Event::Crashed(node) => self.sicknesses.crashed(node, now_ms),
            Event::SessionEnded(node) => {
                self.sessions.remove(&node);
                self.heartbeats.forget_serving(node);
                self.probed_ms.remove(&node);
                self.probe(now_ms, node, state, &mut effects);
            }
            Event::Heartbeat(node, mut heartbeat) => {
                let silent_peers = std::mem::take(&mut heartbeat.silent_peers);
                let is_urgent =
                    !silent_peers.is_empty() || heartbeat.serving.iter().any(|serving| serving.filled.is_some());
                self.sicknesses.lapses.report(node, &silent_peers);
                if heartbeat.unanswered_ms <= UNANSWERED_MAX_MS {
                    self.detector.heartbeat(node, silent_peers, now_ms);
                }
                self.distances.report(node, &heartbeat.symptoms.round_trips_us, state);
                self.sicknesses.heartbeat(node, std::mem::take(&mut heartbeat.symptoms), now_ms);
                self.heartbeats.add(node, heartbeat);
                // Heartbeats are by far the most frequent events. Only a report of a silent node or of a learner that has caught up is
                // planned for at once. Everything else waits for the next tick.
                if !is_urgent {
                    return effects;
                }
            }
            Event::SawLaterEpoch { node, seen } => {
                if let Some(why) = self.lost_changes.claim(now_ms, node, seen, state)
                    && state.halted().is_none()
                {
                    effects.push(Effect::Propose(Command::Halt(why)));
                }
                return effects;
            }
            Event::Vouched(node) => {
                if !self.detector.answers(node, now_ms) {
                    self.detector.refused(node);
                }
            }
            Event::Suspect(node) => {
                // In a large cluster, hundreds of nodes lose their connection to a dead one. Only the probe shows whether it is dead.
                self.probe(now_ms, node, state, &mut effects);
                return effects;
            }
            Event::Probed { node, refused } => {
                self.probing.remove(&node);
                // A node with an open session is alive, whatever its port says.
                if refused && !self.sessions.contains(&node) {
                    self.detector.refused(node);
                }
            }
            Event::Stuck { node, partition, term, unreachable, holder, waited_ms } => {
                let current = state.view().and_then(|view| view.configuration(partition));
                if let Some(current) = current.filter(|current| current.term == term && current.primary() == Some(node))
                    && waited_ms.is_none_or(|waited_ms| waited_ms >= self.wait_for_disks_ms(state, &current.replicas))
                {
                    let report = plan::StuckReport { unreachable, holder };
                    self.stuck.insert(partition, Stuck { primary: node, term, report, reported_ms: now_ms });
                }
            }
        }
        self.plan(now_ms, state, &mut effects);
        effects
    }

    /// P55 (slow disks): how long a stuck primary must have waited before it is replaced. If the disks are slow, another primary would
    /// have to wait just as long, and would need a takeover as well.
    fn wait_for_disks_ms(&self, state: &ClusterState, replicas: &[NodeId]) -> u64 {
        (WRITES_PER_STEP * self.sicknesses.majority_write_ms(state, replicas)).min(SLOW_WAIT_MAX_MS)
    }

    fn tick(&mut self, now_ms: u64, state: &ClusterState, effects: &mut Vec<Effect>) {
        self.heartbeats.tick(now_ms);
        self.distances.review(state, now_ms);
        self.sicknesses.count_stalls(state, now_ms);
        let answers = |node| self.sessions.contains(&node) && self.detector.answers(node, now_ms);
        self.sicknesses.review(state, answers, now_ms);
        let since_ms = |node: NodeId| (node, self.dead_since_ms.get(&node).copied().unwrap_or(now_ms));
        self.dead_since_ms = state.nodes().filter(|info| !info.alive).map(|info| since_ms(info.id)).collect();
        if now_ms >= self.next_waits_check_ms {
            self.next_waits_check_ms = now_ms + WAITS_CHECK_PAUSE_MS;
            let is_heard = |node| self.detector.silent_for_ms(node, now_ms).is_some_and(|ms| ms < WAITS_CHECK_PAUSE_MS);
            self.waits.check(state, &self.heartbeats, &self.doubtful(now_ms), is_heard, now_ms);
        }
        // The port of a node that has just lost its session may still have been open at the first probe.
        let without_session: Vec<NodeId> =
            state.nodes().map(|node| node.id).filter(|node| !self.sessions.contains(node)).collect();
        for node in without_session {
            self.probe(now_ms, node, state, effects);
        }
        for node in self.held_back.clone() {
            let Some(address) = state.node(node).map(|info| &info.address) else { continue };
            let same_address = state.nodes().filter(|other| other.id != node && other.address == *address);
            for other in same_address.map(|other| other.id).collect::<Vec<_>>() {
                if self.detector.answers(other, now_ms) {
                    self.took_over_address(now_ms, other, state);
                }
            }
        }
    }

    fn probe(&mut self, now_ms: u64, node: NodeId, state: &ClusterState, effects: &mut Vec<Effect>) {
        let just_probed = self.probed_ms.get(&node).is_some_and(|at| now_ms.saturating_sub(*at) < PROBE_PAUSE_MS);
        if let Some(info) = state.node(node).filter(|info| info.alive)
            && !just_probed
            && self.probing.insert(node)
        {
            self.probed_ms.insert(node, now_ms);
            effects.push(Effect::Probe { node, address: info.address.clone() });
        }
    }

    /// `newcomer` is alive at an address that the view may also give to other nodes. If such a node is silent or has no session, that
    /// is evidence of its death, like a refused connection.
    fn took_over_address(&mut self, now_ms: u64, newcomer: NodeId, state: &ClusterState) {
        let Some(address) = state.node(newcomer).map(|info| &info.address) else { return };
        for other in state.nodes() {
            let is_there = self.sessions.contains(&other.id) && self.detector.answers(other.id, now_ms);
            if other.alive && other.id != newcomer && other.address == *address && !is_there {
                self.detector.refused(other.id);
            }
        }
    }

    fn plan(&mut self, now_ms: u64, state: &ClusterState, effects: &mut Vec<Effect>) {
        if self.proposing || state.halted().is_some() || self.lost_changes.awaits_confirmation(now_ms) {
            return;
        }
        let command = if state.view().is_none() {
            Some(Command::Bootstrap(self.settings.bootstrap.clone()))
        } else if let Some(raise) = self.announcements.raise(state, &self.sessions) {
            Some(raise)
        } else {
            let change = self.next_change(now_ms, state);
            change.inspect(|change| self.waits.proposed(change, state, &self.heartbeats)).map(Command::Change)
        };
        if let Some(command) = command {
            self.proposing = true;
            effects.push(Effect::Propose(command));
        }
    }
}
