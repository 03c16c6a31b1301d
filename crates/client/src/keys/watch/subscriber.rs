//! The task behind a watch: keeps each partition subscribed at its primary, from the partition's cursor on.

use super::absence::{ABSENT_AFTER, Absences};
use super::connections::{Arrival, Connections};
use super::cursor::{Cursor, LogPosition};
use super::events::WatchEvent;
use super::initial_values::{self, StartPosition};
use super::lag::{Lag, OUTDATED_AFTER};
use super::partition::{Doubt, PAUSE_MAX, Partition, Partitions, Subscription};
use super::queue::Dropped;
use super::reporter::Reporter;
use super::starts::{self, Purpose, Starts, Wanted};
use super::target::WatchTarget;
use crate::error::Error;
use crate::transport::watch_streams::{NodeEvent, Positions};
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use types::{BootId, ErrorCode, Lifetime, NodeId, PartitionId, Seq, View};
use wire::v1;
use wire::watches::window_bytes;

/// How long a replaced primary that is alive may take to send its last position and end the subscription.
const HANDOVER_MAX: Duration = Duration::from_millis(250);

/// The watch was dropped or has failed, so this task ends.
#[derive(Debug)]
struct Ended;

impl From<Dropped> for Ended {
    fn from(Dropped: Dropped) -> Ended {
        Ended
    }
}

/// A partition, the cursor that is in [doubt](Doubt), and where a confirmed read has found the partition.
type Checked = (PartitionId, LogPosition, Result<StartPosition, Error>);

pub(super) struct Subscriber {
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

impl Subscriber {
    /// The partitions that the cursor lacks are started first.
    pub(super) fn new(wanted: Wanted, cursor: &Cursor, absences: watch::Sender<Absences>) -> Subscriber {
        let view = wanted.client.view();
        let watched: Vec<PartitionId> = wanted.target.partitions(view.partition_count).collect();
        let (started, to_start): (Vec<PartitionId>, Vec<PartitionId>) =
            watched.iter().partition(|id| cursor.positions.contains_key(id));
        Subscriber {
            partitions: Partitions::new(&watched, |id| cursor.position(id)),
            connections: Connections::new(wanted.purpose == Purpose::Ordinary),
            last_number: 0,
            never_started: to_start.len(),
            starts: Starts::new(to_start, wanted.purpose),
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
            if self.reporter.is_unconfirmed() {
                self.unsubscribed.keys().for_each(|id| self.reporter.failures.note_behind(*id));
            }
            self.unsubscribed.keys().for_each(|id| self.reporter.lag.note_not_live(*id));
            self.subscribe_due(&view).await?;
            if self.connections.is_idle() {
                self.reporter.lag.note_all_handled();
            }
            self.reporter.publish();
            let next_due = self.unsubscribed.values().min().copied();
            tokio::select! {
                Some(started) = self.starts.next(&self.wanted) => match started {
                    Ok(started) => self.partitions_started(started).await?,
                    Err(error) => return self.fail(error).await,
                },
                Some(arrival) = self.connections.next() => self.handle(arrival).await?,
                Some(checked) = self.checks.next() => self.checked(checked).await?,
                () = views.newer_than(view.epoch) => {}
                () = tokio::time::sleep_until(next_due.unwrap_or_else(Instant::now)), if next_due.is_some() => {}
                Dropped = self.reporter.until_dropped() => return Err(Ended),
            }
        }
    }

    async fn report_watching(&mut self) -> Result<(), Ended> {
        Ok(self.reporter.report(PartitionId::default(), vec![WatchEvent::Watching], None).await?)
    }

    async fn fail(&mut self, error: Error) -> Result<(), Ended> {
        // Fails if the watch was dropped.
        let _dropped = self.wanted.batches.send(Err(error)).await;
        Err(Ended)
    }

    async fn partitions_started(&mut self, started: starts::Positions) -> Result<(), Ended> {
        if started.not_before.elapsed() >= OUTDATED_AFTER {
            started.of.iter().for_each(|(id, _)| self.reporter.failures.note_behind(*id));
            self.reporter.publish();
        }
        for (id, StartPosition { after, pages }) in started.of {
            let Some(partition) = self.partitions.get_mut(id) else { continue };
            let complete_through = pages.is_empty().then_some(after);
            (partition.cursor, partition.boot, partition.initial_pages) = (Some(after.seq), after.boot, pages);
            self.unsubscribed.insert(id, Instant::now());
            let is_first_start = !std::mem::replace(&mut partition.was_started, true);
            self.reporter.report(id, Vec::new(), complete_through).await?;
            self.never_started -= usize::from(is_first_start);
            if is_first_start && self.never_started == 0 {
                self.report_watching().await?;
            }
        }
        Ok(())
    }

