//! Where replicas are in a cluster of many nodes, as operators see it: groups, zones, and what may fail.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The size that [`GroupSize::Auto`] stands for, with up to three replicas.
const AUTO_NODES_MIN: u32 = 6;

/// How many storage nodes form a group. All replicas of a partition are in one group. A group splits at twice its size.
///
/// It is written to the viewleaders' log: append new variants at the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum GroupSize {
    /// Any two nodes may share a partition.
    #[default]
    Unlimited,
    /// Six nodes, or twice the replication if that is more.
    Auto,
    /// This many nodes, or one more than the replication if that is more.
    Nodes(u32),
}

impl GroupSize {
    /// The fewest nodes of a group; `None` if there are no groups.
    pub fn nodes(self, replication: u32) -> Option<u32> {
        match self {
            GroupSize::Unlimited => None,
            GroupSize::Auto => Some(AUTO_NODES_MIN.max(replication.saturating_mul(2))),
            GroupSize::Nodes(nodes) => Some(nodes.max(replication.saturating_add(1))),
        }
    }
}

impl fmt::Display for GroupSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GroupSize::Unlimited => f.write_str("unlimited"),
            GroupSize::Auto => f.write_str("auto"),
            GroupSize::Nodes(nodes) => nodes.fmt(f),
        }
    }
}

impl FromStr for GroupSize {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<GroupSize, &'static str> {
        match text {
            "unlimited" => Ok(GroupSize::Unlimited),
            "auto" => Ok(GroupSize::Auto),
            nodes => nodes.parse().map(GroupSize::Nodes).map_err(|_| "write auto, unlimited, or a number of nodes"),
        }
    }
}

/// The most that may fail now, whichever it is, while every key can still be read and written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum MayFail {
    /// Some partition has no replica to spare.
    #[default]
    Nothing,
    /// Any one storage node.
    Node,
    /// Any one zone, with its storage nodes and its viewleaders.
    Zone,
}

impl MayFail {
    /// From the least to the most.
    pub const ALL: [MayFail; 3] = [MayFail::Nothing, MayFail::Node, MayFail::Zone];

    /// In messages, JSON and metrics.
    pub fn name(self) -> &'static str {
        match self {
            MayFail::Nothing => "nothing",
            MayFail::Node => "node",
            MayFail::Zone => "zone",
        }
    }

    /// For people.
    pub fn words(self) -> &'static str {
        match self {
            MayFail::Nothing => "nothing",
            MayFail::Node => "any one storage node",
            MayFail::Zone => "any one zone",
        }
    }

    /// Like [`MayFail::words`], with whether any one host may fail.
    pub fn words_with_hosts(self, host_may_fail: bool) -> &'static str {
        if self == MayFail::Node && host_may_fail { "any one storage node, or any one host" } else { self.words() }
    }
}

/// What the planned [moves](crate::rebalance::Moves) lead to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Outlook {
    /// The cluster's setting.
    pub group_size: GroupSize,
    /// Whether the nodes that stay are in enough zones for every partition to keep a majority without any one of them.
    /// Those that have been dead for longer than `replace-after` don't count.
    pub zones_suffice: bool,
    /// The same for hosts, in a cluster without zones.
    pub hosts_suffice: bool,
    /// Before the moves.
    pub now: Spread,
    /// After the moves.
    pub then: Spread,
    /// What no move can cure, and what to do about it: one line each.
    pub unfinished: Vec<String>,
    /// Which goal of the placement gives way to a more important one: one line each.
    pub concessions: Vec<String>,
}

/// How the replicas are spread. Two nodes are *peers* if they share a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Spread {
    /// The most peers that a node has.
    pub peers_max: u32,
    /// The pairs of nodes that are peers.
    pub peer_pairs: u64,
    /// The nodes that hold replicas.
    pub nodes: u32,
    /// The partitions that would lose their majority with one zone, or with one host where hosts count as zones.
    pub exposed_partitions: u32,
}

impl Spread {
    /// The part of all pairs of nodes that are peers, in percent.
    pub fn peer_pairs_percent(&self) -> u64 {
        let pairs = u64::from(self.nodes) * u64::from(self.nodes.saturating_sub(1)) / 2;
        (self.peer_pairs.saturating_mul(100).saturating_add(pairs / 2)).checked_div(pairs).unwrap_or(0)
    }
}
