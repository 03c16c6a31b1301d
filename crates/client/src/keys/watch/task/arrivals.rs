//! Turns what the nodes send into events and positions for the caller.

use super::{Ended, WatchTask};
use crate::error::Error;
use crate::keys::watch::events::WatchEvent;
use crate::keys::watch::initial_values::InitialPages;
use crate::keys::watch::partition::Fit;
use crate::keys::watch::starts::{Purpose, Wanted};
use crate::transport::watch_streams::{Arrival, NodeEvent, Positions};
use tokio::time::Instant;
use types::{ErrorCode, Lifetime, PartitionId, Seq};
use wire::v1;
use wire::watches::window_bytes;

impl WatchTask {
    pub(super) async fn on_arrival(&mut self, (connection, event): Arrival) -> Result<(), Ended> {
        match event {
            NodeEvent::Batch(batch) => self.on_batch(connection, batch).await?,
            NodeEvent::Progress(positions) => {
                self.advance_live(connection, &positions);
                if let Some(seat) = self.connections.seat(connection) {
                    seat.handled_progress();
                }
            }
            NodeEvent::Ended(positions) => {
                for id in self.advance_live(connection, &positions) {
                    self.on_subscription_ended(id);
                }
            }
            NodeEvent::Disconnected { why, heard_at } => self.on_disconnected(connection, &why, heard_at),
            NodeEvent::Refused(code, message) if self.is_final(connection, code) => {
                return self.fail(Error::NotDone { code, message }).await;
            }
            NodeEvent::Refused(_, why) => self.on_disconnected(connection, &why, Instant::now()),
        }
        Ok(())
    }

    /// Whether a node's refusal of the whole watch ends it.
    fn is_final(&mut self, connection: u64, code: ErrorCode) -> bool {
        match code {
            // No other node would allow it either.
            ErrorCode::Refused => true,
            // A watch that has run waits until its next node has room. So does an essential one.
            ErrorCode::Overloaded if self.wanted.purpose == Purpose::Ordinary => {
                self.partitions.at(connection).any(|(_, partition)| !partition.was_accepted)
            }
            _ => false,
        }
    }

    /// P77 (shared watch streams): the stream's positions count only for live subscriptions. Returns the partitions of those.
    fn advance_live(&mut self, connection: u64, positions: &Positions) -> Vec<PartitionId> {
        let mut live = Vec::new();
        for (id, partition) in self.partitions.at(connection).filter(|(_, partition)| partition.is_live()) {
            let Some(through) = positions.get(&id).copied() else { continue };
            live.push(id);
            if partition.cursor < Some(through)
                && let Some(position) = partition.advance(through)
            {
                self.reporter.report_position(id, position);
            }
        }
        live
    }

    async fn on_batch(&mut self, connection: u64, batch: v1::WatchBatch) -> Result<(), Ended> {
        self.wanted.client.views().heard_of(batch.epoch);
        let bytes = batch.parts.iter().map(window_bytes).sum();
        for part in batch.parts {
            self.on_part(connection, part, batch.epoch).await?;
        }
        if let Some(seat) = self.connections.seat(connection) {
            seat.handled(bytes);
            let is_live_here = |id| self.partitions.subscription(id).is_some_and(|it| it.is_live_at(connection));
            self.reporter.failures.forget(is_live_here);
        }
        Ok(())
    }

    /// `epoch` is that of the node's view.
    async fn on_part(&mut self, connection: u64, part: v1::WatchPart, epoch: u64) -> Result<(), Ended> {
        let id = PartitionId(part.partition);
        let Some(partition) = self.partitions.get_mut(id) else { return Ok(()) };
        let Some(before) = partition.position() else { return Ok(()) };
        match partition.fit_of(connection, &part) {
            Fit::Next => {}
            Fit::OfEndedSubscription => return Ok(()),
            Fit::GapOrRepetition => {
                let (cursor, after) = (before.seq, part.after);
                tracing::warn!(partition = %id, %cursor, after, "a node skipped or repeated changes; subscribing again");
                self.unsubscribed.insert(id, partition.unsubscribe());
                return Ok(());
            }
        }
        partition.accept(&part);
        let events = new_events(part.changes, &partition.initial_pages, &self.wanted);
        let complete_through = partition.advance(Seq(part.through));
        let has_moved = partition.position() != Some(before);
        if let Some(end) = part.end
            && let Some(why) = self.on_end(id, before.seq, end, epoch)
        {
            return self.on_cursor_lost(id, why).await;
        }
        if !events.is_empty() {
            self.reporter.report(id, events, complete_through).await?;
        } else if has_moved && let Some(position) = complete_through {
            self.reporter.report_position(id, position);
        }
        // P85 (current watches): only now, so that the events that the watch had lacked count as outdated.
        if self.partitions.is_live(id) {
            self.reporter.lag.note_live(id);
        } else {
            self.reporter.lag.note_not_live(id);
        }
        Ok(())
    }
}

/// The events for those changes that the initial values don't include.
fn new_events(changes: Vec<v1::WatchedChange>, initial: &InitialPages, wanted: &Wanted) -> Vec<WatchEvent> {
    let new = changes.into_iter().filter(|change| !initial.include(&change.key, Seq(change.version)));
    new.map(|change| to_event(change, wanted)).collect()
}

fn to_event(change: v1::WatchedChange, wanted: &Wanted) -> WatchEvent {
    let v1::WatchedChange { key, version, value, ttl_ms, lease, expired, expires_at_ms } = change;
    let lifetime = if wanted.is_backup() && expires_at_ms != 0 {
        Some(Lifetime::Until(expires_at_ms))
    } else {
        wire::lifetimes::lifetime_from_wire(ttl_ms, lease)
    };
    WatchEvent::Changed { key, value, version: Seq(version), lifetime, expired, more: false }
}
