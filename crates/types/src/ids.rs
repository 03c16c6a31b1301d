//! IDs and counters. Each has a type of its own, so that they cannot be mixed up.

use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

counter!(
    /// A storage node. The viewleader group assigns the ID when a data directory registers for the first time and never
    /// reuses it. 0 means "no node".
    NodeId, "n"
);
counter!(
    /// The version of the view. Every change of the view increases it by one.
    Epoch, "e"
);
counter!(
    /// The epoch at which a partition's replicas or primary last changed. A replica that has promised a term ignores
    /// all lower ones.
    Term, "t"
);
counter!(
    /// The position of an entry in its partition's log: 1, 2, 3, … without gaps. 0 is the position before the first
    /// entry.
    Seq, "s"
);
counter!(
    /// P96 (snapshots of ranges): a random number, with which a reader names its snapshot in all partitions.
    RangeSnapshotId, "r"
);
counter!(
    /// How many times a node has been started. The count is on disk before the node registers.
    Incarnation, "i"
);

impl Incarnation {
    /// No node is started this often.
    const STALE_COPY_STEP: u64 = 1_000_000_000;

    /// P32 (stale copies): where the count continues if an operator accepts a stale copy. So the view shows that it has happened.
    #[must_use]
    pub fn after_stale_copy(self) -> Incarnation {
        Incarnation((self.stale_copies() + 1).saturating_mul(Incarnation::STALE_COPY_STEP))
    }

    /// How many stale copies the node has been started on.
    pub fn stale_copies(self) -> u64 {
        self.0 / Incarnation::STALE_COPY_STEP
    }
}
counter!(
    /// A random number drawn at each start. It distinguishes two processes that run on copies of one data directory.
    BootNonce, "b"
);

/// P84 (cursors know their history): the start of a node that has reported a position as its primary. Positions repeat after a loss
/// of data, but not with the same boot ID. It is short, because a cursor may have hundreds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct BootId(pub u32);

impl BootId {
    /// The node or the cursor doesn't tell. It fits any history.
    pub const UNKNOWN: BootId = BootId(0);
    /// Stands for all primaries before the first one that has recorded its boot ID.
    pub const UNRECORDED: BootId = BootId(1);

    /// The ID of the start that has drawn this nonce.
    pub fn of(nonce: BootNonce) -> BootId {
        BootId((nonce.0 as u32).max(BootId::UNRECORDED.0 + 1))
    }
}

counter!(
    /// One life of a partition's data on a node. P4 (removed replicas): deleting one generation never touches a later
    /// one.
    Generation, "g"
);
counter!(
    /// A lease. The viewleader group assigns the ID and never reuses it. 0 means "no lease".
    LeaseId, "l"
);
counter!(
    /// A number that grows with every grant of a lock, so that writes of a former holder can be rejected. 0 means "no
    /// token".
    FencingToken, "f"
);

impl Term {
    /// The term that begins with the change committed at `epoch`.
    pub fn begun_at(epoch: Epoch) -> Term {
        Term(epoch.0)
    }
}

impl Epoch {
    /// The epoch after this one.
    #[must_use]
    pub fn next(self) -> Epoch {
        Epoch(self.0 + 1)
    }
}

impl Seq {
    /// The seq after this one.
    #[must_use]
    pub fn next(self) -> Seq {
        Seq(self.0 + 1)
    }

    /// The seq before this one; 0 stays 0.
    #[must_use]
    pub fn before(self) -> Seq {
        Seq(self.0.saturating_sub(1))
    }
}

/// A partition: one of the equal arcs into which the ring of key positions is divided.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct PartitionId(pub u32);

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p{}", self.0)
    }
}

impl fmt::Debug for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A random number that a storage node's data directory draws once and keeps. P20 (node registration): whoever
/// registers as a known node must know it. 0 if the directory has none yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DirectoryKey(pub u64);

/// A cluster. The ID is drawn at random when the cluster is bootstrapped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// "Not known yet": the ID in a data directory that has not joined a cluster.
    pub const NONE: ClusterId = ClusterId(0);

    /// What the ID ends with if the cluster was founded by version 0.6 or later. Earlier versions keep an ID as it is, but
    /// would refuse a new setting. So a new cluster can have new defaults, and still work with their servers.
    const GENERATION: u32 = 6;

    /// The ID of a new cluster, from a random number.
    pub fn drawn(random: u128) -> ClusterId {
        ClusterId(random << u32::BITS | u128::from(ClusterId::GENERATION))
    }

    /// Whether the nodes form [groups](crate::placement::GroupSize) unless an operator says otherwise.
    pub fn has_groups_by_default(self) -> bool {
        self.0 as u32 == ClusterId::GENERATION
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
