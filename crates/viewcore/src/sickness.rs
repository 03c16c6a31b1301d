//! P37 (sick servers): which storage nodes are alive, but can't be relied on to confirm a write.
//!
//! | Sickness | Source | Consequence |
//! | --- | --- | --- |
//! | disabled | the node itself | the node is *out*: treated as dead, and refused when it registers |
//! | unreachable | most of its witnesses, while the leader hears the node | the node is out |
//! | crashing | its registrations | operators are told not to rely on it |
//! | stalling | the leader, from the node's [`Stalls`] | operators are told, and the node is avoided as a primary |
//! | damaged | the node itself | operators are told, until the node has repaired its store |
//! | behind | a primary | operators are told; the node stays alive, because it has to catch up |
//!
//! The first two sicknesses are *grave*. A gravely sick node is not out while one of its partitions lacks a healthy majority, because
//! the little that the node still does may be needed.
//!
//! No time limit can tell a busy node from an unreachable one. But a busy node is late with its heartbeats, too. So witnesses
//! count only if the node shows signs of life from the beginning to the end of [`CONFIRMED_AFTER_MS`].
//!
//! A node that is *cut off* reaches no peer, and no peer reaches it. It complains about healthy nodes too, so it is no witness against a
//! node that has a working link.

use crate::cluster_state::{self, ClusterState};
use crate::lapses::Lapses;
use crate::stalls::{Activity, Stalls};
use crate::words::list;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use types::NodeId;
use types::health::{self, Trouble};
use types::witnesses::{watched_by, witnesses_of};

/// How long most witnesses must fail to reach a node, while the leader hears it, before the node counts as unreachable.
const CONFIRMED_AFTER_MS: u64 = 1_500;
/// A longer pause between two signs of life may explain why the witnesses got no answer.
const SIGN_PAUSE_MAX_MS: u64 = 1_200;
/// A node that was not heard for this long is simply dead, and its reports don't count any more.
const HEARD_MAX_MS: u64 = 5_000;
/// A witness that can't reach a node for this long, while both are otherwise healthy, is reported as a bad link.
const BAD_LINK_AFTER_MS: u64 = 5_000;
/// This many crashes, each within [`CRASH_PAUSE_MAX_MS`] of the one before, are a crash loop.
const CRASHES_MIN: usize = 3;
const CRASH_PAUSE_MAX_MS: u64 = 60_000;
/// The loop is over when the node has run for twice as long as between its crashes, and at least for this long.
const CALM_MIN_MS: u64 = 15_000;
/// P55 (slow disks): a disk *crawls* if a write takes this long, and [`CRAWLING_FACTOR`] times as long as on the disks of most other nodes.
const CRAWLING_WRITE_MS: u64 = 1_000;
const CRAWLING_FACTOR: u64 = 8;

/// Why a node can't be relied on. It is displayed as a line that follows the node's name and a colon.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Sickness {
    /// The reason, as the node reports it.
    Disabled(String),
    /// These witnesses get no answer.
    Unreachable(Vec<NodeId>),
    Crashing,
    Stalling,
    Damaged,
    Behind,
}

impl Sickness {
    /// Whether the sickness is grave: the node is treated as dead, unless a partition needs it.
    pub fn puts_out(&self) -> bool {
        matches!(self, Sickness::Disabled(_) | Sickness::Unreachable(_))
    }

    /// Whether a load balancer should avoid the node. Damage doesn't affect the node's clients, because other replicas take over.
    pub fn concerns_clients(&self) -> bool {
        *self != Sickness::Damaged
    }
}

impl fmt::Display for Sickness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Sickness::Disabled(why) => f.write_str(why),
            Sickness::Unreachable(witnesses) => {
                let names: Vec<String> = witnesses.iter().map(NodeId::to_string).collect();
                write!(f, "{} can't reach it at its address, or not with large packets", list(&names, 3, "nodes"))
            }
            Sickness::Crashing => f.write_str("it crashes again and again"),
            Sickness::Stalling => f.write_str("it stalls again and again"),
            Sickness::Damaged => f.write_str("it has found damaged data on its disk, and has not repaired it yet"),
            Sickness::Behind => f.write_str("it lacks changes, so it can't confirm new ones"),
        }
    }
}

/// What a node says about itself and others in each heartbeat.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Symptoms {
    pub troubles: Vec<Trouble>,
    /// The nodes that it watches and that don't answer its probes.
    pub unreachable_peers: BTreeSet<NodeId>,
    /// Followers of its partitions that have confirmed nothing for seconds, although they lack committed changes.
    pub stuck_followers: BTreeSet<NodeId>,
    /// How long a write to its log takes now.
    pub write_ms: u32,
    /// It has found damage that is not repaired yet.
    pub is_damaged: bool,
    /// P79 (far nodes): the round trips to other nodes that have changed since its last heartbeat in this session.
    pub round_trips_us: Vec<(NodeId, u32)>,
}

