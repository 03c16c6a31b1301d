//! Tells the program of a watch what its task has found: events, positions, and whether those show the present.

use super::absence::{Absences, Failures};
use super::cursor::LogPosition;
use super::events::{EventBatch, WatchEvent};
use super::lag::{Lag, OUTDATED_AFTER};
use super::queue::{self, Dropped};
use std::collections::BTreeMap;
use tokio::sync::watch;
use tokio::time::Instant;
use types::PartitionId;

pub(super) struct Reporter {
    batches: queue::Sender,
    absences: watch::Sender<Absences>,
    pub(super) failures: Failures,
    pub(super) lag: Lag,
    /// Positions that found the queue full. They don't block the task: a program that has no events to take is not behind.
    unreported: BTreeMap<PartitionId, LogPosition>,
}

impl Reporter {
    pub(super) fn new(batches: queue::Sender, absences: watch::Sender<Absences>, lag: Lag) -> Reporter {
        let reporter = Reporter { batches, absences, failures: Failures::default(), lag, unreported: BTreeMap::new() };
        reporter.publish();
        reporter
    }

    /// Makes the failures and the lag known.
    pub(super) fn publish(&self) {
        let (unsubscribed, outdated_at) = (self.failures.longest(), self.lag.outdated_at());
        self.absences.send_if_modified(|all| {
            let new = Absences { unsubscribed, outdated_at, ..*all };
            std::mem::replace(all, new) != new
        });
    }

    /// Whether the primaries fail to confirm reads.
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.absences.borrow().unconfirmed.is_some()
    }

    /// Waits until the queue has room.
    pub(super) async fn report(
        &mut self,
        partition: PartitionId,
        events: Vec<WatchEvent>,
        complete_through: Option<LogPosition>,
    ) -> Result<(), Dropped> {
        if events != [WatchEvent::Watching] {
            self.unreported.remove(&partition);
        }
        if self.batches.is_full() {
            self.lag.note_blocked();
            self.publish();
        }
        let away_since = self.failures.longest().map(|(since, _)| since);
        let outdated_at = away_since.or(self.lag.outdated_at()).unwrap_or_else(|| Instant::now() + OUTDATED_AFTER);
        self.batches.send_outdated_at(Ok(EventBatch { partition, events, complete_through }), outdated_at).await
    }

    /// The partition has moved without events.
    pub(super) fn report_position(&mut self, partition: PartitionId, position: LogPosition) {
        if !self.unreported.is_empty() || !self.batches.offer_position(partition, position) {
            self.unreported.insert(partition, position);
        }
    }

    /// Passes positions on as the queue gets room. Returns when the watch is dropped. Safe to cancel.
    pub(super) async fn until_dropped(&mut self) -> Dropped {
        while let Some(first) = self.unreported.first_entry()
            && self.batches.has_place().await.is_ok()
        {
            if self.batches.offer_position(*first.key(), *first.get()) {
                first.remove();
            }
        }
        self.batches.closed().await;
        Dropped
    }
}