    // ------------------------------------------------------------------------------------------------ subscribing

    /// Subscribes all partitions whose pause is over, each at its primary.
    async fn subscribe_due(&mut self, view: &View) -> Result<(), Ended> {
        let now = Instant::now();
        let is_left = |id: PartitionId| self.partitions.subscription(id).is_some_and(|it| it.is_live);
        if self.unsubscribed.iter().any(|(id, at)| *at <= now && is_left(*id)) {
            // Its cursor may be much older than the stream's position, and the next primary may lack the entries in between.
            for arrival in self.connections.take_all_shared() {
                self.handle(arrival).await?;
            }
        }
        let mut by_node: BTreeMap<NodeId, Vec<v1::Subscription>> = BTreeMap::new();
        let due: Vec<PartitionId> = self.unsubscribed.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id).collect();
        for id in due {
            let Some(partition) = self.partitions.get_mut(id) else { continue };
            let Some(after) = partition.cursor else { continue };
            partition.subscription = None;
            self.reporter.lag.note_not_live(id);
            // P42 (one history): a backup has its own check.
            let boot = if self.wanted.purpose == Purpose::Backup { BootId::UNKNOWN } else { partition.boot };
            let primary = view.configuration(id).and_then(|configuration| partition.primary_in(configuration));
            let Some(node) = primary.filter(|node| view.nodes.contains_key(node)) else {
                self.unsubscribed.insert(id, now + PAUSE_MAX);
                self.reporter.failures.note(id, now);
                continue;
            };
            self.unsubscribed.remove(&id);
            self.last_number += 1;
            let number = self.last_number;
            by_node.entry(node).or_default().push(v1::Subscription {
                number,
                partition: id.0,
                after: after.0,
                boot: boot.0,
            });
        }
        for (node, subscriptions) in by_node {
            let numbers: Vec<_> = subscriptions.iter().map(|s| (PartitionId(s.partition), s.number)).collect();
            let connection =
                self.connections.subscribe(&self.wanted.client, view, node, self.request(view, subscriptions));
            for (id, number) in numbers {
                if let Some(partition) = self.partitions.get_mut(id) {
                    partition.subscription =
                        Some(Subscription { node, connection, number, since: now, is_live: false });
                }
            }
        }
        Ok(())
    }

    fn request(&self, view: &View, subscriptions: Vec<v1::Subscription>) -> v1::WatchRequest {
        let filter = Some(match &self.wanted.target {
            WatchTarget::Key(key) => v1::watch_request::Filter::Key(key.clone()),
            WatchTarget::Prefix(prefix) => v1::watch_request::Filter::Prefix(prefix.clone()),
        });
        let suffix = if self.wanted.purpose == Purpose::Heads { types::namespaces::HEAD } else { "" }.into();
        v1::WatchRequest { cluster: wire::convert::cluster_to_wire(view.cluster), filter, subscriptions, suffix }
    }

    /// Moves subscriptions to the primaries of a new view. A new primary may lack the entries before its snapshot, so the old
    /// one gets time to send what it has.
    fn follow_view(&mut self, view: &Arc<View>) {
        let before = std::mem::replace(&mut self.view, view.clone());
        let now = Instant::now();
        for change in view.changes_since(&before) {
            self.partitions.get_mut(change.partition).into_iter().for_each(|partition| partition.skipped_replicas = 0);
        }
        let subscribed_at = |id: PartitionId| Some(self.partitions.subscription(id)?.node);
        for change in view.changes_since(&before) {
            if subscribed_at(change.partition).is_some_and(|node| Some(node) != change.now.primary()) {
                self.unsubscribed.entry(change.partition).or_insert(now + HANDOVER_MAX);
            }
        }
        let is_alive = |node: NodeId| view.nodes.get(&node).is_some_and(|info| info.alive);
        for (id, at) in &mut self.unsubscribed {
            if !subscribed_at(*id).is_some_and(is_alive) {
                *at = now;
            }
        }
        self.connections.close_removed_nodes(view);
    }

