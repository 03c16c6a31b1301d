//! Counts a shard's submissions to the write-ahead log. They become durable in order.

use tokio::sync::oneshot;
use wal::SegmentNumber;

/// Gets the oldest segment of the write-ahead log that the shard still needs.
pub(super) type Trimmer = oneshot::Sender<Option<SegmentNumber>>;

#[derive(Debug, Default)]
pub(super) struct Submissions {
    made: u64,
    durable: u64,
    /// The log trimmer waits until this submission, which holds the replicas' metadata, is durable.
    trimming: Option<(u64, Trimmer)>,
}

impl Submissions {
    pub(super) fn made(&self) -> u64 {
        self.made
    }

    pub(super) fn durable(&self) -> u64 {
        self.durable
    }

    pub(super) fn one_is_made(&mut self) {
        self.made += 1;
    }

    pub(super) fn one_is_durable(&mut self) {
        self.durable += 1;
    }

    /// The trimmer waits for the next submission, if there will be one.
    pub(super) fn await_next(&mut self, has_records: bool, trimmer: Trimmer) {
        self.trimming = Some((if has_records { self.made + 1 } else { 0 }, trimmer));
    }

    /// The trimmer, if its wait is over.
    pub(super) fn take_trimmer(&mut self) -> Option<Trimmer> {
        self.trimming.take_if(|(awaited, _)| *awaited <= self.durable).map(|(_, trimmer)| trimmer)
    }
}
