//! P77 (shared watch streams): the position that all live subscriptions of a partition share. Each stream is sent it once, however
//! many subscriptions the stream has.

use super::outbox::Outbox;
use replcore::{ChangedKey, CommittedChanges};
use rustc_hash::FxHashMap;
use std::sync::Arc;
use types::{PartitionId, Seq};
use wire::v1;
use wire::v1::watch_part::End;

/// A stream is sent a partition's position after this many bytes of changes.
const SILENT_BYTES_MAX: usize = 64 << 10;

/// The partitions of a shard that have live subscriptions.
#[derive(Debug, Default)]
pub(super) struct LivePartitions(FxHashMap<PartitionId, LivePartition>);

#[derive(Debug, Default)]
struct LivePartition {
    /// Live subscriptions have all their changes through here.
    position: Seq,
    /// Bytes of changes since all streams were last sent the position.
    silent_bytes: usize,
    /// By the IDs of their outboxes.
    streams: FxHashMap<u64, LiveStream>,
}

/// A stream with live subscriptions of one partition.
#[derive(Debug)]
struct LiveStream {
    outbox: Arc<Outbox>,
    subscriptions: usize,
    /// The last position that all those subscriptions know.
    sent: Seq,
}

impl LivePartitions {
    /// `None` if the partition has no live subscription.
    pub(super) fn position(&self, partition: PartitionId) -> Option<Seq> {
        self.0.get(&partition).map(|live| live.position)
    }

    /// A subscription has become live at this position. The partition's other live ones must be there too.
    pub(super) fn join(&mut self, partition: PartitionId, outbox: &Arc<Outbox>, position: Seq) {
        let live = self.0.entry(partition).or_default();
        live.position = position;
        let new_stream = || LiveStream { outbox: outbox.clone(), subscriptions: 0, sent: position };
        live.streams.entry(outbox.id).or_insert_with(new_stream).subscriptions += 1;
    }

    /// A subscription is live no longer.
    pub(super) fn leave(&mut self, partition: PartitionId, outbox: &Outbox) {
        let Some(live) = self.0.get_mut(&partition) else { return };
        let Some(stream) = live.streams.get_mut(&outbox.id) else { return };
        stream.subscriptions -= 1;
        if stream.subscriptions == 0 {
            live.streams.remove(&outbox.id);
        }
        if live.streams.is_empty() {
            self.0.remove(&partition);
        }
    }

    /// The live subscriptions were sent their changes from this piece of the log.
    pub(super) fn advance(&mut self, partition: PartitionId, piece: &CommittedChanges) {
        let Some(live) = self.0.get_mut(&partition) else { return };
        live.position = piece.through;
        live.silent_bytes += piece.changes.iter().map(bytes_of).sum::<usize>();
        if live.silent_bytes > SILENT_BYTES_MAX {
            live.silent_bytes = 0;
            for stream in live.streams.values_mut() {
                stream.offer_position(partition, live.position);
            }
        }
    }

    /// Sends one stream the positions that have moved.
    pub(super) fn report_positions(&mut self, outbox_id: u64) {
        for (partition, live) in &mut self.0 {
            if let Some(stream) = live.streams.get_mut(&outbox_id) {
                stream.offer_position(*partition, live.position);
            }
        }
    }

    /// Ends all live subscriptions of a partition, with one part for each stream.
    pub(super) fn end(&mut self, partition: PartitionId, end: &End) {
        let Some(live) = self.0.remove(&partition) else { return };
        for stream in live.streams.values() {
            stream.outbox.push(v1::WatchPart { end: Some(end.clone()), ..position_part(partition, live.position) });
        }
    }
}

impl LiveStream {
    /// Sends the position if it has moved. A stream whose queue is full gets it later.
    fn offer_position(&mut self, partition: PartitionId, position: Seq) {
        if self.sent != position && self.outbox.offer(position_part(partition, position), None, || ()) {
            self.sent = position;
        }
    }
}

/// A part without a watch concerns all live subscriptions of its partition.
fn position_part(partition: PartitionId, through: Seq) -> v1::WatchPart {
    v1::WatchPart { partition: partition.0, through: through.0, ..Default::default() }
}

fn bytes_of(change: &ChangedKey) -> usize {
    change.key.len() + change.value.as_ref().map_or(0, |value| value.len())
}
