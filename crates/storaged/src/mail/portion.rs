//! Which partitions hand their changes to the engine before the log is trimmed.
//!
//! If all of them did so at once, the log's memory would be half empty on average, and the engine would work in long bursts. So
//! groups of partitions take turns. In the same memory, each change then waits longer, and more of them share a page or
//! replace each other.

use types::PartitionId;

/// [`replcore::MemoryBudget::takes_turn_at`] depends on it. Each turn costs a checkpoint. But with fewer groups, a turn competes
/// with the clients for so long that their writes queue up.
const GROUPS: u32 = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Portion {
    All,
    /// The group whose turn has this number.
    Turn(u32),
}

impl Portion {
    pub(crate) fn includes(self, partition: PartitionId) -> bool {
        match self {
            Portion::All => true,
            Portion::Turn(turn) => partition.0 % GROUPS == turn % GROUPS,
        }
    }

    /// A portion that includes both.
    pub(crate) fn with(self, other: Portion) -> Portion {
        if self == other { self } else { Portion::All }
    }

    /// About how much of a log belongs to it. The group whose turn it is has waited longest, so it has more than the others.
    pub(crate) fn share_of(self, log_bytes: usize) -> usize {
        match self {
            Portion::All => log_bytes,
            Portion::Turn(_) => 2 * log_bytes / (GROUPS as usize + 1),
        }
    }
}
