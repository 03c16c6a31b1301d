//! The events that wait for the caller of a watch. Their number and their size are limited: a value may have a mebibyte.

use super::events::{EventBatch, WatchEvent};
use crate::error::Error;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{mpsc, watch};

/// How many batches may wait.
const BATCHES_MAX: usize = 64;
/// While this many bytes wait, no more are added.
const BYTES_MAX: usize = 1 << 20;
/// Of an event, beside its key and value.
const OVERHEAD_BYTES: usize = 64;

pub(super) type Batch = Result<EventBatch, Error>;

/// The caller has dropped the watch.
#[derive(Debug)]
pub(super) struct Dropped;

#[derive(Clone, Debug)]
pub(super) struct Sender {
    batches: mpsc::Sender<Batch>,
    /// The bytes that wait. A sender that waits for room reserves none: it may not be polled before others are done.
    waiting: Arc<watch::Sender<usize>>,
    events_sent: Arc<AtomicU64>,
}

#[derive(Debug)]
pub(super) struct Receiver {
    batches: mpsc::Receiver<Batch>,
    pub(super) events_received: u64,
    waiting: Arc<watch::Sender<usize>>,
}

pub(super) fn new() -> (Sender, Receiver) {
    let (sender, batches) = mpsc::channel(BATCHES_MAX);
    let waiting = Arc::new(watch::Sender::new(0));
    (
        Sender { batches: sender, waiting: waiting.clone(), events_sent: Arc::default() },
        Receiver { batches, events_received: 0, waiting },
    )
}

impl Sender {
    /// Waits until there is room.
    pub(super) async fn send(&self, batch: Batch) -> Result<(), Dropped> {
        let mut waiting = self.waiting.subscribe();
        let has_room = async { waiting.wait_for(|bytes| *bytes < BYTES_MAX).await.map(drop) };
        tokio::select! {
            // Fails only if the sender is gone, and `self` has it.
            _never = has_room => {}
            () = self.batches.closed() => return Err(Dropped),
        }
        let bytes = bytes_of(&batch);
        self.waiting.send_modify(|waiting| *waiting += bytes);
        let count = count_of(&batch);
        self.batches.send(batch).await.map_err(|_| Dropped)?;
        self.events_sent.fetch_add(count, Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn events_sent(&self) -> u64 {
        self.events_sent.load(Ordering::Relaxed)
    }

    /// Resolves when the caller has dropped the watch.
    pub(super) async fn closed(&self) {
        self.batches.closed().await;
    }
}

impl Receiver {
    /// `None` if the watch has ended unexpectedly.
    pub(super) async fn next(&mut self) -> Option<Batch> {
        let batch = self.batches.recv().await?;
        self.waiting.send_modify(|waiting| *waiting -= bytes_of(&batch));
        self.events_received += count_of(&batch);
        Some(batch)
    }
}

fn count_of(batch: &Batch) -> u64 {
    batch.as_ref().map_or(0, |batch| batch.events.len() as u64)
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
    use types::{PartitionId, Seq};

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
