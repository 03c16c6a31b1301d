//! The state of the whole cluster, for operators.

use super::{LeadersService, no_leader, partition_sizes};
use crate::introductions::{Introductions, KnownMember};
use crate::leader_task::LeaderMemory;
use crate::raft::MemberStatus;
use std::collections::BTreeMap;
use tls::Certificate;
use tonic::Request;
use types::{ClusterId, NodeId, PartitionId};
use viewcore::heartbeats::PartitionSize;
use viewcore::verdict::Level;
use viewcore::{ClusterState, Heartbeats, Verdict, partition_health, verdict};
use wire::convert::cluster_to_wire;
use wire::v1;

/// From then on, the status reminds operators to replace the authority.
const AUTHORITY_EXPIRES_SOON_DAYS: u64 = 90;
/// A server renews its certificate 84 hours before it expires. With less than this left, the renewal has failed.
const CERTIFICATE_EXPIRES_SOON_HOURS: u64 = 48;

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

    /// What an operator should look at, one line each.
    pub(super) fn alarms(&self, state: &ClusterState, memory: Option<&LeaderMemory>) -> Vec<String> {
        let now_s = self.environment.calendar().now_ms() / 1_000;
        let mut alarms = cluster_alarms(state, memory, now_s);
        alarms.extend(self.odd_clocks(state));
        for (member, known) in self.introductions.members() {
            let expires_s = known.introduction.certificate_expires_s;
            alarms.extend(expiring_certificate(&format!("viewleader {member}"), expires_s, now_s));
        }
        // Only the leader hears from the storage nodes.
        for node in state.nodes().filter(|_| memory.is_some()) {
            alarms.extend(expiring_certificate(&node.id.to_string(), self.generations.expires_s(node.id), now_s));
        }
        alarms
    }

    /// P30 (agreed time).
    fn odd_clocks(&self, state: &ClusterState) -> Vec<String> {
        let members = self.group.addresses();
        let alarm = |(address, ahead_ms): (String, i64)| {
            let node = state.nodes().find(|node| node.alive && node.address == address).map(|node| node.id.to_string());
            let member = members.iter().find(|(_, of)| **of == address).map(|(id, _)| format!("viewleader {id}"));
            Some(verdict::odd_clock(&node.or(member)?, &address, ahead_ms))
        };
        self.environment.calendar().odd_clocks().into_iter().filter_map(alarm).collect()
    }

    async fn own_status(&self, memory: Option<&LeaderMemory>) -> v1::StatusReply {
        let mut members: Vec<v1::Member> = self.group.members().await.into_iter().map(member).collect();
        let introductions = self.introductions.members();
        for member in &mut members {
            member.http_address = introductions.get(&member.id).map(|known| known.http_address()).unwrap_or_default();
        }
        let state = self.group.state().borrow().clone();
        let none = Heartbeats::default();
        let health = partition_health::check(&state, memory.map_or(&none, |memory| memory.leader.heartbeats()));
        let alarms = self.alarms(&state, memory);
        let facts = self.facts(&state, memory, &members, &health, alarms.clone());
        let numbers = |partitions: Vec<PartitionId>| partitions.into_iter().map(|partition| partition.0).collect();
        let stored = match memory {
            Some(memory) => partition_sizes::by_node(self.group.network().as_ref(), &state, memory).await,
            None => BTreeMap::new(),
        };
        let view = state.view();
        v1::StatusReply {
            cluster: match state.cluster() {
                ClusterId::NONE => bytes::Bytes::new(),
                cluster => cluster_to_wire(cluster),
            },
            epoch: state.epoch().0,
            members,
            nodes: nodes(&state, memory, &stored),
            partition_count: view.map_or(0, |view| view.partition_count.get()),
            replication: view.map_or(0, |view| u32::from(view.replication)),
            expected_nodes: state.expected_nodes(),
            has_map: view.is_some_and(|view| view.has_map()),
            without_quorum: numbers(health.without_quorum),
            // Primaries report only to the leader that they serve.
            not_serving: if memory.is_some() { numbers(health.not_serving) } else { Vec::new() },
            under_replicated: numbers(health.under_replicated),
            catching_up: numbers(health.catching_up),
            alarms,
            error: None,
            verdict: Some(verdict_to_wire(&verdict(&facts))),
            traffic: memory.map(traffic).unwrap_or_default(),
        }
    }
}

fn nodes(
    state: &ClusterState,
    memory: Option<&LeaderMemory>,
    stored: &BTreeMap<NodeId, PartitionSize>,
) -> Vec<v1::NodeStatus> {
    let loads = partition_health::loads(state);
    let status = |node: &types::NodeInfo| {
        let report = memory.and_then(|memory| memory.leader.heartbeats().report(node.id)).unwrap_or_default();
        let load = loads.get(&node.id).copied().unwrap_or_default();
        let stored = stored.get(&node.id).copied().unwrap_or_default();
        v1::NodeStatus {
            node: Some(node.into()),
            heartbeat_age_ms: memory.and_then(|memory| memory.leader.silent_for_ms(node.id, memory.now_ms)),
            partitions: load.replicas,
            primaries: load.primaries,
            keys: stored.keys,
            bytes: stored.bytes,
            epoch: report.epoch.0,
            verified_at_ms: report.verified_at_ms,
            requests: memory.map_or(0, |memory| memory.traffic.requests(node.id)),
        }
    };
    state.nodes().map(status).collect()
}

