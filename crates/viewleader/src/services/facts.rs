//! Collects what the verdict about the cluster is based on. The status, the web console and the metrics all begin here.

use super::LeadersService;
use crate::leader_task::LeaderMemory;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::health::{Program, Severity, Task};
use types::{NodeId, PartitionId};
use viewcore::partition_health::{self, PartitionHealth};
use viewcore::tasks::SILENCE_MAX_MS;
use viewcore::verdict::{Facts, Node, Partitions, Restore, Viewleader};
use viewcore::{ClusterState, Heartbeats};
use wire::convert::start_from_wire;
use wire::v1;

/// A partition that is served again within this time is not worth a word.
const PATIENCE_MS: u64 = 2_000;
/// The role of a member that is silent, or answers but doesn't work.
pub(super) const UNREACHABLE: &str = "unreachable";
/// The most alarms, and the most notices.
const LINES_MAX: usize = 50;

/// How the cluster is.
pub(super) struct Assessment {
    pub(super) state: Arc<ClusterState>,
    /// Replicas on nodes that don't work count as dead.
    pub(super) health: PartitionHealth,
    /// Its nodes are in the order of the state's.
    pub(super) facts: Facts,
    pub(super) programs: Vec<Program>,
    pub(super) tasks: Vec<Task>,
    pub(super) dead_fronts: Vec<String>,
}

impl LeadersService {
    /// `memory` is `None` if this member does not lead. Then much is unknown.
    pub(super) fn assess(&self, memory: Option<&LeaderMemory>, members: &[v1::Member]) -> Assessment {
        let state = self.group.state().borrow().clone();
        let (view, none) = (state.view(), Heartbeats::default());
        let heartbeats = memory.map_or(&none, |memory| memory.leader.heartbeats());
        let working = state.without(memory.into_iter().flat_map(|it| it.leader.sicknesses().grave(it.now_ms)));
        let health = partition_health::check(&working, heartbeats);
        let (programs, tasks) = self.introductions.tasks().survey(memory.is_some_and(|it| it.now_ms > SILENCE_MAX_MS));
        let dead_fronts = self.introductions.tasks().dead_fronts(memory.map_or(0, |memory| memory.now_ms));
        let is_restore = |task: &Task| task.kind == Task::RESTORE;
        let is_restoring = programs.iter().any(|program| program.tasks.iter().any(is_restore));
        let all = view.map_or(0, |view| view.configurations.len());
        let facts = Facts {
            viewleaders: self.viewleaders(members),
            has_leader: memory.is_some(),
            halted: state.halted().is_some(),
            nodes: nodes(&state, memory),
            expected_nodes: state.expected_nodes(),
            has_map: view.is_some_and(|view| view.has_map()),
            replication: view.map_or(0, |view| view.replication.into()),
            partitions: Partitions {
                all,
                without_majority: health.without_quorum.len(),
                unreported: all.saturating_sub(heartbeats.ever_served()),
                without_primary: self.overdue(&state).len(),
                without_room: without_room(&state, memory),
                incomplete: health.under_replicated.len(),
                unsettled: BTreeSet::from_iter(health.not_serving.iter().chain(&health.catching_up)).len(),
            },
            tolerates: memory.map_or(0, |memory| memory.leader.tolerates(memory.now_ms, &state)),
            is_paused: state.policy().paused,
            replace_after_ms: memory.map_or(0, |memory| memory.leader.replace_after_ms(&state)),
            restore: tasks.iter().any(is_restore).then_some(if is_restoring {
                Restore::Running
            } else {
                Restore::Interrupted
            }),
            troubles: self.troubles(&state, memory, (&programs, &tasks), &dead_fronts),
        };
        Assessment { state, health, facts, programs, tasks, dead_fronts }
    }

    /// Partitions that could be served, but have had no working primary for some time.
    pub(super) fn overdue(&self, state: &ClusterState) -> Vec<PartitionId> {
        let overdue: Vec<PartitionId> = self.history.lock().overdue(self.history.now_ms(), PATIENCE_MS).collect();
        let can_serve = |partition: &PartitionId| {
            let configuration = state.view().and_then(|view| view.configuration(*partition));
            configuration.is_some_and(|configuration| state.can_serve(*partition, configuration))
        };
        overdue.into_iter().filter(can_serve).collect()
    }

