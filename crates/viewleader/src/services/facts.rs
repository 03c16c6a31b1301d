//! Collects what the verdict about the cluster is based on. The status, the web console and the metrics all begin here.

use super::LeadersService;
use crate::leader_task::LeaderMemory;
use std::sync::Arc;
use types::PartitionId;
use types::health::{Program, Severity, Task};
use viewcore::ClusterState;
use viewcore::partition_health::PartitionHealth;
use viewcore::tasks::SILENCE_MAX_MS;
use viewcore::verdict::{self, Facts, Restore, Survey, Viewleader};
use wire::convert::start_from_wire;
use wire::{MemberRole, v1};

/// The most alarms, and the most notices.
const LINES_MAX: usize = 50;

/// The state of the cluster, and what is wrong with it.
pub(super) struct Assessment {
    pub(super) state: Arc<ClusterState>,
    /// Replicas on nodes that don't work count as dead.
    pub(super) health: PartitionHealth,
    /// Partitions that have a majority, but have not been served for some time.
    pub(super) overdue: Vec<PartitionId>,
    /// `facts.nodes` has the same order as `state.nodes()`.
    pub(super) facts: Facts,
    pub(super) programs: Vec<Program>,
    pub(super) tasks: Vec<Task>,
    pub(super) dead_fronts: Vec<String>,
}

impl LeadersService {
    /// Assesses the cluster. `memory` is `None` if this member does not lead. Many facts are unknown then.
    pub(super) fn assess(&self, memory: Option<&LeaderMemory>, members: &[v1::Member]) -> Assessment {
        let state = self.group.state().borrow().clone();
        let Survey { health, overdue, mut facts } = match memory {
            Some(memory) => Survey::new(&state, &memory.leader, memory.now_ms),
            None => Survey::without_leader(&state),
        };
        let keeper = self.introductions.tasks();
        let mut starts = keeper.starts().nodes;
        for node in &mut facts.nodes {
            (node.started_by, node.flags) = starts.remove(&node.id).unwrap_or_default();
        }
        let (programs, tasks) = keeper.survey(memory.is_some_and(|memory| memory.leading_ms > SILENCE_MAX_MS));
        let dead_fronts = memory.map(|_| keeper.dead_fronts()).unwrap_or_default();
        let is_restore = |task: &Task| task.kind == Task::RESTORE;
        let is_restoring = programs.iter().any(|program| program.tasks.iter().any(is_restore));
        let restore = if is_restoring { Restore::Running } else { Restore::Interrupted };
        facts.restore = tasks.iter().any(is_restore).then_some(restore);
        facts.full_namespaces = viewcore::tasks::full_namespaces(&tasks);
        facts.viewleaders = self.viewleaders(members);
        facts.troubles = self.troubles(&state, memory, (&programs, &tasks), &dead_fronts);
        facts.troubles.extend(verdict::alarms(&facts));
        facts.troubles.sort_by_key(|trouble| std::cmp::Reverse(trouble.severity));
        Assessment { state, health, overdue, facts, programs, tasks, dead_fronts }
    }

    fn viewleaders(&self, members: &[v1::Member]) -> Vec<Viewleader> {
        let introductions = self.introductions.members();
        let viewleader = |member: &v1::Member| {
            let known = introductions.get(&member.id).cloned().unwrap_or_default();
            let role = MemberRole::from_name(&member.role);
            let is_joining = role.is_reachable() && !role.is_voting() && role != MemberRole::Behind;
            let is_behind = role == MemberRole::Behind || (is_joining && known.is_behind_at(member.last_applied));
            let (disabled, has_foreign_server, known) =
                (known.disabled(), known.has_foreign_server, known.introduction);
            let (started_by, flags) = start_from_wire(known.started_by.unwrap_or_default());
            Viewleader {
                id: member.id,
                name: if member.name.is_empty() { known.name } else { member.name.clone() },
                address: member.address.clone(),
                http_address: member.http_address.clone(),
                zone: known.zone,
                is_reachable: role.is_reachable(),
                is_joining,
                is_behind,
                disabled,
                has_foreign_server,
                started_by,
                flags,
            }
        };
        members.iter().map(viewleader).collect()
    }
}

/// Returns the alarms, which change the verdict, and the notices, which don't.
pub(super) fn alarms_and_notices(facts: &Facts) -> (Vec<String>, Vec<String>) {
    let lines = |are_notices: bool| {
        let mut chosen = facts.troubles.iter().filter(|trouble| (trouble.severity == Severity::Notice) == are_notices);
        let mut lines: Vec<String> = chosen.by_ref().take(LINES_MAX).map(|trouble| trouble.what.clone()).collect();
        lines.extend(Some(chosen.count()).filter(|rest| *rest > 0).map(|rest| format!("and {rest} more")));
        lines
    };
    (lines(false), lines(true))
}
