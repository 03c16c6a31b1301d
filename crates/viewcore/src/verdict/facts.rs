//! What a verdict is based on.

use crate::{Sickness, hosts, zones};
use types::health::{Severity, Trouble};
use types::placement::MayFail;
use types::{Duty, NodeId, StartedBy};

/// The state of the cluster, as far as a [`verdict`](super::verdict()) needs it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Facts {
    pub viewleaders: Vec<Viewleader>,
    /// Whether the viewleaders have a leader. Without one, everything else may be outdated.
    pub has_leader: bool,
    /// Whether the group has yet to create the cluster. Its members may never have run.
    pub is_new: bool,
    /// Whether the group has stopped all changes because it lost some.
    pub halted: bool,
    pub nodes: Vec<Node>,
    /// The number of storage nodes that must be there before partitions are placed, and whether that has happened.
    pub expected_nodes: u32,
    pub has_map: bool,
    /// How many replicas each partition should have.
    pub replication: u32,
    pub partitions: Partitions,
    /// The number of nodes that can fail, whichever they are, before some partition loses its majority.
    pub tolerates: u32,
    pub zones: ZoneSafety,
    /// The goals that the last plan could not reach, each as a whole line.
    pub concessions: Vec<Trouble>,
    /// Whether an operator has paused all moves of data.
    pub is_paused: bool,
    /// How long a node must be dead before its replicas are rebuilt on other nodes.
    pub replace_after_ms: u64,
    /// A restore has begun, and not ended.
    pub restore: Option<Restore>,
    /// P60 (moves end): the moves that make no progress, each as a whole line with its cause.
    pub stuck_moves: Vec<String>,
    /// The etcd namespaces that have reached their quotas. They concern only their tenants, so everything can still be all right.
    pub full_namespaces: Vec<String>,
    /// Everything that no case explains better, each as a whole line. Notices don't change the verdict.
    pub troubles: Vec<Trouble>,
}

/// P64 (zones).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ZoneSafety {
    /// P91 (hosts): no node has a zone, and each host counts as one.
    pub are_hosts: bool,
    /// Whether the nodes that have a zone, dead ones included, are in enough zones for any one to fail.
    pub suffice: bool,
    /// The nodes that have no zone although others have one. They may be in any zone.
    pub unknown: Vec<NodeId>,
    /// The partitions that would lose their majority with the loss of one zone even if all nodes worked.
    pub exposed: usize,
    /// How many of the exposed partitions have too few replicas, and how many have too many.
    pub short: usize,
    pub surplus: usize,
    /// P91 (hosts): how many of them stay exposed, because the other hosts lack room.
    pub without_room: usize,
    /// What may fail now, as far as the storage nodes go. A host never counts as a zone here.
    pub may_fail: MayFail,
    /// Whether any one host may fail now, as far as the storage nodes go.
    pub survives_any_host: bool,
}

impl ZoneSafety {
    /// Whether partitions are exposed although they need not be.
    pub(super) fn is_alarming(&self) -> bool {
        self.suffice && self.exposed > self.without_room
    }

