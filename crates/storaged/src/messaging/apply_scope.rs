//! Which partitions hand their changes to the engine before the log is trimmed.
//!
//! If all partitions did so at once, the log's memory would be half empty on average, and the engine would work in long bursts.
//! So groups of partitions take turns. With the same amount of memory, each change can then wait longer, and more changes share a
//! page or replace each other.

use types::PartitionId;

const GROUPS: u32 = replcore::MemoryBudget::GROUPS;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ApplyScope {
    All,
    /// One group. The number keeps increasing, and is taken modulo the number of groups.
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

    /// Estimates how many bytes of a log belong to this scope. The group whose turn it is has waited longest, so it has more than
    /// the others.
    pub(crate) fn share_of(self, log_bytes: usize) -> usize {
        match self {
            ApplyScope::All => log_bytes,
            ApplyScope::Group(_) => 2 * log_bytes / (GROUPS as usize + 1),
        }
    }
}