/// What one leader knows about the health of the nodes.
#[derive(Clone, Debug, Default)]
pub struct Sicknesses {
    charts: BTreeMap<NodeId, Chart>,
    pub(crate) lapses: Lapses,
}

/// The health record of one node.
#[derive(Clone, Debug, Default)]
struct Chart {
    heard_ms: u64,
    /// Since when the node has been heard without a pause longer than [`SIGN_PAUSE_MAX_MS`].
    present_since_ms: u64,
    troubles: Vec<Trouble>,
    /// For each peer that the node can't reach: since when it has reported that.
    complaints_ms: BTreeMap<NodeId, u64>,
    stuck_followers: BTreeSet<NodeId>,
    accusation: Option<Accusation>,
    /// The latest crashes of a possible loop.
    crashes_ms: Vec<u64>,
    write_ms: u64,
    is_damaged: bool,
    stalls: Stalls,
}

/// Most witnesses report that they can't reach a node. That is confirmed after [`CONFIRMED_AFTER_MS`].
#[derive(Clone, Debug)]
struct Accusation {
    since_ms: u64,
    by: Vec<NodeId>,
    is_confirmed: bool,
}

impl Chart {
    fn is_heard(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.heard_ms) <= HEARD_MAX_MS
    }

    fn is_crashing(&self, now_ms: u64) -> bool {
        let longest_ms = self.crashes_ms.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().unwrap_or(0);
        let last_ms = self.crashes_ms.get(CRASHES_MIN - 1);
        last_ms.is_some_and(|last_ms| now_ms.saturating_sub(*last_ms) < CALM_MIN_MS.max(2 * longest_ms))
    }

    /// The node's grave sickness, if it has one and is still heard.
    fn grave(&self, now_ms: u64) -> Option<Sickness> {
        let own = health::disabling(&self.troubles).map(|why| Sickness::Disabled(why.to_owned()));
        let confirmed = || self.accusation.as_ref().filter(|accusation| accusation.is_confirmed);
        own.or_else(|| Some(Sickness::Unreachable(confirmed()?.by.clone()))).filter(|_| self.is_heard(now_ms))
    }
}

impl Sicknesses {
    fn sign_of_life(&mut self, node: NodeId, now_ms: u64) -> &mut Chart {
        let chart = self.charts.entry(node).or_default();
        if now_ms.saturating_sub(std::mem::replace(&mut chart.heard_ms, now_ms)) > SIGN_PAUSE_MAX_MS {
            chart.present_since_ms = now_ms;
        }
        chart
    }

    pub(crate) fn heartbeat(&mut self, node: NodeId, symptoms: Symptoms, now_ms: u64) {
        let chart = self.sign_of_life(node, now_ms);
        let since = |peer| (peer, chart.complaints_ms.get(&peer).copied().unwrap_or(now_ms));
        chart.complaints_ms = symptoms.unreachable_peers.into_iter().map(since).collect();
        (chart.troubles, chart.stuck_followers) = (symptoms.troubles, symptoms.stuck_followers);
        chart.write_ms = symptoms.write_ms.into();
        chart.is_damaged = symptoms.is_damaged;
    }

    /// Records that a running node has asked for a new session. Its complaints about other nodes are dropped: without a session, the
    /// leader can't know whether they still hold.
    pub(crate) fn asked_for_session(&mut self, node: NodeId, troubles: Vec<Trouble>, now_ms: u64) {
        self.heartbeat(node, Symptoms { troubles, ..Symptoms::default() }, now_ms);
    }

    /// Clears the node's record when it has a new process. Only its crashes are kept.
    pub(crate) fn restarted(&mut self, node: NodeId, now_ms: u64) {
        let chart = self.charts.entry(node).or_default();
        let crashes_ms = std::mem::take(&mut chart.crashes_ms);
        *chart = Chart { heard_ms: now_ms, present_since_ms: now_ms, crashes_ms, ..Chart::default() };
    }

    pub(crate) fn crashed(&mut self, node: NodeId, now_ms: u64) {
        let crashes_ms = &mut self.charts.entry(node).or_default().crashes_ms;
        if crashes_ms.last().is_some_and(|last_ms| now_ms.saturating_sub(*last_ms) > CRASH_PAUSE_MAX_MS) {
            crashes_ms.clear();
        }
        crashes_ms.push(now_ms);
        crashes_ms.drain(..crashes_ms.len().saturating_sub(CRASHES_MIN));
    }

