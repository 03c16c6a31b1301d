//! Which partitions hand their changes to the engine before the log is trimmed.
//!
//! If all of them did so at once, the log's memory would be half empty on average, and the engine would work in long bursts. So
//! groups of partitions do it one after the other. In the same memory, each change then waits longer, and more of them share a page or
//! replace each other.

use types::PartitionId;

const GROUPS: u32 = replcore::MemoryBudget::GROUPS;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Portion {
    All,
    /// One group. The numbers go on counting, and wrap around the groups.
    Group(u32),
}

impl Portion {
    pub(crate) fn includes(self, partition: PartitionId) -> bool {
        match self {
            Portion::All => true,
            Portion::Group(group) => partition.0 % GROUPS == group % GROUPS,
        }
    }

    /// A portion that includes both.
    pub(crate) fn with(self, other: Portion) -> Portion {
        if self == other { self } else { Portion::All }
    }

    /// About how much of a log belongs to it. The next group has waited longest, so it has more than the others.
    pub(crate) fn share_of(self, log_bytes: usize) -> usize {
        match self {
            Portion::All => log_bytes,
            Portion::Group(_) => 2 * log_bytes / (GROUPS as usize + 1),
        }
    }
}
