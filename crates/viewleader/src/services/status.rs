//! The state of the whole cluster, for operators.

use super::facts::{Assessment, alarms_and_notices};
use super::{LeadersService, no_leader, partition_sizes};
use crate::introductions::{Introductions, KnownMember};
use crate::leader_task::LeaderMemory;
use crate::raft::MemberStatus;
use std::collections::BTreeMap;
use tonic::Request;
use types::{ClusterId, NodeId, PartitionId};
use viewcore::heartbeats::PartitionSize;
use viewcore::verdict::Facts;
use viewcore::{ClusterState, Verdict, partition_health, verdict};
use wire::convert::cluster_to_wire;
use wire::{MemberRole, v1};

impl LeadersService {
    /// The status as the leader knows it. If the leader can't be asked, the reply has an error and what this member
    /// knows.
    pub(super) async fn answer_status(&self, request: Request<v1::StatusRequest>) -> v1::StatusReply {
        let reply = self.at_leader(
            request,
            |_| async {
                let memory = self.leader_memory().await.ok_or_else(no_leader)?;
                Ok(self.own_status(Some(&memory)).await)
            },
            |mut leader, request| async move { leader.status(request).await },
        );
        match reply.await {
            Ok(reply) => reply,
            Err(error) => v1::StatusReply { error: Some(error), ..self.own_status(None).await },
        }
    }

    async fn own_status(&self, memory: Option<&LeaderMemory>) -> v1::StatusReply {
        let mut members: Vec<v1::Member> = self.group.members().await.into_iter().map(member).collect();
        let introductions = self.introductions.members();
        for member in &mut members {
            let Some(known) = introductions.get(&member.id) else { continue };
            (member.http_address, member.zone) = (known.http_address(), known.introduction.zone.clone());
            member.role = known.shown_role(&member.role, member.last_applied);
            if known.disabled().is_some() {
                (member.name, member.role) =
                    (known.introduction.name.clone(), MemberRole::Unreachable.name().to_owned());
            }
        }
        let Assessment { state, health, facts, programs, tasks, dead_fronts, .. } = self.assess(memory, &members);
        let (alarms, notices) = alarms_and_notices(&facts);
        let numbers = |partitions: Vec<PartitionId>| partitions.into_iter().map(|partition| partition.0).collect();
        let stored = match memory {
            Some(memory) => {
                partition_sizes::by_node(self.group.network().as_ref(), &self.node_channels, &state, memory).await
            }
            None => BTreeMap::new(),
        };
        let view = state.view();
        let holding_back = memory.map(|memory| memory.leader.holding_level_back(&state)).unwrap_or_default();
        v1::StatusReply {
            cluster: match state.cluster() {
                ClusterId::NONE => bytes::Bytes::new(),
                cluster => cluster_to_wire(cluster),
            },
            epoch: state.epoch().0,
            members,
            nodes: nodes(&state, memory, &stored, &facts),
            partition_count: view.map_or(0, |view| view.partition_count.get()),
            replication: view.map_or(0, |view| u32::from(view.replication)),
            expected_nodes: state.expected_nodes(),
            has_map: view.is_some_and(|view| view.has_map()),
            without_quorum: numbers(health.without_quorum),
            // Only the leader gets the reports of which partitions are served.
            not_serving: if memory.is_some() { numbers(health.not_serving) } else { Vec::new() },
            under_replicated: numbers(health.under_replicated),
            catching_up: numbers(health.catching_up),
            alarms,
            error: None,
            verdict: Some(verdict_to_wire(&verdict(&facts))),
            traffic: memory.map(traffic).unwrap_or_default(),
            round_trips: memory.map(|memory| round_trips(&state, memory)).unwrap_or_default(),
            notices,
            programs: programs.into_iter().map(Into::into).collect(),
            tasks: tasks.into_iter().map(Into::into).collect(),
            awaits_reports: facts.awaits_reports(),
            dead_fronts,
            may_fail: verdict::may_fail(&facts).name().to_owned(),
            host_may_fail: verdict::host_may_fail(&facts),
            protocol_level: state.level().0,
            protocol_level_held_by: holding_back.iter().map(ToString::to_string).collect(),
        }
    }
}

