//! The state of a cluster, as the leading viewleader reports it.

use std::collections::BTreeMap;
use std::time::Duration;
use types::health::{Program, Task};
use types::placement::MayFail;
use types::{ClusterId, Epoch, NodeId, NodeInfo, PartitionId, ProtocolLevel, Term};
use wire::v1;

/// The state of a cluster. Without a leading viewleader, the fields from `notices` on are empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClusterStatus {
    /// Chosen at random when the cluster was created.
    pub cluster: ClusterId,
    /// The epoch of the newest view.
    pub epoch: Epoch,
    /// The viewleaders.
    pub members: Vec<MemberStatus>,
    /// The storage nodes.
    pub nodes: Vec<NodeStatus>,
    /// Fixed when the cluster was created.
    pub partition_count: u32,
    /// How many replicas each partition should have.
    pub replication: u32,
    /// How many storage nodes must register before partitions are assigned.
    pub expected_nodes: u32,
    /// Whether partitions have been assigned to nodes.
    pub has_map: bool,
    /// Partitions that can't serve because a majority of their replicas is down.
    pub without_quorum: Vec<PartitionId>,
    /// Partitions whose primary has not reported that it serves.
    pub not_serving: Vec<PartitionId>,
    /// Partitions with fewer live replicas than they should have.
    pub under_replicated: Vec<PartitionId>,
    /// Partitions with a live replica that still lacks changes.
    pub catching_up: Vec<PartitionId>,
    /// Problems that an operator must solve, one line each.
    pub alarms: Vec<String>,
    /// Is everything all right?
    pub verdict: Verdict,
    /// The last minute, the oldest second first.
    pub traffic: Vec<TrafficSecond>,
    /// What is worth knowing although everything may be all right, one line each.
    pub notices: Vec<String>,
    /// The programs without a disk that are running, such as etcd fronts.
    pub programs: Vec<Program>,
    /// The tasks that are not done, whether a program works on them or not.
    pub tasks: Vec<Task>,
    /// Some storage nodes or primaries have not reported to this leader yet.
    pub awaits_reports: bool,
    /// The addresses of the etcd fronts that have died within the last hour, and are not replaced.
    pub dead_fronts: Vec<String>,
    /// What may fail now.
    pub may_fail: Option<MayFail>,
    /// Whether any one host may fail now, with its storage nodes and its viewleaders.
    pub host_may_fail: bool,
    /// The round trips between storage nodes that share a partition, without queues. Of many, only the shortest and the longest.
    pub round_trips: BTreeMap<(NodeId, NodeId), Duration>,
    /// What all servers understand.
    pub protocol_level: Option<ProtocolLevel>,
    /// The servers that keep the protocol level from rising, each with the reason.
    pub protocol_level_held_by: Vec<String>,
}

/// What all storage nodes did within a second.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TrafficSecond {
    /// Reads of clients.
    pub reads: u64,
    /// Writes of clients.
    pub writes: u64,
    /// Half of the requests were answered within this time; 0 if there were none.
    pub p50_us: u32,
    /// 99 % of the requests were answered within this time.
    pub p99_us: u32,
}

/// The most important thing to know about a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Verdict {
    /// `fine`, `care` (users notice nothing yet) or `bad`.
    pub level: String,
    /// The thing itself.
    pub sentence: String,
    /// What it means for users.
    pub meaning: String,
    /// What to do.
    pub advice: String,
    /// The command that does it; may be empty.
    pub command: String,
    /// What happens then, or what else can be done; may be empty.
    pub afterwards: String,
}

/// The state of a viewleader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberStatus {
    /// Its Raft ID. Never reused.
    pub id: u64,
    /// As set by its `--name`; empty if it can't be reached.
    pub name: String,
    /// `HOST:PORT`.
    pub address: String,
    /// `leader`, `follower`, `learner` or `unreachable`.
    pub role: String,
    /// Its Raft term, which has nothing to do with the terms of partitions.
    pub raft_term: Term,
    /// The index of the last Raft log entry that it has applied.
    pub last_applied: u64,
    /// `HOST:PORT` of its web console; empty if unknown.
    pub http_address: String,
    /// As set by its `--zone`; may be empty.
    pub zone: String,
}

