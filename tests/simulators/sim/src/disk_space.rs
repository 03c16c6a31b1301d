//! A disk of limited size. Like a real engine, it frees the space of deleted data late, and may only reuse it.

use crate::event_queue::Micros;
use std::collections::VecDeque;
use types::PartitionId;
use viewcore::heartbeats::{NodeReport, PartitionSize, Stored};

/// What a key really takes besides its bytes. That is far less than the viewleaders estimate.
const KEY_OVERHEAD_BYTES: u64 = 16;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Model {
    /// The space beyond the disk reserve.
    pub(crate) bytes: u64,
    /// For how long deleted data still takes its space.
    pub(crate) deletion: Micros,
    /// Whether the store's files shrink then.
    pub(crate) gives_back: bool,
}

#[derive(Debug)]
pub(crate) struct DiskSpace {
    pub(crate) model: Model,
    /// By partition, at the last measurement.
    pub(crate) sizes: Vec<PartitionSize>,
    /// Deleted data, and until when it stays.
    deleted: VecDeque<(Micros, PartitionSize)>,
    file_bytes: u64,
}

pub(crate) fn real_bytes(size: PartitionSize) -> u64 {
    size.bytes + size.keys * KEY_OVERHEAD_BYTES
}

impl DiskSpace {
    pub(crate) fn empty(model: Model) -> DiskSpace {
        DiskSpace { model, sizes: Vec::new(), deleted: VecDeque::new(), file_bytes: 0 }
    }

    /// `is_assigned` says which partitions the node should store. If those shrink, a crash or a snapshot is about to rewrite them.
    pub(crate) fn measure(
        &mut self,
        now: Micros,
        sizes: Vec<PartitionSize>,
        is_assigned: impl Fn(PartitionId) -> bool,
    ) {
        self.deleted.retain(|(until, _)| now < *until);
        let changes = (0..).map(PartitionId).zip(self.sizes.iter().zip(&sizes));
        for (_, (before, size)) in changes.filter(|(it, (before, size))| size.keys < before.keys && !is_assigned(*it)) {
            let gone = PartitionSize { keys: before.keys - size.keys, bytes: before.bytes.saturating_sub(size.bytes) };
            self.deleted.push_back((now + self.model.deletion, gone));
        }
        self.sizes = sizes;
        self.file_bytes = self.used_bytes().max(if self.model.gives_back { 0 } else { self.file_bytes });
    }

    fn stored(&self) -> impl Iterator<Item = PartitionSize> {
        self.sizes.iter().copied().chain(self.deleted.iter().map(|(_, size)| *size))
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.stored().map(real_bytes).sum()
    }

    /// Whether the node takes no new values.
    pub(crate) fn is_low(&self) -> bool {
        self.used_bytes() >= self.model.bytes
    }

    /// P66 (room): adds the disk's figures to a node's report.
    pub(crate) fn add_to(&self, report: NodeReport) -> NodeReport {
        let (data_bytes, estimated_bytes) =
            (self.used_bytes(), self.stored().map(PartitionSize::estimated_bytes).sum());
        NodeReport {
            low_space: self.is_low(),
            room_bytes: Some(self.model.bytes.saturating_sub(self.file_bytes)),
            reusable_bytes: self.file_bytes.min(self.model.bytes).saturating_sub(data_bytes),
            stored: Some(Stored { estimated_bytes, data_bytes }),
            ..report
        }
    }
}
