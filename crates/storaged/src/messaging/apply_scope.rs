//! Which partitions hand their changes to the engine before the log is trimmed.
//!
//! If all of them did so at once, the log's memory would be half empty on average, and the engine would work in long bursts. So
//! groups of partitions do it one after the other. In the same memory, each change then waits longer, and more of them share a page or
//! replace each other.

use types::PartitionId;

const GROUPS: u32 = replcore::MemoryBudget::GROUPS;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ApplyScope {
    All,
    /// One group. The numbers go on counting, and wrap around the groups.
    Group(u32),
}

impl ApplyScope {
    pub(crate) fn includes(self, partition: PartitionId) -> bool {
        match self {
            ApplyScope::All => true,
            ApplyScope::Group(group) => partition.0 % GROUPS == group % GROUPS,
        }
    }

    /// A scope that includes both.
    pub(crate) fn with(self, other: ApplyScope) -> ApplyScope {
        if self == other { self } else { ApplyScope::All }
    }

    /// About how much of a log belongs to it. The next group has waited longest, so it has more than the others.
    pub(crate) fn share_of(self, log_bytes: usize) -> usize {
        match self {
            ApplyScope::All => log_bytes,
            ApplyScope::Group(_) => 2 * log_bytes / (GROUPS as usize + 1),
        }
    }
}