fn traffic(memory: &LeaderMemory) -> Vec<v1::TrafficSecond> {
    let second = |second: &viewcore::traffic::Second| {
        let viewcore::traffic::Second { reads, writes, p50_us, p99_us, .. } = *second;
        v1::TrafficSecond { reads, writes, p50_us, p99_us }
    };
    memory.traffic.seconds().map(second).collect()
}

fn cluster_alarms(state: &ClusterState, memory: Option<&LeaderMemory>, now_s: u64) -> Vec<String> {
    let halted = state.halted().map(str::to_owned);
    let damaged = state.out_of_service().map(|(partition, node, _)| {
        format!(
            "the replica of {partition} on {node} is damaged and out of service; it is replaced as soon as another node can \
             take it"
        )
    });
    let held_back = memory.map(|memory| memory.leader.held_back()).filter(|nodes| !nodes.is_empty());
    let silent = held_back.map(|nodes| {
        let names: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        format!(
            "{} are silent. These are too many nodes at once to declare them dead without proof: check the network between \
             them and the viewleaders, or stop the nodes",
            names.join(", ")
        )
    });
    let claimants = memory.map(|memory| memory.leader.claimants(memory.now_ms).collect::<Vec<_>>()).unwrap_or_default();
    let claims = claimants.iter().filter(|_| state.halted().is_none()).map(|node| {
        format!(
            "{node} is refused because it claims to have seen a later epoch than the viewleaders. No other node confirms it, \
             so its data directory is probably damaged: start it with an empty --data-dir"
        )
    });
    let low_space = memory.map(|memory| memory.leader.heartbeats().low_space()).unwrap_or_default();
    let full = state.nodes().filter(|node| low_space.contains(&node.id)).map(|node| {
        format!(
            "the disk of {} ({}) is nearly full: it takes no new values. Free some space there, or add a storage node",
            node.id, node.address
        )
    });
    let report = |node| memory.and_then(|memory| memory.leader.heartbeats().report(node)).unwrap_or_default();
    let rotten = state.nodes().filter(|node| report(node.id).is_damaged).map(|node| {
        format!("{} has found damaged data on its disk, and has not repaired it yet; `dhtctl verify` says why", node.id)
    });
    let slow = memory.into_iter().flat_map(|memory| memory.leader.heartbeats().slow_transactions());
    let expiring = expiring_authority(state, now_s);
    let of_nodes = claims.chain(damaged).chain(rotten).chain(silent).chain(full);
    halted.into_iter().chain(expiring).chain(of_nodes).chain(slow.map(str::to_owned)).collect()
}

/// `expires_s` is 0 for a server without a certificate.
fn expiring_certificate(server: &str, expires_s: u64, now_s: u64) -> Option<String> {
    let when = match expires_s.checked_sub(now_s).map(|left_s| left_s / 3600) {
        _ if expires_s == 0 => return None,
        Some(CERTIFICATE_EXPIRES_SOON_HOURS..) => return None,
        Some(hours) => format!("expires in {hours} h"),
        None => "has expired".to_owned(),
    };
    Some(format!("the certificate of {server} was not renewed and {when}: look into the server's log, and restart it"))
}

/// Certificates renew themselves, but only an operator can replace the authority.
fn expiring_authority(state: &ClusterState, now_s: u64) -> Option<String> {
    let authority = Certificate::read(&state.security.signer()?.certificate).ok()?;
    let days = authority.expires_s.saturating_sub(now_s) / (24 * 3600);
    (days < AUTHORITY_EXPIRES_SOON_DAYS).then(|| {
        format!(
            "the cluster's certificate authority expires in {days} days, and then no server can talk to another: replace it \
             with dhtctl cert rotate"
        )
    })
}

pub(super) fn verdict_to_wire(verdict: &Verdict) -> v1::Verdict {
    let level = match verdict.level {
        Level::Fine => "fine",
        Level::Care => "care",
        Level::Bad => "bad",
    };
    let Verdict { sentence, meaning, advice, command, afterwards, .. } = verdict.clone();
    v1::Verdict { level: level.into(), sentence, meaning, advice, command, afterwards }
}

/// The members as they have introduced themselves, without asking them again.
pub(crate) fn known_members(introductions: &Introductions) -> Vec<v1::Member> {
    let member = |(id, known): (u64, KnownMember)| {
        let (is_reachable, http_address) = (known.is_reachable(), known.http_address());
        let v1::Introduction { name, role, raft_term, last_applied, .. } = known.introduction;
        let role = if is_reachable { role } else { "unreachable".to_owned() };
        v1::Member { id, name, address: known.address, role, raft_term, last_applied, http_address }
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
            http_address: String::new(),
        },
        None => v1::Member { id, address, role: "unreachable".into(), ..Default::default() },
    }
}
