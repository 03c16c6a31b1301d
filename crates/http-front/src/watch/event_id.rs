//! The IDs of events: the text of the [`Cursor`] with which a watch can continue, at any node.

use client::{Cursor, Error, LogPosition, WatchTarget};
use types::{ClusterId, PartitionCount, PartitionId, View};

/// The partitions of a watch: one for a single key or a hash tag, otherwise all.
#[derive(Clone, Copy, Debug)]
pub(super) struct Watched {
    cluster: ClusterId,
    partition_count: PartitionCount,
    pub(super) first: PartitionId,
    pub(super) count: u32,
}

impl Watched {
    pub(super) fn of(target: &WatchTarget, view: &View) -> Watched {
        let mut partitions = target.partitions(view.partition_count);
        let (first, count) = (partitions.next().unwrap_or_default(), 1 + partitions.count() as u32);
        Watched { cluster: view.cluster, partition_count: view.partition_count, first, count }
    }

    /// The partition's place among the positions.
    pub(super) fn index(self, partition: PartitionId) -> usize {
        (partition.0 - self.first.0) as usize
    }

    fn partitions(self) -> impl Iterator<Item = PartitionId> {
        (self.first.0..self.first.0.saturating_add(self.count)).map(PartitionId)
    }

    /// `None` until the watch has a position in every partition, and has reported all current values.
    pub(super) fn positions(self, cursor: &Cursor) -> Option<Vec<LogPosition>> {
        self.partitions().map(|partition| cursor.position(partition).filter(|_| !cursor.lacks_values())).collect()
    }

    pub(super) fn cursor(self, target: &WatchTarget, positions: &[LogPosition]) -> Cursor {
        let mut cursor = Cursor::new(self.cluster, target);
        cursor.extend(self.partitions().zip(positions.iter().copied()));
        cursor
    }

    pub(super) fn fitted(self, target: &WatchTarget, text: &str) -> Result<Cursor, Error> {
        text.parse::<Cursor>()?.fitted(self.cluster, self.partition_count, target)
    }

    /// The positions of an ID, or why this watch can't continue there.
    pub(super) fn parse(self, target: &WatchTarget, id: &str) -> Result<Vec<LogPosition>, String> {
        let positions = self.positions(&self.fitted(target, id).map_err(|error| error.to_string())?);
        positions
            .ok_or_else(|| "the ID is of a watch that had not loaded yet; start again with with_current=true".into())
    }
}
