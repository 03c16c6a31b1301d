//! What a verdict is based on.

use types::{Duty, NodeId, StartedBy};

/// The state of the cluster, as far as a [`verdict`](super::verdict()) needs it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Facts {
    pub viewleaders: Vec<Viewleader>,
    /// Whether the viewleaders have a leader. Without one, everything else may be outdated.
    pub has_leader: bool,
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
    /// Whether an operator has paused all moves of data.
    pub is_paused: bool,
    /// How long a node must be dead before its replicas are rebuilt on other nodes.
    pub replace_after_ms: u64,
    /// Everything that no case explains better, one line each.
    pub alarms: Vec<String>,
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
    pub is_reachable: bool,
    pub started_by: StartedBy,
    /// The other flags of the command that has started it.
    pub flags: Vec<String>,
}

impl Viewleader {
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
    pub duty: Duty,
    /// `None` if it is alive, or died before the present leader was elected.
    pub dead_for_ms: Option<u64>,
    /// Whether its replicas are being rebuilt on other nodes.
    pub is_replaced: bool,
    pub low_space: bool,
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
    pub without_majority: usize,
    /// Most replicas are alive, but none has served as the primary for some time.
    pub without_primary: usize,
    /// Most replicas have nearly full disks.
    pub without_room: usize,
    /// Fewer replicas are alive than there should be.
    pub incomplete: usize,
}

impl Facts {
    pub(super) fn dead(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !node.alive)
    }

    pub(super) fn missing_viewleaders(&self) -> impl Iterator<Item = &Viewleader> {
        self.viewleaders.iter().filter(|viewleader| !viewleader.is_reachable)
    }

    /// The number of nodes that can store data.
    pub(super) fn holders(&self) -> usize {
        self.nodes.iter().filter(|node| node.alive && !node.duty.leaves()).count()
    }

    /// Whether the living nodes can take over all replicas of the dead ones.
    pub(super) fn has_spare_nodes(&self) -> bool {
        self.holders() >= self.replication as usize
    }
}