    /// `zone` or `host`.
    pub(super) fn unit(&self) -> &'static str {
        zones::unit(self.are_hosts)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Restore {
    Running,
    Interrupted,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Viewleader {
    pub id: u64,
    /// Empty if it has not been heard yet.
    pub name: String,
    /// `host:port` of gRPC.
    pub address: String,
    /// `host:port` of HTTP; empty if unknown.
    pub http_address: String,
    /// Empty if it was started without one, or has not been heard yet.
    pub zone: String,
    /// Whether it answers and works.
    pub is_reachable: bool,
    /// It answers, but has no vote yet.
    pub is_joining: bool,
    /// It answers, but lacks changes that were committed some seconds ago. So it can't confirm new ones.
    pub is_behind: bool,
    /// The reason that it reports for not working, although it answers.
    pub disabled: Option<String>,
    /// A server of another cluster answers at its address.
    pub has_foreign_server: bool,
    pub started_by: StartedBy,
    /// The other flags of the command that has started it.
    pub flags: Vec<String>,
}

impl Viewleader {
    /// Whether it helps to form a majority now.
    pub(super) fn counts(&self) -> bool {
        self.is_reachable && !self.is_joining && !self.is_behind
    }

    pub(super) fn name(&self) -> &str {
        if self.name.is_empty() { &self.address } else { &self.name }
    }
}

/// A storage node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Node {
    pub id: NodeId,
    pub address: String,
    pub http_address: String,
    pub zone: String,
    pub alive: bool,
    /// Whether it has told the present leader, in a session that is still open, that it has caught up since its start.
    pub has_reported: bool,
    pub sickness: Option<Sickness>,
    /// P19 (failover): the leader doesn't hear it, but has no proof that it is dead.
    pub is_silent: bool,
    /// Some partition commits nothing until this node has caught up.
    pub is_awaited: bool,
    pub duty: Duty,
    /// `None` if it is alive, or if there is no leader.
    pub dead_for_ms: Option<u64>,
    /// Whether its replicas are to be rebuilt on other nodes, or have been.
    pub is_replaced: bool,
    /// No partition needs it: not as a replica, a learner or a prior member.
    pub is_empty: bool,
    pub low_space: bool,
    /// P66 (room): its disk is too small for its share. `fitting_weight` is a weight with which the share would fit, if there is one.
    pub is_too_small: bool,
    pub fitting_weight: Option<u32>,
    /// P65 (groups): the number of its group; `None` unless there are several groups.
    pub group: Option<u32>,
    /// It should lead all partitions that it stores.
    pub is_preferred: bool,
    /// Partitions that have a replica on it, and those that still have to be copied there.
    pub replicas: u32,
    pub arriving: u32,
    pub started_by: StartedBy,
    /// The other flags of the command that has started it.
    pub flags: Vec<String>,
}

/// Numbers of partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Partitions {
    pub all: usize,
    /// Most replicas are dead, damaged, or on nodes whose sickness [puts them out](Sickness::puts_out).
    pub without_majority: usize,
    /// No primary has reported to the present leader that it serves them.
    pub unreported: usize,
    /// Most replicas are alive, but none has served as the primary for some time.
    pub without_primary: usize,
    /// Most replicas are alive and a primary serves, but for some time too few of them have confirmed its entries.
    pub without_confirmation: usize,
    /// They are not known to be served at this moment, for whatever reason.
    pub unserved: usize,
    /// Most replicas have nearly full disks.
    pub without_room: usize,
    /// Fewer replicas are alive than there should be.
    pub incomplete: usize,
    /// The primary doesn't serve yet, or a replica is catching up.
    pub unsettled: usize,
}

impl Facts {
    /// The name of the node's zone, or of its host if hosts count as zones.
    pub(super) fn zone_of(&self, node: &Node) -> String {
        if self.zones.are_hosts { hosts::of(&node.address) } else { node.zone.clone() }
    }

    /// The dead nodes, without the sick nodes that only count as dead.
    pub(super) fn dead(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !node.alive && !node.sickness.as_ref().is_some_and(Sickness::puts_out))
    }

    /// The dead nodes that some partition needs.
    pub(super) fn dead_with_data(&self) -> impl Iterator<Item = &Node> {
        self.dead().filter(|node| !node.is_empty)
    }

    /// The nodes whose sickness is of this kind.
    pub(super) fn sick(&self, is_meant: fn(&Sickness) -> bool) -> impl Iterator<Item = (&Node, &Sickness)> {
        self.nodes.iter().filter_map(move |node| Some((node, node.sickness.as_ref().filter(|it| is_meant(it))?)))
    }

    pub(super) fn first_trouble(&self, least: Severity) -> Option<&str> {
        self.troubles.iter().find(|trouble| trouble.severity >= least).map(|trouble| trouble.what.as_str())
    }

    /// Whether the leader still lacks reports that it needs to judge the cluster.
    pub fn awaits_reports(&self) -> bool {
        self.partitions.unreported > 0 || self.nodes.iter().any(|node| node.alive && !node.has_reported)
    }

    pub(super) fn missing_viewleaders(&self) -> impl Iterator<Item = &Viewleader> {
        self.viewleaders.iter().filter(|viewleader| !viewleader.is_reachable)
    }

    /// The number of nodes that can store data.
    pub(super) fn holders(&self) -> usize {
        self.nodes.iter().filter(|node| node.alive && !node.duty.leaves()).count()
    }

    /// Whether the living nodes, cordoned ones included, are enough for all replicas.
    pub(super) fn has_spare_nodes(&self) -> bool {
        self.holders() >= self.replication as usize
    }

    /// Whether enough nodes accept replicas to take over all those of the dead nodes.
    pub(super) fn can_rebuild(&self) -> bool {
        self.nodes.iter().filter(|node| node.alive && node.duty == Duty::Active).count() >= self.replication as usize
    }
}
