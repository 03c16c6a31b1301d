//! The end of the log as watches report it, while fronts alternate.
//!
//! Reading another front's commit takes two round trips, which is as long as the commit itself. So a front that has met another
//! one watches the log's slots for a while. Then the slots arrive together with their head, and the front can commit at once.
//!
//! P36 (etcd namespaces): a watch may be late, stuck, or report writes that the store has lost. So slots count only if they lead to
//! a head's checksum, and a reported head counts only once a commit has replaced it.

use crate::storage::{Log, Position};
use bytes::Bytes;
use client::Found;
use futures::TryStreamExt;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// A front that is alone again stops watching after this long. So does a watch that is stuck.
const WATCH_FOR: Duration = Duration::from_secs(10);
/// Older slots are dropped, and have to be read.
const BYTES_MAX: usize = 1 << 20;
const SLOTS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Tail {
    /// `None` while the log isn't watched.
    reports: watch::Sender<Option<Reports>>,
}

#[derive(Debug, Default)]
struct Reports {
    head: Option<Found>,
    slots: BTreeMap<u64, Bytes>,
    /// `None` until the watch has reported a slot.
    last_slot: Option<u64>,
}

impl Reports {
    fn add_slot(&mut self, slot: u64, piece: Bytes) {
        self.last_slot = Some(slot);
        self.slots.insert(slot, piece);
        while self.slots.len() > SLOTS_MAX || self.slots.values().map(Bytes::len).sum::<usize>() > BYTES_MAX {
            self.slots.pop_first();
        }
    }

    fn pieces(&self, from: Position, to: Position) -> Option<Vec<Bytes>> {
        let pieces: Vec<Bytes> =
            (from.slot + 1..=to.slot).map(|slot| self.slots.get(&slot).cloned()).collect::<Option<_>>()?;
        let reached = pieces.iter().fold(from, |position, piece| position.after(piece));
        (reached == to).then_some(pieces)
    }
}

impl Tail {
    /// Watches the log of the namespace with this ID for a while. Only one call may run at a time.
    pub(super) async fn watch(&self, log: &Log, id: u64) {
        self.reports.send_replace(Some(Reports::default()));
        let collect = async {
            let mut slots = pin!(log.watch_slots(id));
            while let Some((slot, piece)) = slots.try_next().await? {
                self.report(|reports| reports.add_slot(slot, Bytes::copy_from_slice(&piece)));
            }
            Ok::<(), client::Error>(())
        };
        if let Ok(Err(error)) = timeout(WATCH_FOR, collect).await {
            tracing::debug!(namespace = %log.name(), %error, "can't watch the log, so it is read");
            self.reports.send_replace(None);
            // The cluster may refuse each attempt.
            tokio::time::sleep(WATCH_FOR).await;
        }
        self.reports.send_replace(None);
    }

    /// Callers copy the bytes that they report, because a slice would keep a whole buffer of the connection alive.
    fn report(&self, change: impl FnOnce(&mut Reports)) {
        self.reports.send_if_modified(|reports| reports.as_mut().map(change).is_some());
    }

    /// The watch of heads has reported this one.
    pub(super) fn note_head(&self, head: &Found) {
        self.report(|reports| {
            reports.head = Some(Found { value: Bytes::copy_from_slice(&head.value), version: head.version });
        });
    }

    /// Whether the watch has begun to report slots.
    pub(super) fn is_live(&self) -> bool {
        self.reports.borrow().as_ref().is_some_and(|reports| reports.last_slot.is_some())
    }

    /// Waits for a head with this version or a higher one. `None` if the watch ends.
    pub(super) async fn head(&self, version: u64) -> Option<Found> {
        let is_reported = |reports: &Reports| reports.head.as_ref().is_some_and(|head| head.version.0 >= version);
        let mut reports = self.reports.subscribe();
        let reports = reports.wait_for(|reports| reports.as_ref().is_none_or(is_reported)).await.ok()?;
        reports.as_ref()?.head.clone()
    }

    /// Waits until the watch has reported the slot at this place, or has ended.
    pub(super) async fn reach(&self, place: Position) {
        let has_reached = |reports: &Reports| reports.last_slot >= Some(place.slot);
        drop(self.reports.subscribe().wait_for(|reports| reports.as_ref().is_none_or(has_reached)).await);
    }

    /// The slots that lead from one place to the other. `None` if they have to be read.
    pub(super) fn pieces(&self, from: Position, to: Position) -> Option<Vec<Bytes>> {
        self.reports.borrow().as_ref()?.pieces(from, to)
    }

    /// Frees the slots up to a place that the front has applied.
    pub(super) fn forget_through(&self, place: Position) {
        self.report(|reports| reports.slots.retain(|slot, _| *slot > place.slot));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a state that is built from a write that the store has lost, or that skips a slot.
    #[test]
    fn reported_slots_count_only_if_they_lead_to_the_head() {
        let start = Position::default();
        let end = start.after(b"one").after(b"two");
        let mut reports = Reports::default();
        reports.add_slot(2, "two".into());
        assert_eq!(reports.pieces(start, end), None);
        reports.add_slot(1, "old".into());
        assert_eq!(reports.pieces(start, end), None);
        reports.add_slot(1, "one".into());
        assert_eq!(reports.pieces(start, end), Some(vec!["one".into(), "two".into()]));
        assert_eq!(reports.pieces(end, start), None);
    }

    /// Guards against a front whose memory fills with the other front's writes while its own writer is busy.
    #[test]
    fn only_the_last_slots_are_kept() {
        let mut reports = Reports::default();
        (1..=1000).for_each(|slot| reports.add_slot(slot, "small".into()));
        assert_eq!(reports.slots.len(), SLOTS_MAX);
        (1001..=1010).for_each(|slot| reports.add_slot(slot, vec![0; BYTES_MAX / 2].into()));
        assert!(reports.slots.keys().eq(&[1009, 1010]));
    }
}
