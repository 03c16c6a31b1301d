//! The events that wait for the caller of a watch. Their number and their size are limited: a value may have a mebibyte.

use super::cursor::LogPosition;
use super::events::{EventBatch, WatchEvent};
use super::lag::OUTDATED_AFTER;
use crate::error::Error;
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use types::PartitionId;

/// How many batches may wait.
const BATCHES_MAX: usize = 64;
/// While this many bytes wait, no more are added.
const BYTES_MAX: usize = 1 << 20;
/// Of an event, beside its key and value.
const OVERHEAD_BYTES: usize = 64;

pub(super) type Batch = Result<EventBatch, Error>;

/// With the time from which the watch is outdated while the batch waits.
pub(super) type Queued = (Batch, Instant);

/// The caller has dropped the watch.
#[derive(Debug)]
pub(super) struct Dropped;

#[derive(Clone, Debug)]
pub(super) struct Sender {
    batches: mpsc::Sender<Queued>,
    /// The bytes that wait. A sender that waits for room reserves none: it may not be polled before others are done.
    waiting: Arc<watch::Sender<usize>>,
}

#[derive(Debug)]
pub(super) struct Receiver {
    batches: mpsc::Receiver<Queued>,
    waiting: Arc<watch::Sender<usize>>,
}

pub(super) fn new() -> (Sender, Receiver) {
    let (sender, batches) = mpsc::channel(BATCHES_MAX);
    let waiting = Arc::new(watch::Sender::new(0));
    (Sender { batches: sender, waiting: waiting.clone() }, Receiver { batches, waiting })
}

impl Sender {
    /// Waits until there is room.
    pub(super) async fn send(&self, batch: Batch) -> Result<(), Dropped> {
        self.send_outdated_at(batch, Instant::now() + OUTDATED_AFTER).await
    }

    pub(super) async fn send_outdated_at(&self, batch: Batch, outdated_at: Instant) -> Result<(), Dropped> {
        let mut waiting = self.waiting.subscribe();
        let has_room = async { waiting.wait_for(|bytes| *bytes < BYTES_MAX).await.map(drop) };
        tokio::select! {
            // Fails only if the sender is gone, and `self` has it.
            _never = has_room => {}
            () = self.batches.closed() => return Err(Dropped),
        }
        let bytes = bytes_of(&batch);
        self.waiting.send_modify(|waiting| *waiting += bytes);
        self.batches.send((batch, outdated_at)).await.map_err(|_| Dropped)
    }

    /// Whether a send would wait.
    pub(super) fn is_full(&self) -> bool {
        self.batches.capacity() == 0 || *self.waiting.borrow() >= BYTES_MAX
    }

    /// Returns false if there is no place for it.
    pub(super) fn offer_position(&self, partition: PartitionId, position: LogPosition) -> bool {
        let batch = EventBatch { partition, events: Vec::new(), complete_through: Some(position) };
        self.batches.try_send((Ok(batch), Instant::now())).is_ok()
    }

    /// Waits until a position may have a place.
    pub(super) async fn has_place(&self) -> Result<(), Dropped> {
        self.batches.reserve().await.map(drop).map_err(|_| Dropped)
    }

    /// Resolves when the caller has dropped the watch.
    pub(super) async fn closed(&self) {
        self.batches.closed().await;
    }
}

impl Receiver {
    /// `None` if the watch has ended unexpectedly.
    pub(super) async fn next(&mut self) -> Option<Queued> {
        self.batches.recv().await.inspect(|(batch, _)| self.taken(batch))
    }

    /// `None` if no batch waits.
    pub(super) fn try_next(&mut self) -> Option<Queued> {
        self.batches.try_recv().ok().inspect(|(batch, _)| self.taken(batch))
    }

    fn taken(&self, batch: &Batch) {
        self.waiting.send_modify(|waiting| *waiting -= bytes_of(batch));
    }
}

fn bytes_of(batch: &Batch) -> usize {
    let bytes = |event: &WatchEvent| match event {
        WatchEvent::Watching | WatchEvent::Restarted { .. } => 0,
        WatchEvent::Present { key, value, .. } => key.len() + value.len(),
        WatchEvent::Changed { key, value, .. } => key.len() + value.as_ref().map_or(0, Bytes::len),
    };
    let events = batch.iter().flat_map(|batch| &batch.events);
    events.map(|event| OVERHEAD_BYTES + bytes(event)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use types::Seq;

    /// Guards against a caller that takes no events and thereby holds any amount of memory, and against a value that never
    /// finds room.
    #[tokio::test]
    async fn few_large_values_fill_the_queue() {
        let (sender, mut receiver) = new();
        let event = WatchEvent::Changed {
            key: "k".into(),
            value: Some(vec![0; BYTES_MAX].into()),
            version: Seq(1),
            lifetime: None,
            expired: false,
            more: false,
        };
        let batch =
            || Ok(EventBatch { partition: PartitionId(1), events: vec![event.clone()], complete_through: None });
        sender.send(batch()).await.unwrap();
        assert!(sender.send(batch()).now_or_never().is_none(), "the second value has to wait");
        assert!(receiver.next().await.is_some());
        sender.send(batch()).await.unwrap();
        drop(receiver);
        assert!(sender.send(batch()).await.is_err());
    }
}
