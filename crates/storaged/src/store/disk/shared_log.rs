//! The node's write-ahead log, which all partitions share: one fsync serves everything that waits.
//!
//! A record begins with a tag that says what it holds: something of one partition ([`PersistRecord`]), a whole view, or what
//! has changed since the view before it.

use crate::messaging::log_position::LogPosition;
use prost::Message as _;
use replcore::PersistRecord;
use tokio::sync::{oneshot, watch};
use types::{PartitionId, View};
use wal::{Records, SegmentNumber, Writer};
use wire::v1;

pub(crate) const TAG_PARTITION: u8 = 0;
pub(crate) const TAG_VIEW: u8 = 1;
pub(crate) const TAG_VIEW_DELTA: u8 = 2;

/// Called when a submission is durable, with the segment that holds its first record. Dropped if the log fails.
pub(crate) type Done = Box<dyn FnOnce(SegmentNumber) + Send>;

/// Where shards and the view installer write. A node uses [`WalSharedLog`], and tests a log that they control.
pub(crate) trait SharedLog: Send + Sync {
    /// Appends the records. Calls `done` from another thread, in the order of submission, once they are durable.
    fn submit(&self, records: Records, done: Done);
}

pub(crate) struct WalSharedLog {
    writer: Writer,
    reached: watch::Sender<SegmentNumber>,
    position: LogPosition,
}

impl WalSharedLog {
    pub(crate) fn new(writer: Writer, position: LogPosition) -> WalSharedLog {
        let reached = watch::Sender::new(writer.counters().current_segment);
        WalSharedLog { writer, reached, position }
    }

    /// Subscribes to the number of the newest segment.
    pub(crate) fn reached(&self) -> watch::Receiver<SegmentNumber> {
        self.reached.subscribe()
    }

    pub(crate) fn writer(&self) -> &Writer {
        &self.writer
    }
}

impl SharedLog for WalSharedLog {
    fn submit(&self, records: Records, done: Done) {
        let (reached, position, count) = (self.reached.clone(), self.position.clone(), records.len());
        self.writer.submit(records, move |segment| {
            // P32 (stale copies): the position advances first, so that it covers every answer that this sync releases.
            position.advance(segment, count);
            reached.send_if_modified(|newest| {
                let newer = segment > *newest;
                *newest = segment.max(*newest);
                newer
            });
            done(segment);
        });
    }
}

/// Adds a record of one partition.
pub(crate) fn push_partition(records: &mut Records, partition: PartitionId, record: &PersistRecord) {
    records.push_with(|out| {
        out.push(TAG_PARTITION);
        record.encode(partition, out);
    });
}

/// Writes a view: what has changed since `before`, the newest view in the log, or everything. Returns its segment once it is
/// durable, or `None` if the log failed, which ends the node.
pub(crate) async fn write_view(log: &dyn SharedLog, before: Option<&View>, view: &View) -> Option<SegmentNumber> {
    let (tag, content) = match before.filter(|before| view.succeeds(before)) {
        Some(before) => (TAG_VIEW_DELTA, v1::ViewDelta::from(&view.delta_from(before)).encode_to_vec()),
        None => (TAG_VIEW, v1::View::from(view).encode_to_vec()),
    };
    let mut records = Records::new();
    records.push_with(|out| {
        out.push(tag);
        out.extend_from_slice(&content);
    });
    let (done, written) = oneshot::channel();
    let tell = move |segment| {
        // The caller may have gone.
        let _gone = done.send(segment);
    };
    log.submit(records, Box::new(tell));
    written.await.ok()
}