    /// P62 (lasting knowledge): the node's latest crashes, and its stalls. Heartbeats don't repeat them for a new leader.
    pub(crate) fn past(&self, node: NodeId) -> (Vec<u64>, Stalls) {
        self.charts.get(&node).map(|chart| (chart.crashes_ms.clone(), chart.stalls.clone())).unwrap_or_default()
    }

    pub(crate) fn recall(&mut self, node: NodeId, crashes_ms: &[u64], stalls: Stalls) {
        crashes_ms.iter().for_each(|at_ms| self.crashed(node, *at_ms));
        self.charts.entry(node).or_default().stalls = stalls;
    }

    /// P55 (slow disks): how long a write takes on the slowest disk of the fastest majority of these nodes. 0 if too few are alive.
    pub(crate) fn majority_write_ms(&self, state: &ClusterState, nodes: &[NodeId]) -> u64 {
        let alive = nodes.iter().filter(|node| state.is_alive(**node));
        let mut times_ms: Vec<u64> =
            alive.map(|node| self.charts.get(node).map_or(0, |chart| chart.write_ms)).collect();
        times_ms.sort_unstable();
        times_ms.get(nodes.len() / 2).copied().unwrap_or(0)
    }

    /// P55 (slow disks): updates each node's [`Stalls`] with its current activity.
    pub(crate) fn count_stalls(&mut self, state: &ClusterState, now_ms: u64) {
        let has_slow_disk = self.charts.values().any(|chart| chart.write_ms >= CRAWLING_WRITE_MS);
        let usual_ms = if has_slow_disk {
            let alive: Vec<NodeId> = state.nodes().filter(|node| node.alive).map(|node| node.id).collect();
            self.majority_write_ms(state, &alive)
        } else {
            0
        };
        let lossy = self.lapses.review(state.nodes().filter(|node| node.alive).map(|node| node.id), now_ms);
        for (node, chart) in &mut self.charts {
            let activity = if !state.is_alive(*node) || chart.grave(now_ms).is_some() || lossy.contains(node) {
                Activity::Stopped
            } else if chart.write_ms >= CRAWLING_WRITE_MS.max(CRAWLING_FACTOR * usual_ms) {
                Activity::Crawling
            } else {
                Activity::Working
            };
            chart.stalls.observe(activity, now_ms);
        }
    }

