//! Keeps a full disk from ending the node: it stops taking new values before the space runs out.
//!
//! [`monitor`] measures all [`volumes`] that the node writes to, and [`thresholds`] says how much [`Room`] that is. The
//! viewleaders hear of it with the heartbeats, and tell all nodes which of them have little room. [`policy`] decides what
//! follows. A node may always do less than it could, so safety depends on none of this.
//!
//! | | enough | low | none left |
//! | --- | --- | --- | --- |
//! | reads, scans, watches | yes | yes | yes |
//! | new values, transactions that write some | yes | no | no |
//! | deletes, transactions that only delete | yes | yes | no |
//! | entries from the primaries of other nodes | yes | only if needed for a majority | no |
//! | snapshots from other nodes | yes | no | no |
//! | everything that ends what has begun | yes | yes | yes |
//! | committed changes go to the state store | in batches | at once | only if its own volumes have room |
//!
//! # Why
//!
//! - *Writes go on as long as a majority of the partition's replicas has room.* One full disk then costs a replica and not
//!   the partition. The viewleaders make other nodes the primaries of its partitions, and these nodes keep their new
//!   entries to themselves. When there is room again, the replica catches up like any that was away.
//! - *Without such a majority, new values are refused, and everything else reaches all replicas.* So deletes can still be
//!   committed. At first they need space too: the log keeps them, and engines write pages again before they can reuse old
//!   ones. So they stop as well before the reserve is used up. Then committed changes wait in memory and in the log.
//! - *A snapshot* needs as much space as the partition itself, besides the old data. Its receiver takes the chunks once it
//!   has room. The viewleaders also begin no fill there.
//! - *What ends something that has begun* is never refused: prepared transactions, expired keys, new terms, views. Holding
//!   them back would block others, and each needs only a few bytes.
//! - *A compaction* begins only if its copy leaves the store's volumes in the same column, and is given up otherwise.
//! - *After deletes,* engines reuse the space in their files, and often don't give it back. So once the contents have shrunk by half
//!   of the reserve, only half of the reserve has to be free.
//! - *Trimming the log and checkpoints* make room. A node with little room keeps no log for nodes that lack it.
//!
//! The reserve is meant for all of these. If it is used up nevertheless, for example by another program, the node can't
//! write its log and ends: P2 (durable before answered).
//!
//! P37 (sick servers): a node whose data directory is lost has no room left. So it confirms no more writes, and its keys can
//! still be read for a backup.
//!
//! # What is left out
//!
//! - News without viewleaders. While none can be reached, nodes go by what they last heard about each other. A follower
//!   then protects itself by taking no entries once most of its reserve is gone.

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
    /// On the fullest of this node's own volumes.
    pub(crate) here: Room,
    /// No room is left here, but the volumes of the store have some.
    pub(crate) is_only_log_full: bool,
    /// A change of these alone wakes no task.
    pub(crate) volumes: Volumes,
    /// Unused space in the store's files. It wakes no task either.
    pub(crate) reusable_bytes: u64,
    /// A restart would not find the data directory. Then no room is left.
    pub(crate) is_lost: bool,
    /// Nodes with little room, as the viewleaders last said. This node may be among them; `here` is newer.
    pub(crate) low_elsewhere: BTreeSet<NodeId>,
}

impl DiskSpace {
    /// Whether every node has room, as far as this one knows. Then nothing in this module matters.
    pub(crate) fn is_plentiful(&self) -> bool {
        self.here == Room::Enough && self.low_elsewhere.is_empty()
    }

    /// Whether a node has little room. `own` is this node.
    pub(crate) fn is_low(&self, node: NodeId, own: NodeId) -> bool {
        if node == own { self.here != Room::Enough } else { self.low_elsewhere.contains(&node) }
    }
}