    fn disconnected(&mut self, connection: u64, why: &str, heard_at: Instant) {
        tracing::debug!(connection, why, "a watch's stream ended");
        self.connections.close(connection);
        for (id, partition) in self.partitions.at(connection) {
            self.unsubscribed.insert(id, partition.unsubscribe());
            self.reporter.failures.note(id, heard_at);
        }
        self.wanted.client.views().request_refresh();
    }

    fn subscription_ended(&mut self, id: PartitionId) {
        self.unsubscribed.extend(self.partitions.get_mut(id).map(|partition| (id, partition.unsubscribe())));
        self.reporter.failures.note(id, Instant::now());
        self.wanted.client.views().request_refresh();
    }

    // ------------------------------------------------------------------------------------------------ changes

    async fn handle(&mut self, (connection, event): Arrival) -> Result<(), Ended> {
        match event {
            NodeEvent::Batch(batch) => self.handle_batch(connection, batch).await?,
            NodeEvent::Progress(positions) => {
                self.advance_live(connection, &positions);
                self.connections.seat(connection).into_iter().for_each(|seat| seat.handled_progress());
            }
            NodeEvent::Ended(positions) => {
                self.advance_live(connection, &positions).into_iter().for_each(|id| self.subscription_ended(id));
            }
            NodeEvent::Disconnected { why, heard_at } => self.disconnected(connection, &why, heard_at),
            NodeEvent::Refused(code, message) => {
                // No other node would allow it either. But a watch that has run waits until its next node has room.
                let is_new = self.partitions.at(connection).any(|(_, partition)| !partition.was_fed);
                if code == ErrorCode::Refused || (code == ErrorCode::Overloaded && is_new) {
                    return self.fail(Error::NotDone { code, message }).await;
                }
                self.disconnected(connection, &message, Instant::now());
            }
        }
        Ok(())
    }

