//! Keeps a full disk from ending the node: it stops taking new values before the space runs out.
//!
//! [`monitor`] measures all [`volumes`] that the node writes to, and [`thresholds`] turns the free bytes into one of three
//! levels ([`Room`]). Heartbeats report low space to the viewleaders, which tell all nodes which nodes have little. [`policy`]
//! decides which writes are refused. Refusing work is always safe, so safety depends on none of this. [`contents`] estimates how much
//! of the store's files can be used again.
//!
//! | | enough | low | none left |
//! | --- | --- | --- | --- |
//! | reads, scans, watches | yes | yes | yes |
//! | new values, transactions that write some | yes | no | no |
//! | deletes, transactions that only delete | yes | yes | no |
//! | entries from the primaries of other nodes | yes | only if needed for a majority | no |
//! | snapshots from other nodes | yes | no | no |
//! | work that finishes an operation in progress | yes | yes | yes |
//! | committed changes go to the state store | in batches | at once | only if its own volumes have room |
//!
//! # Why
//!
//! - *Writes go on as long as a majority of the partition's replicas has space.* One full disk then costs a replica and not the
//!   partition. The viewleaders make other nodes the primaries of its partitions, and these primaries send the full node no new
//!   entries. When it has space again, its replica catches up like one that was offline.
//! - *Without such a majority, new values are refused, and everything else reaches all replicas.* So deletes can still be
//!   committed. At first they need space too: the log keeps them, and engines write pages again before they can reuse old ones.
//!   So deletes stop as well before the reserve is used up. Then committed changes wait in memory and in the log.
//! - *A snapshot* needs as much space as the partition itself, besides the old data. Its receiver takes the chunks once it has
//!   space. The viewleaders also begin no fill on such a node.
//! - *Work that finishes an operation in progress* is never refused: prepared transactions, expired keys, new terms, views.
//!   Holding it back would block other work, and each item needs only a few bytes.
//! - *A compaction* begins only if its copy leaves the store's volumes in the same column of the table, and is given up otherwise.
//! - *After deletes,* engines reuse the space in their files, and often don't give it back. So once the contents have shrunk by half
//!   of the reserve, only half of the reserve has to be free.
//! - *Trimming the log and checkpoints* free space. A node with little space keeps no log for nodes that lack it.
//!
//! The reserve is meant for all of these. If it is used up nevertheless, for example by another program, the node can't
//! write its log and ends: P2 (durable before answered).
//!
//! P37 (sick servers): a node whose data directory is lost counts as having no space left. So it confirms no more writes, and
//! its keys can still be read for a backup.
//!
//! # What is left out
//!
//! - Updates without viewleaders. While none can be reached, nodes use the last report about each other's space. A follower
//!   then protects itself by taking no entries once most of its reserve is gone.

pub(crate) mod contents;
pub(crate) mod monitor;
pub(crate) mod policy;
pub(crate) mod thresholds;
pub(crate) mod volumes;

pub(crate) use thresholds::Room;

use std::collections::BTreeSet;
use types::NodeId;
use volumes::Volumes;

/// What this node knows about free space in the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct DiskSpace {
    /// The level of the fullest of this node's own volumes.
    pub(crate) here: Room,
    /// Whether `here` is [`Room::NoneLeft`] although the store's volumes still have space.
    pub(crate) is_only_log_full: bool,
    /// The last measurement. If only this field changes, subscribers are not woken.
    pub(crate) volumes: Volumes,
    /// Whether the data directory is gone, so that a restart would not find it. `here` is then [`Room::NoneLeft`].
    pub(crate) is_lost: bool,
    /// Nodes with little space, as the viewleaders last reported. This node may be among them, but `here` is newer.
    pub(crate) low_elsewhere: BTreeSet<NodeId>,
}

impl DiskSpace {
    /// Whether every node has enough space, as far as this node knows. Then this module restricts nothing.
    pub(crate) fn is_plentiful(&self) -> bool {
        self.here == Room::Enough && self.low_elsewhere.is_empty()
    }

    /// Whether a node has little space. `own` is this node.
    pub(crate) fn is_low(&self, node: NodeId, own: NodeId) -> bool {
        if node == own { self.here != Room::Enough } else { self.low_elsewhere.contains(&node) }
    }
}