    fn viewleaders(&self, members: &[v1::Member]) -> Vec<Viewleader> {
        let introductions = self.introductions.members();
        let viewleader = |member: &v1::Member| {
            let known = introductions.get(&member.id).cloned().unwrap_or_default();
            let (disabled, has_stranger, known) = (known.disabled(), known.has_stranger, known.introduction);
            let (started_by, flags) = start_from_wire(known.started_by.unwrap_or_default());
            Viewleader {
                id: member.id,
                name: if member.name.is_empty() { known.name } else { member.name.clone() },
                address: member.address.clone(),
                http_address: member.http_address.clone(),
                is_reachable: member.role != UNREACHABLE,
                is_joining: ![UNREACHABLE, "leader", "follower"].contains(&member.role.as_str()),
                disabled,
                has_stranger,
                started_by,
                flags,
            }
        };
        members.iter().map(viewleader).collect()
    }
}

/// The lines that change the verdict, and those that don't.
pub(super) fn alarms_and_notices(facts: &Facts) -> (Vec<String>, Vec<String>) {
    let lines = |are_notices: bool| {
        let mut chosen = facts.troubles.iter().filter(|trouble| (trouble.severity == Severity::Notice) == are_notices);
        let mut lines: Vec<String> = chosen.by_ref().take(LINES_MAX).map(|trouble| trouble.what.clone()).collect();
        lines.extend(Some(chosen.count()).filter(|rest| *rest > 0).map(|rest| format!("and {rest} more")));
        lines
    };
    (lines(false), lines(true))
}

fn nodes(state: &ClusterState, memory: Option<&LeaderMemory>) -> Vec<Node> {
    let loads = partition_health::loads(state);
    let arriving = arriving(state, memory);
    let low_space = memory.map(LeaderMemory::low_space).unwrap_or_default();
    let preferred = memory.map(|memory| memory.leader.heartbeats().preferred()).unwrap_or_default();
    let gone = memory.map(|memory| memory.leader.gone(memory.now_ms, state)).unwrap_or_default();
    let sick = memory.map(|memory| memory.leader.sicknesses().all(state, memory.now_ms)).unwrap_or_default();
    let start = |node| memory.and_then(|memory| memory.started_by.get(&node).cloned()).unwrap_or_default();
    let node = |info: &types::NodeInfo| Node {
        id: info.id,
        address: info.address.clone(),
        http_address: info.http_address.clone(),
        zone: info.zone.clone(),
        alive: info.alive,
        has_reported: memory
            .and_then(|memory| memory.leader.heartbeats().report(info.id))
            .is_some_and(|it| !it.is_in_doubt),
        sickness: sick.get(&info.id).cloned(),
        duty: info.duty,
        dead_for_ms: memory
            .filter(|_| !info.alive)
            .and_then(|memory| memory.leader.silent_for_ms(info.id, memory.now_ms)),
        is_replaced: gone.contains(&info.id) || info.duty.leaves(),
        low_space: low_space.contains(&info.id),
        is_preferred: preferred.contains(&info.id),
        replicas: loads.get(&info.id).copied().unwrap_or_default().replicas,
        arriving: arriving.get(&info.id).copied().unwrap_or(0),
        started_by: start(info.id).0,
        flags: start(info.id).1,
    };
    state.nodes().map(node).collect()
}

/// The number of replicas that are still to be copied to each node.
fn arriving(state: &ClusterState, memory: Option<&LeaderMemory>) -> BTreeMap<NodeId, u32> {
    let queued = memory.into_iter().flat_map(|memory| memory.leader.queued_moves()).filter_map(|planned| planned.joins);
    let mut arriving = BTreeMap::new();
    for node in state.moves().values().map(|moving| moving.joins).chain(queued) {
        *arriving.entry(node).or_default() += 1;
    }
    arriving
}

/// The number of partitions for which a majority of the replicas has no room for new values.
fn without_room(state: &ClusterState, memory: Option<&LeaderMemory>) -> usize {
    let low_space = memory.map(LeaderMemory::low_space).unwrap_or_default();
    if low_space.is_empty() {
        return 0;
    }
    let is_full = |(partition, configuration): &(PartitionId, &Arc<types::Configuration>)| {
        let has_room = |node: &&NodeId| state.is_usable(*partition, **node) && !low_space.contains(node);
        let with_room = configuration.replicas.iter().filter(has_room).count();
        with_room < types::Configuration::majority_of(&configuration.replicas)
    };
    state.configurations().filter(is_full).count()
}
