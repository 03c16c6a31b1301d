//! Tracks which of a shard's changes have reached the write-ahead log and the engine.

use crate::basics::clock::Moment;
use crate::messaging::shard_inbox::AppliedPositions;
use crate::shard::apply_backlog::ApplyBacklog;
use crate::shard::hosted_replica::HostedReplica;
use tokio::sync::oneshot;
use wal::SegmentNumber;

/// Gets the oldest segment of the write-ahead log that the shard still needs.
pub(in crate::shard) type Trimmer = oneshot::Sender<Option<SegmentNumber>>;
/// Waits for the engine to have what is committed.
pub(in crate::shard) type Waiter = oneshot::Sender<AppliedPositions>;

pub(in crate::shard) struct Checkpoints {
    pub(super) backlog: ApplyBacklog<Waiter>,
    /// How many submissions to the write-ahead log were made, and how many of them are durable. They become durable in order.
    pub(super) submitted: u64,
    pub(super) durable: u64,
    /// The log trimmer waits until this submission, which holds the replicas' metadata, is durable.
    pub(super) trimming: Option<(u64, Trimmer)>,
}

impl Checkpoints {
    pub(in crate::shard) fn new(unapplied_bytes_max: usize) -> Checkpoints {
        Checkpoints { backlog: ApplyBacklog::new(unapplied_bytes_max), submitted: 0, durable: 0, trimming: None }
    }

    pub(in crate::shard) fn backlog(&self) -> &ApplyBacklog<Waiter> {
        &self.backlog
    }

    pub(in crate::shard) fn count_submission(&mut self) {
        self.submitted += 1;
    }

    /// Counts the replica's changes that the engine lacks.
    pub(in crate::shard) fn count_unapplied(&mut self, slot: usize, hosted: &mut HostedReplica, now: Moment) {
        let bytes = hosted.replica.unapplied_bytes();
        if bytes != hosted.unapplied_bytes {
            self.backlog.count(hosted.unapplied_bytes, bytes, now);
            hosted.unapplied_bytes = bytes;
        }
        if bytes > 0 && !hosted.in_backlog {
            hosted.in_backlog = true;
            self.backlog.slots.push(slot);
        }
    }
}