    /// Nodes to avoid as primaries, because they may stall again.
    pub(crate) fn stalling(&self, now_ms: u64) -> impl Iterator<Item = NodeId> + '_ {
        self.charts.iter().filter(move |(_, chart)| chart.stalls.is_avoided(now_ms)).map(|(node, _)| *node)
    }

    /// Counts the witnesses' complaints. `answers` tells which nodes have a working session.
    pub(crate) fn review(&mut self, state: &ClusterState, answers: impl Fn(NodeId) -> bool, now_ms: u64) {
        self.charts.retain(|node, _| state.node(*node).is_some());
        let complained_about = self.charts.values().flat_map(|chart| chart.complaints_ms.keys().copied());
        let suspects: BTreeSet<NodeId> = complained_about.chain(self.accused()).collect();
        if suspects.is_empty() {
            return;
        }
        let alive = state.nodes().filter(|node| node.alive).map(|node| node.id).collect();
        let heard_witnesses = |node| witnesses_of(node, &alive).filter(|witness| answers(*witness));
        let is_cut_off = |node: &NodeId| {
            // A node without a session reports nothing, so the lack of a complaint proves no link.
            let reaches_a_peer = answers(*node) && watched_by(*node, &alive).any(|peer| !self.complains(*node, peer));
            !reaches_a_peer && heard_witnesses(*node).all(|witness| self.complains(witness, *node))
        };
        let cut_off: BTreeSet<NodeId> = suspects.iter().copied().filter(is_cut_off).collect();
        for node in suspects.into_iter().filter(|node| heard_witnesses(*node).next().is_some()) {
            let is_credible = |witness: &NodeId| cut_off.contains(&node) || !cut_off.contains(witness);
            let witnesses: Vec<NodeId> = heard_witnesses(node).filter(is_credible).collect();
            let by: BTreeSet<NodeId> =
                witnesses.iter().copied().filter(|witness| self.complains(*witness, node)).collect();
            let Some(chart) = self.charts.get_mut(&node) else { continue };
            let before = chart.accusation.take();
            let was_confirmed = before.as_ref().is_some_and(|before| before.is_confirmed);
            // A witness that has just started has no complaint yet. So a tie doesn't end a confirmed accusation.
            if !by.is_empty() && 2 * by.len() + usize::from(was_confirmed) > witnesses.len() {
                let since_ms = before.map_or(now_ms, |before| before.since_ms);
                let is_confirmed =
                    was_confirmed || chart.heard_ms >= since_ms.max(chart.present_since_ms) + CONFIRMED_AFTER_MS;
                chart.accusation = Some(Accusation { since_ms, by: by.into_iter().collect(), is_confirmed });
            }
        }
    }

    fn complains(&self, witness: NodeId, about: NodeId) -> bool {
        self.charts.get(&witness).is_some_and(|chart| chart.complaints_ms.contains_key(&about))
    }

    /// Nodes that most of their witnesses can't reach, whether or not that is confirmed yet. Rebalancing avoids them as primaries.
    pub(crate) fn accused(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.charts.iter().filter(|(_, chart)| chart.accusation.is_some()).map(|(node, _)| *node)
    }

    /// The nodes whose sickness [puts them out](Sickness::puts_out).
    pub fn grave(&self, now_ms: u64) -> BTreeSet<NodeId> {
        self.charts.iter().filter(|(_, chart)| chart.grave(now_ms).is_some()).map(|(node, _)| *node).collect()
    }

    /// The gravely sick nodes that are treated as dead: all their partitions have a healthy majority without them.
    pub(crate) fn out(&self, state: &ClusterState, now_ms: u64) -> BTreeSet<NodeId> {
        let grave = self.grave(now_ms);
        let mut out = grave.clone();
        for (partition, configuration) in state.configurations().take_while(|_| !grave.is_empty()) {
            if !cluster_state::can_serve(configuration, |node| {
                !grave.contains(&node) && state.is_usable(partition, node)
            }) {
                out.retain(|node| !configuration.names(*node));
            }
        }
        out
    }

    /// All sick nodes, each with its worst sickness.
    pub fn all(&self, state: &ClusterState, now_ms: u64) -> BTreeMap<NodeId, Sickness> {
        let is_credible = |chart: &&Chart| chart.is_heard(now_ms) && chart.grave(now_ms).is_none();
        let primaries = self.charts.iter().filter(|(node, chart)| state.is_alive(**node) && is_credible(chart));
        let behind = primaries.flat_map(|(_, chart)| &chart.stuck_followers).filter(|node| state.is_alive(**node));
        let mut sick: BTreeMap<NodeId, Sickness> = behind.map(|node| (*node, Sickness::Behind)).collect();
        for (node, chart) in &self.charts {
            let crashing = chart.is_crashing(now_ms).then_some(Sickness::Crashing);
            let is_alive = state.is_alive(*node);
            let damaged = (is_alive && chart.is_damaged).then_some(Sickness::Damaged);
            let stalling = (is_alive && chart.stalls.is_sick(now_ms)).then_some(Sickness::Stalling);
            sick.extend(chart.grave(now_ms).or(crashing).or(damaged).or(stalling).map(|sickness| (*node, sickness)));
        }
        sick
    }

    /// The troubles that the running nodes report about themselves.
    pub fn troubles(&self, now_ms: u64) -> impl Iterator<Item = (NodeId, &Trouble)> {
        let heard = self.charts.iter().filter(move |(_, chart)| chart.is_heard(now_ms));
        heard.flat_map(|(node, chart)| chart.troubles.iter().map(|trouble| (*node, trouble)))
    }

    /// Pairs of otherwise healthy nodes of which the first can't reach the second. If a third replica fails, such a pair can't commit.
    pub fn bad_links(&self, state: &ClusterState, now_ms: u64) -> Vec<(NodeId, NodeId)> {
        // Since when a node has been healthy.
        let healthy_ms = |node: NodeId| {
            let chart = self.charts.get(&node).filter(|chart| state.is_alive(node) && chart.grave(now_ms).is_none())?;
            (now_ms.saturating_sub(chart.heard_ms) <= SIGN_PAUSE_MAX_MS).then_some(chart.present_since_ms)
        };
        let complaints =
            self.charts.iter().flat_map(|(from, chart)| chart.complaints_ms.iter().map(move |it| (*from, it)));
        let lasting = complaints.filter_map(|(from, (to, since_ms))| {
            let since_ms = healthy_ms(from)?.max(healthy_ms(*to)?).max(*since_ms);
            (now_ms >= since_ms + BAD_LINK_AFTER_MS).then_some((from, *to))
        });
        lasting.collect()
    }
}