/// The state of a storage node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeStatus {
    /// What the view says about it.
    pub info: NodeInfo,
    /// Time since the last heartbeat; `None` if the leading viewleader has had none.
    pub heartbeat_age_ms: Option<u64>,
    /// How many partitions it replicates.
    pub partitions: u32,
    /// How many of them it leads.
    pub primaries: u32,
    /// Keys of all its partitions together.
    pub keys: u64,
    /// Keys and values of all its partitions together.
    pub bytes: u64,
    /// The highest epoch that it has seen.
    pub epoch: Epoch,
    /// Requests of clients that it has answered within a second.
    pub requests: u64,
    /// Why it can't be relied on although it runs.
    pub sickness: Option<String>,
    /// Its group, counted from 1; `None` unless there are several groups.
    pub group: Option<u32>,
    /// When it last finished verifying its data, in milliseconds since 1970; `None` if it never has, or if the leader has not
    /// heard from it.
    pub verified_at_ms: Option<u64>,
}

impl TryFrom<v1::StatusReply> for ClusterStatus {
    type Error = wire::Malformed;

    fn try_from(reply: v1::StatusReply) -> Result<Self, wire::Malformed> {
        let partitions = |list: Vec<u32>| list.into_iter().map(PartitionId).collect();
        let known_to_all_members = ClusterStatus {
            cluster: wire::convert::cluster_from_wire(&reply.cluster)?,
            epoch: Epoch(reply.epoch),
            members: reply.members.into_iter().map(Into::into).collect(),
            nodes: reply.nodes.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            partition_count: reply.partition_count,
            replication: reply.replication,
            expected_nodes: reply.expected_nodes,
            has_map: reply.has_map,
            without_quorum: partitions(reply.without_quorum),
            not_serving: partitions(reply.not_serving),
            under_replicated: partitions(reply.under_replicated),
            catching_up: partitions(reply.catching_up),
            alarms: reply.alarms,
            verdict: reply.verdict.unwrap_or_default().into(),
            traffic: reply.traffic.into_iter().map(Into::into).collect(),
            ..ClusterStatus::default()
        };
        let is_from_leader = reply.error.is_none();
        if !is_from_leader {
            return Ok(known_to_all_members);
        }
        let round_trip =
            |line: v1::RoundTrip| ((NodeId(line.from), NodeId(line.to)), Duration::from_micros(line.us.into()));
        Ok(ClusterStatus {
            notices: reply.notices,
            programs: reply.programs.into_iter().map(Into::into).collect(),
            tasks: reply.tasks.into_iter().map(Into::into).collect(),
            awaits_reports: reply.awaits_reports,
            dead_fronts: reply.dead_fronts,
            may_fail: MayFail::ALL.into_iter().find(|may_fail| may_fail.name() == reply.may_fail),
            host_may_fail: reply.host_may_fail,
            round_trips: reply.round_trips.into_iter().map(round_trip).collect(),
            protocol_level: Some(ProtocolLevel(reply.protocol_level)),
            protocol_level_held_by: reply.protocol_level_held_by,
            ..known_to_all_members
        })
    }
}

impl From<v1::Member> for MemberStatus {
    fn from(member: v1::Member) -> Self {
        MemberStatus {
            id: member.id,
            name: member.name,
            address: member.address,
            role: member.role,
            raft_term: Term(member.raft_term),
            last_applied: member.last_applied,
            http_address: member.http_address,
            zone: member.zone,
        }
    }
}

impl From<v1::TrafficSecond> for TrafficSecond {
    fn from(second: v1::TrafficSecond) -> Self {
        let v1::TrafficSecond { reads, writes, p50_us, p99_us } = second;
        TrafficSecond { reads, writes, p50_us, p99_us }
    }
}

impl From<v1::Verdict> for Verdict {
    fn from(verdict: v1::Verdict) -> Self {
        let v1::Verdict { level, sentence, meaning, advice, command, afterwards } = verdict;
        Verdict { level, sentence, meaning, advice, command, afterwards }
    }
}

impl TryFrom<v1::NodeStatus> for NodeStatus {
    type Error = wire::Malformed;

    fn try_from(node: v1::NodeStatus) -> Result<Self, wire::Malformed> {
        Ok(NodeStatus {
            info: wire::convert::required(node.node, "a node's description")?.try_into()?,
            heartbeat_age_ms: node.heartbeat_age_ms,
            partitions: node.partitions,
            primaries: node.primaries,
            keys: node.keys,
            bytes: node.bytes,
            epoch: Epoch(node.epoch),
            requests: node.requests,
            sickness: Some(node.sickness).filter(|why| !why.is_empty()),
            group: Some(node.group).filter(|group| *group != 0),
            verified_at_ms: Some(node.verified_at_ms).filter(|at_ms| *at_ms != 0),
        })
    }
}
