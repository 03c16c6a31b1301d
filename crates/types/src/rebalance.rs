//! The state of a rebalancing, as operators see it: what moves between storage nodes, what will, and what is blocked.

use crate::placement::Outlook;
use crate::{Epoch, NodeId, PartitionId};

/// All moves of replicas, and the settings that govern them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Moves {
    /// The epoch of the view that this describes.
    pub epoch: Epoch,
    /// Whether an operator has paused the start of new moves.
    pub paused: bool,
    /// Replicas per partition.
    pub replication: u32,
    /// How long a node must be dead before its replicas are rebuilt on other nodes.
    pub replace_after_ms: u64,
    /// The most that a node sends to fill new replicas; 0 means no limit.
    pub fill_bytes_per_second: u64,
    /// The number of moves that a node takes part in at the same time.
    pub moves_per_node: u32,
    /// Moves in progress.
    pub underway: Vec<Move>,
    /// Moves that have not started yet, the most urgent first.
    pub planned: Vec<Move>,
    /// Every storage node.
    pub nodes: Vec<NodeMoves>,
    /// The number of nodes that can fail now, whichever they are, before some partition loses its majority.
    pub tolerates_now: u32,
    /// The same number once all moves are done.
    pub tolerates_then: u32,
    /// The number of partitions whose primary will still change, so that every node leads its share.
    pub handovers: u32,
    /// Whether every replica and every primary is where it should be, and leftover data is deleted.
    pub complete: bool,
    /// Partitions that have lost their majority.
    pub stranded: Vec<Stranded>,
    /// What the moves lead to.
    pub outlook: Outlook,
}

/// One replica that moves, is added, or is removed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Move {
    /// The partition.
    pub partition: PartitionId,
    /// The node that gets the replica; `None` if a replica is only removed.
    pub joins: Option<NodeId>,
    /// The node that gives the replica up; `None` if a replica is only added.
    pub leaves: Option<NodeId>,
    /// The partition's primary, which sends the data.
    pub primary: Option<NodeId>,
    /// Whether data is being copied. Otherwise the move is planned, or the new replicas are being activated.
    pub filling: bool,
    /// The partition's number of keys, as last reported by its primary.
    pub keys: u64,
    /// The partition's size, as last reported by its primary.
    pub bytes: u64,
    /// Why the move can't continue, and what to do about it, in one line.
    pub blocked: Option<String>,
}

/// A storage node's part in the rebalancing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeMoves {
    /// The node.
    pub node: NodeId,
    /// Bytes that the node has sent to fill new replicas since it was started.
    pub filled_bytes: u64,
    /// The number of replicas whose data the node still has to delete; `None` until it has checked after the last
    /// change.
    pub surplus: Option<u32>,
}

/// A partition that can't serve because too many of its replicas are dead or damaged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stranded {
    /// The partition.
    pub partition: PartitionId,
    /// The nodes that hold its replicas.
    pub members: Vec<NodeId>,
    /// The replicas that still work, the best new primary first. If there are none, the data is lost.
    pub survivors: Vec<NodeId>,
    /// Whether the last primary survives. It has every acknowledged write.
    pub primary_survives: bool,
}
