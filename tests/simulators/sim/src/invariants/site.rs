//! What an invariant looks at, and what it answers.

use crate::disk::{Disk, PartitionLogs};
use std::collections::BTreeMap;
use types::{EntryId, NodeId, PartitionId};

/// An error says what is wrong.
pub(super) type Verdict = Result<(), String>;

/// A replica, and all disks.
#[derive(Clone, Copy)]
pub(crate) struct Site<'a> {
    pub(crate) node: usize,
    pub(crate) start: u64,
    pub(crate) partition: PartitionId,
    pub(crate) disks: &'a [Disk],
    pub(crate) machine_of: &'a BTreeMap<NodeId, usize>,
    pub(crate) lost: &'a BTreeMap<NodeId, Disk>,
}

impl<'a> Site<'a> {
    pub(super) fn logs(&self) -> &'a PartitionLogs {
        self.disks[self.node].logs(self.partition)
    }

    pub(super) fn at(&self, node: NodeId) -> Option<&'a PartitionLogs> {
        let disk = match self.machine_of.get(&node) {
            Some(place) => &self.disks[*place],
            None => self.lost.get(&node)?,
        };
        Some(disk.logs(self.partition))
    }

    /// How many of `members` have the entry on disk.
    pub(super) fn holders(&self, members: &[NodeId], id: EntryId) -> usize {
        members.iter().filter(|n| self.at(**n).is_some_and(|logs| logs.durable.holds(id))).count()
    }
}