/// P79 (far nodes): the shortest line, and the longest ones.
fn round_trips(state: &ClusterState, memory: &LeaderMemory) -> Vec<v1::RoundTrip> {
    const LONGEST_MAX: usize = 100;
    let mut lines = memory.leader.distances().lines_us(state);
    if lines.len() > 1 + LONGEST_MAX {
        lines.drain(1..lines.len() - LONGEST_MAX);
    }
    lines.into_iter().map(|(us, from, to)| v1::RoundTrip { from: from.0, to: to.0, us }).collect()
}

fn nodes(
    state: &ClusterState,
    memory: Option<&LeaderMemory>,
    stored: &BTreeMap<NodeId, PartitionSize>,
    facts: &Facts,
) -> Vec<v1::NodeStatus> {
    let loads = partition_health::loads(state);
    let status = |(node, known): (&types::NodeInfo, &verdict::Node)| {
        let report = memory.and_then(|memory| memory.leader.heartbeats().report(node.id)).unwrap_or_default();
        let load = loads.get(&node.id).copied().unwrap_or_default();
        let stored = stored.get(&node.id).copied().unwrap_or_default();
        v1::NodeStatus {
            node: Some(node.into()),
            heartbeat_age_ms: memory
                .and_then(|memory| memory.leader.silent_for_ms(node.id, memory.now_ms))
                .or(known.dead_for_ms),
            partitions: load.replicas,
            primaries: load.primaries,
            keys: stored.keys,
            bytes: stored.bytes,
            epoch: report.epoch.0,
            verified_at_ms: report.verified_at_ms,
            requests: memory.map_or(0, |memory| memory.traffic.requests(node.id)),
            group: known.group.unwrap_or(0),
            sickness: known.sickness.as_ref().map(ToString::to_string).unwrap_or_default(),
        }
    };
    state.nodes().zip(&facts.nodes).map(status).collect()
}

fn traffic(memory: &LeaderMemory) -> Vec<v1::TrafficSecond> {
    let second = |second: &viewcore::traffic::Second| {
        let viewcore::traffic::Second { reads, writes, p50_us, p99_us, .. } = *second;
        v1::TrafficSecond { reads, writes, p50_us, p99_us }
    };
    memory.traffic.seconds().map(second).collect()
}

pub(super) fn verdict_to_wire(verdict: &Verdict) -> v1::Verdict {
    let Verdict { sentence, meaning, advice, command, afterwards, .. } = verdict.clone();
    v1::Verdict { level: verdict.level.name().into(), sentence, meaning, advice, command, afterwards }
}

/// The members as they have introduced themselves, without asking them again.
pub(crate) fn known_members(introductions: &Introductions) -> Vec<v1::Member> {
    let member = |(id, known): (u64, KnownMember)| {
        let role = match known.is_reachable() {
            true => known.shown_role(&known.introduction.role, known.introduction.last_applied),
            false => MemberRole::Unreachable.name().to_owned(),
        };
        let http_address = known.http_address();
        let v1::Introduction { name, raft_term, last_applied, zone, .. } = known.introduction;
        v1::Member { id, name, address: known.address, role, raft_term, last_applied, http_address, zone }
    };
    introductions.members().into_iter().map(member).collect()
}

fn member(status: MemberStatus) -> v1::Member {
    let MemberStatus { member: id, address, hello } = status;
    match hello {
        Some(hello) => v1::Member {
            id,
            name: hello.name,
            address,
            role: hello.role,
            raft_term: hello.raft_term,
            last_applied: hello.last_applied,
            ..Default::default()
        },
        None => v1::Member { id, address, role: MemberRole::Unreachable.name().into(), ..Default::default() },
    }
}
