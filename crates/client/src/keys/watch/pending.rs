//! The events that the caller takes next, and the cursor that follows them.
//!
//! The cursor never passes an event that the caller has not taken.

use super::cursor::{Cursor, LogPosition};
use super::events::{EventBatch, WatchEvent};
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use tokio::time::Instant;
use types::{PartitionId, namespaces};

#[derive(Debug)]
pub(super) struct Pending {
    events: VecDeque<PendingEvent>,
    /// From then on, the watch is not current until these events are taken.
    outdated_at: Instant,
    /// [`WatchEvent::Watching`] comes before them.
    has_watching: bool,
    cursor: Cursor,
    /// The watch reads a partition's current values when it starts or restarts there.
    loads_values: bool,
    /// Partitions whose current values are not complete.
    loading: BTreeSet<PartitionId>,
    /// The watched prefix, if the keys of namespaces are left out.
    hiding_prefix: Option<Bytes>,
}

#[derive(Debug)]
struct PendingEvent {
    event: WatchEvent,
    partition: PartitionId,
    /// Where the partition's cursor moves when the event is taken.
    moves_to: Option<LogPosition>,
}

impl Pending {
    pub(super) fn new(cursor: Cursor, partitions: &[PartitionId], hiding_prefix: Option<Bytes>) -> Pending {
        Pending {
            events: VecDeque::new(),
            outdated_at: Instant::now(),
            has_watching: false,
            loads_values: cursor.lacks_values,
            loading: partitions.iter().copied().filter(|id| !cursor.positions.contains_key(id)).collect(),
            cursor,
            hiding_prefix,
        }
    }

    pub(super) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    pub(super) fn is_loading(&self) -> bool {
        !self.loading.is_empty()
    }

    /// [`WatchEvent::Watching`] doesn't count, because it says nothing about keys.
    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// `None` if no event waits.
    pub(super) fn outdated_at(&self) -> Option<Instant> {
        (!self.is_empty()).then_some(self.outdated_at)
    }

    /// Tells the caller to forget the keys of these partitions.
    pub(super) fn add_restarts(&mut self, partitions: &[PartitionId]) {
        for &partition in partitions {
            let event = WatchEvent::Restarted { partition };
            self.events.push_back(PendingEvent { event, partition, moves_to: None });
        }
    }

    /// Call it only while no event waits.
    pub(super) fn add(&mut self, batch: EventBatch, outdated_at: Instant) {
        let EventBatch { partition, mut events, complete_through } = batch;
        self.outdated_at = outdated_at;
        if events == [WatchEvent::Watching] {
            self.has_watching = true;
            return;
        }
        events.retain(|event| !self.hides(event));
        if events.is_empty()
            && let Some(through) = complete_through
        {
            self.advance(partition, through);
        }
        let mut events = events.into_iter().peekable();
        while let Some(mut event) = events.next() {
            if let (WatchEvent::Changed { version, more, .. }, Some(WatchEvent::Changed { version: next, .. })) =
                (&mut event, events.peek())
            {
                *more = version == next;
            }
            let moves_to = complete_through.and_then(|through| position_after(&event, events.peek(), through));
            self.events.push_back(PendingEvent { event, partition, moves_to });
        }
    }

    fn hides(&self, event: &WatchEvent) -> bool {
        let (WatchEvent::Present { key, .. } | WatchEvent::Changed { key, .. }) = event else { return false };
        self.hiding_prefix.as_ref().is_some_and(|prefix| namespaces::is_hidden(key, prefix))
    }

    pub(super) fn take(&mut self) -> Option<WatchEvent> {
        if std::mem::take(&mut self.has_watching) {
            return Some(WatchEvent::Watching);
        }
        let PendingEvent { event, partition, moves_to } = self.events.pop_front()?;
        if let WatchEvent::Restarted { .. } = event {
            self.loading.insert(partition);
            self.cursor.lacks_values = self.loads_values;
        }
        if let Some(position) = moves_to {
            self.advance(partition, position);
        }
        Some(event)
    }

    fn advance(&mut self, partition: PartitionId, through: LogPosition) {
        self.cursor.extend([(partition, through)]);
        self.loading.remove(&partition);
        if !self.is_loading() {
            self.cursor.lacks_values = false;
        }
    }
}

/// Where the cursor is after an event of a batch that ends at `batch_end`. One entry of the log may change several keys. The cursor
/// moves after the last of them.
fn position_after(event: &WatchEvent, next: Option<&WatchEvent>, batch_end: LogPosition) -> Option<LogPosition> {
    match (event, next) {
        (_, None) => Some(batch_end),
        (WatchEvent::Changed { version, .. }, Some(WatchEvent::Changed { version: next, .. })) if version != next => {
            Some(LogPosition { seq: *version, ..batch_end })
        }
        _ => None,
    }
}