    /// P77 (shared watch streams): returns the partitions for which these positions count.
    fn advance_live(&mut self, connection: u64, positions: &Positions) -> Vec<PartitionId> {
        let is_live = |partition: &Partition| partition.subscription.is_some_and(|it| it.is_live);
        let mut live = Vec::new();
        for (id, partition) in self.partitions.at(connection).filter(|(_, partition)| is_live(partition)) {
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

    async fn handle_batch(&mut self, connection: u64, batch: v1::WatchBatch) -> Result<(), Ended> {
        self.wanted.client.views().heard_of(batch.epoch);
        let bytes = batch.parts.iter().map(window_bytes).sum();
        for part in batch.parts {
            self.handle_changes(connection, part, batch.epoch).await?;
        }
        let is_shared = self.connections.seat(connection).map(|seat| seat.handled(bytes)).is_some();
        let subscription = |id| self.partitions.subscription(id).filter(|it| it.connection == connection);
        let works = |it: Subscription| if is_shared { it.is_live } else { it.since.elapsed() >= ABSENT_AFTER };
        self.reporter.failures.retain(|id| subscription(id).is_some_and(works));
        Ok(())
    }

    async fn handle_changes(&mut self, connection: u64, part: v1::WatchPart, epoch: u64) -> Result<(), Ended> {
        use v1::watch_part::End;
        let (id, is_shared) = (PartitionId(part.partition), part.watch != 0);
        let Some(partition) = self.partitions.get_mut(id) else { return Ok(()) };
        let (Some(cursor), Some(subscription)) = (partition.cursor, &mut partition.subscription) else { return Ok(()) };
        if subscription.connection != connection || subscription.number != part.subscription {
            // It belongs to a subscription that has ended.
            return Ok(());
        }
        // The stream's positions may have moved the cursor of a live subscription.
        let follows = part.after == cursor.0 || (subscription.is_live && part.after < cursor.0);
        if !follows || part.through < cursor.0 {
            tracing::warn!(partition = %id, %cursor, after = part.after, "a node skipped or repeated changes; subscribing again");
            self.unsubscribed.insert(id, partition.unsubscribe());
            return Ok(());
        }
        subscription.is_live = part.live;
        let is_backup = self.wanted.purpose == Purpose::Backup;
        let changed = |change: v1::WatchedChange| WatchEvent::Changed {
            key: change.key,
            value: change.value,
            version: Seq(change.version),
            lifetime: match change.expires_at_ms {
                1.. if is_backup => Some(Lifetime::Until(change.expires_at_ms)),
                _ => wire::lifetimes::lifetime_from_wire(change.ttl_ms, change.lease),
            },
            expired: change.expired,
        };
        let pages = &partition.initial_pages;
        let is_new = |change: &v1::WatchedChange| !pages.include(&change.key, Seq(change.version));
        let events: Vec<WatchEvent> = part.changes.into_iter().filter(is_new).map(changed).collect();
        let before = partition.position();
        if part.end.is_none() && part.boot != 0 {
            partition.boot = BootId(part.boot);
        }
        let complete_through = partition.advance(Seq(part.through));
        let has_moved = partition.position() != before;
        partition.was_fed = true;
        match part.end {
            None => {
                partition.failures = 0;
                if let Doubt::Confirmed(_) = partition.doubt {
                    partition.doubt = Doubt::None;
                }
            }
            Some(End::Diverged(boot)) if partition.doubt == Doubt::Confirmed(BootId(boot)) => {
                return self.lost(id, other_history(id, cursor)).await;
            }
            Some(End::Diverged(_)) => self.refused(id, true),
            Some(End::Error(error)) => {
                tracing::debug!(partition = %id, message = error.message, "a subscription ended");
                let code = ErrorCode::from_number(error.code);
                if code == ErrorCode::NotPrimary && epoch <= self.view.epoch.0 {
                    partition.note_wrong_node();
                }
                self.refused(id, code == ErrorCode::Invalid && !is_backup);
            }
            Some(End::Compacted(oldest)) => {
                let why =
                    format!("compacted at {}: the changes of {id} after {cursor} are no longer kept", Seq(oldest));
                return self.lost(id, why).await;
            }
        }
        if !is_shared || !events.is_empty() {
            self.reporter.report(id, events, complete_through).await?;
        } else if let Some(position) = complete_through.filter(|_| has_moved) {
            self.reporter.report_position(id, position);
        }
        // Only now, so that the events that it had lacked count as outdated. A stream that isn't shared doesn't tell what is live.
        match self.partitions.subscription(id).is_some_and(|it| it.is_live || !is_shared) {
            true => self.reporter.lag.note_live(id),
            false => self.reporter.lag.note_not_live(id),
        }
        Ok(())
    }

    // ------------------------------------------------------------------------------------------------ cursors that don't fit

    /// A node has ended the subscription. If it casts doubt on the cursor, a confirmed read begins.
    fn refused(&mut self, id: PartitionId, is_doubted: bool) {
        self.subscription_ended(id);
        let Some(partition) = self.partitions.get_mut(id).filter(|it| is_doubted && it.doubt != Doubt::Asked) else {
            return;
        };
        let (client, cursor) = (self.wanted.client.clone(), partition.position().unwrap_or_default());
        partition.doubt = Doubt::Asked;
        self.checks.push(Box::pin(async move {
            (id, cursor, initial_values::insist(|| initial_values::current_position(&client, id)).await)
        }));
    }

    async fn checked(&mut self, (id, cursor, read): Checked) -> Result<(), Ended> {
        let end = match read {
            Ok(start) => start.after,
            Err(error) => return self.fail(error).await,
        };
        let Some(partition) = self.partitions.get_mut(id) else { return Ok(()) };
        partition.doubt = Doubt::None;
        if partition.position() != Some(cursor) || partition.subscription.is_some_and(|it| it.is_live) {
            return Ok(());
        }
        if end.seq < cursor.seq {
            return self.lost(id, other_history(id, cursor.seq)).await;
        }
        // Only the answer to a subscription that is sent from now on is final.
        partition.doubt = Doubt::Confirmed(end.boot);
        self.unsubscribed.insert(id, partition.unsubscribe());
        Ok(())
    }

    /// Handles that the partition can't continue at its cursor.
    async fn lost(&mut self, id: PartitionId, why: String) -> Result<(), Ended> {
        if !self.wanted.with_current && self.wanted.purpose != Purpose::Backup {
            return self
                .fail(Error::Compacted { message: format!("{why}; start again from the current values") })
                .await;
        }
        if let Some(partition) = self.partitions.get_mut(id) {
            *partition = Partition { was_started: partition.was_started, was_fed: true, ..Partition::default() };
        }
        self.unsubscribed.remove(&id);
        self.starts.start_again(id);
        Ok(self.reporter.report(id, vec![WatchEvent::Restarted { partition: id }], None).await?)
    }
}

fn other_history(partition: PartitionId, cursor: Seq) -> String {
    format!(
        "the cursor's position {cursor} is not in the history of {partition}: the cluster has lost data, or is another one"
    )
}
