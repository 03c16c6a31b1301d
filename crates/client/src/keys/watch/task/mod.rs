//! The task behind a watch: keeps each partition subscribed at its primary, from the partition's cursor on.
//!
//! ```text
//! to start ──► unsubscribed ──► subscribed ──► live
//!    ▲              ▲               │            │
//!    │              └──another primary, or a broken stream
//!    └─────────────────the cursor is lost
//! ```
//!
//! This file has the loop. `subscribing` chooses the nodes, `arrivals` handles what they send, and `lost_cursors` decides whether a
//! partition can continue.

mod arrivals;
mod lost_cursors;
mod subscribing;

use super::absence::Absences;
use super::connections::Connections;
use super::cursor::{Cursor, LogPosition};
use super::events::WatchEvent;
use super::initial_values::StartPosition;
use super::lag::{Lag, OUTDATED_AFTER, sleep_until_some};
use super::partition::Partitions;
use super::queue::Dropped;
use super::reporter::Reporter;
use super::starts::{self, Starts, Wanted};
use crate::error::Error;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;
use types::{PartitionId, View};

/// The watch was dropped or has failed, so this task ends.
#[derive(Debug)]
struct Ended;

impl From<Dropped> for Ended {
    fn from(Dropped: Dropped) -> Ended {
        Ended
    }
}

/// The answer to a [doubt](super::partition::Doubt).
struct Checked {
    partition: PartitionId,
    doubted: LogPosition,
    /// Where a confirmed read has found the partition.
    found: Result<StartPosition, Error>,
}

pub(super) struct WatchTask {
    wanted: Wanted,
    partitions: Partitions,
    connections: Connections,
    /// The last number given to a subscription.
    last_number: u64,
    starts: Starts,
    /// How many partitions have never been started.
    never_started: usize,
    /// Partitions that are started but not subscribed at their primary, and when to subscribe them.
    unsubscribed: BTreeMap<PartitionId, Instant>,
    /// The view that the subscriptions follow.
    view: Arc<View>,
    checks: FuturesUnordered<BoxFuture<'static, Checked>>,
    reporter: Reporter,
}

impl WatchTask {
    /// The partitions that the cursor lacks are started first.
    pub(super) fn new(wanted: Wanted, cursor: &Cursor, absences: watch::Sender<Absences>) -> WatchTask {
        let view = wanted.client.view();
        let watched: Vec<PartitionId> = wanted.target.partitions(view.partition_count).collect();
        let (started, to_start): (Vec<PartitionId>, Vec<PartitionId>) =
            watched.iter().partition(|id| cursor.positions.contains_key(id));
        WatchTask {
            partitions: Partitions::new(&watched, |id| cursor.position(id)),
            connections: Connections::new(wanted.purpose.rank()),
            last_number: 0,
            never_started: to_start.len(),
            starts: Starts::new(to_start, &wanted),
            reporter: Reporter::new(wanted.batches.clone(), absences, Lag::of_resumed(&started)),
            unsubscribed: started.into_iter().map(|id| (id, Instant::now())).collect(),
            view,
            checks: FuturesUnordered::new(),
            wanted,
        }
    }

    /// Runs until the watch is dropped or fails.
    pub(super) async fn run(mut self) {
        let _ended = self.run_until_ended().await;
    }

    async fn run_until_ended(&mut self) -> Result<(), Ended> {
        if self.never_started == 0 {
            self.report_watching().await?;
        }
        let views = self.wanted.client.views().clone();
        loop {
            // Checked in each round, because the view may have changed while another event was handled.
            let view = self.wanted.client.view();
            if view.epoch > self.view.epoch {
                self.follow_view(&view);
            }
            self.note_unsubscribed();
            self.subscribe_due(&view).await?;
            if self.connections.is_idle() {
                self.reporter.lag.note_all_handled();
            }
            self.reporter.publish();
            let next_due = self.unsubscribed.values().min().copied();
            tokio::select! {
                Some(started) = self.starts.next(&self.wanted) => match started {
                    Ok(started) => self.on_started(started).await?,
                    Err(error) => return self.fail(error).await,
                },
                Some(arrival) = self.connections.next() => self.on_arrival(arrival).await?,
                Some(checked) = self.checks.next() => self.on_checked(checked).await?,
                () = views.newer_than(view.epoch) => {}
                () = sleep_until_some(next_due) => {}
                Dropped = self.reporter.until_dropped() => return Err(Ended),
            }
        }
    }

    /// P85 (current watches): a partition without a subscription may lack changes.
    fn note_unsubscribed(&mut self) {
        let is_unconfirmed = self.reporter.is_unconfirmed();
        for &id in self.unsubscribed.keys() {
            if is_unconfirmed {
                self.reporter.failures.note_behind(id);
            }
            self.reporter.lag.note_not_live(id);
        }
    }

    async fn on_started(&mut self, started: starts::Positions) -> Result<(), Ended> {
        if started.not_before.elapsed() >= OUTDATED_AFTER {
            for (id, _) in &started.of {
                self.reporter.failures.note_behind(*id);
            }
            self.reporter.publish();
        }
        for (id, start) in started.of {
            let Some(partition) = self.partitions.get_mut(id) else { continue };
            let is_first_start = !partition.was_started;
            let complete_through = partition.start(start);
            self.unsubscribed.insert(id, Instant::now());
            self.reporter.report(id, Vec::new(), complete_through).await?;
            if is_first_start {
                self.never_started -= 1;
                if self.never_started == 0 {
                    self.report_watching().await?;
                }
            }
        }
        Ok(())
    }

    async fn report_watching(&mut self) -> Result<(), Ended> {
        Ok(self.reporter.report(PartitionId::default(), vec![WatchEvent::Watching], None).await?)
    }

    async fn fail(&mut self, error: Error) -> Result<(), Ended> {
        // Fails if the watch was dropped.
        let _dropped = self.wanted.batches.send(Err(error)).await;
        Err(Ended)
    }
}
