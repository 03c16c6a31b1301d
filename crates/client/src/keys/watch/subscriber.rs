//! The task behind a watch: keeps each partition subscribed at its primary, from the partition's cursor on.

use super::absence::{ABSENT_AFTER, Absences, Failures};
use super::events::{EventBatch, WatchEvent, WatchFrom, WatchTarget};
use super::initial_values::{self, InitialPages, StartPosition};
use super::node_connection::{NodeConnection, NodeEvent};
use super::queue;
use crate::error::Error;
use crate::keys::client::Client;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use types::{ErrorCode, Lifetime, NodeId, PartitionId, Seq, View};
use wire::{Backoff, v1};

/// How many partitions are asked for their position at a time.
const POSITION_REQUESTS_MAX: usize = 512;
/// How many partitions are asked for their current values at a time.
const VALUE_REQUESTS_MAX: usize = 16;
/// How many batches from all nodes may wait.
const NODE_EVENTS_LENGTH: usize = 4;
/// The pauses before a partition is subscribed again.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), PAUSE_MAX);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long a replaced primary that is alive may take to send its last position and end the subscription.
const HANDOVER_MAX: Duration = Duration::from_millis(250);

/// The watch was dropped or has failed, so this task ends.
#[derive(Debug)]
struct Ended;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    Ordinary,
    /// Of the target, only the heads of etcd namespaces are wanted.
    Heads,
    /// A partition whose changes are lost continues from now on.
    Backup,
}

pub(super) struct Subscriber {
    client: Client,
    target: WatchTarget,
    /// Report current values first, and again if changes were lost.
    with_current: bool,
    with_lifetimes: bool,
    purpose: Purpose,
    batches: queue::Sender,
    partitions: BTreeMap<PartitionId, Partition>,
    connections: BTreeMap<NodeId, NodeConnection>,
    node_events: mpsc::Receiver<NodeEvent>,
    node_events_sender: mpsc::Sender<NodeEvent>,
    /// The last number given to a connection or a subscription.
    last_number: u64,
    to_start: VecDeque<PartitionId>,
    starting: FuturesUnordered<BoxFuture<'static, (PartitionId, Result<StartPosition, Error>)>>,
    /// How many partitions have never been started.
    never_started: usize,
    /// Partitions that are started but not subscribed at their primary, and when to subscribe them.
    unsubscribed: BTreeMap<PartitionId, Instant>,
    /// The view that the subscriptions follow.
    view: Arc<View>,
    failures: Failures,
    absences: watch::Sender<Absences>,
}

#[derive(Debug)]
struct Partition {
    /// All changes up to this one were handled. `None` until the partition is started.
    cursor: Option<Seq>,
    initial_pages: InitialPages,
    subscription: Option<Subscription>,
    was_started: bool,
    /// Reset whenever the partition reports something.
    backoff: Backoff,
}

#[derive(Clone, Copy, Debug)]
struct Subscription {
    node: NodeId,
    /// The connection's number.
    connection: u64,
    number: u64,
    since: Instant,
}

impl Partition {
    fn new(cursor: Option<Seq>, was_started: bool) -> Partition {
        Partition { cursor, initial_pages: InitialPages::default(), subscription: None, was_started, backoff: BACKOFF }
    }

    /// Ends the subscription. Returns when to subscribe again.
    fn unsubscribe(&mut self) -> Instant {
        self.subscription = None;
        Instant::now() + self.backoff.next_pause()
    }
}

impl Subscriber {
    pub(super) fn new(
        client: Client,
        target: WatchTarget,
        from: WatchFrom,
        watched: &[PartitionId],
        batches: queue::Sender,
        absences: watch::Sender<Absences>,
    ) -> Subscriber {
        let (node_events_sender, node_events) = mpsc::channel(NODE_EVENTS_LENGTH);
        let with_lifetimes = from == WatchFrom::CurrentWithLifetimes;
        let with_current = with_lifetimes || from == WatchFrom::Current;
        let cursors = if let WatchFrom::After(cursor) = from { cursor.positions } else { BTreeMap::new() };
        let partition = |id: &PartitionId| {
            let cursor = cursors.get(id).copied();
            (*id, Partition::new(cursor, cursor.is_some()))
        };
        let partitions: BTreeMap<_, _> = watched.iter().map(partition).collect();
        let (started, to_start): (Vec<PartitionId>, Vec<PartitionId>) =
            watched.iter().partition(|id| cursors.contains_key(id));
        let view = client.view();
        Subscriber {
            client,
            target,
            with_current,
            with_lifetimes,
            purpose: Purpose::Ordinary,
            batches,
            partitions,
            connections: BTreeMap::new(),
            node_events,
            node_events_sender,
            last_number: 0,
            never_started: to_start.len(),
            to_start: to_start.into(),
            starting: FuturesUnordered::new(),
            unsubscribed: started.into_iter().map(|id| (id, Instant::now())).collect(),
            view,
            failures: Failures::default(),
            absences,
        }
    }

    /// Runs until the watch is dropped or fails.
    pub(super) async fn run(mut self, purpose: Purpose) {
        self.purpose = purpose;
        let _ended = self.run_until_ended().await;
    }

    async fn run_until_ended(&mut self) -> Result<(), Ended> {
        if self.never_started == 0 {
            self.report_watching().await?;
        }
        loop {
            self.start_partitions();
            // Checked in each round, because the view may have changed while another event was handled.
            let view = self.client.view();
            if view.epoch > self.view.epoch {
                self.follow_view(&view);
            }
            if self.absences.borrow().unconfirmed.is_some() {
                self.unsubscribed.keys().for_each(|id| self.failures.note_behind(*id));
            }
            self.subscribe_due(&view);
            let absence = self.failures.longest();
            self.absences.send_if_modified(|all| std::mem::replace(&mut all.unsubscribed, absence) != absence);
            let next_due = self.unsubscribed.values().min().copied();
            let views = self.client.views().clone();
            tokio::select! {
                Some((id, position)) = self.starting.next() => self.partition_started(id, position).await?,
                event = self.node_events.recv() => match event {
                    Some(NodeEvent::Batch { connection, batch }) => self.handle_batch(connection, batch).await?,
                    Some(NodeEvent::Disconnected { connection, why, heard_at }) => self.disconnected(connection, &why, heard_at),
                    Some(NodeEvent::Denied(message)) => {
                        return self.fail(Error::NotDone { code: ErrorCode::Refused, message }).await;
                    }
                    // Impossible: this task keeps a sender.
                    None => return Ok(()),
                },
                () = views.newer_than(view.epoch) => {}
                () = tokio::time::sleep_until(next_due.unwrap_or_else(Instant::now)), if next_due.is_some() => {}
                () = self.batches.closed() => return Err(Ended),
            }
        }
    }

    async fn report(
        &mut self,
        partition: PartitionId,
        events: Vec<WatchEvent>,
        complete_through: Option<Seq>,
    ) -> Result<(), Ended> {
        let batch = EventBatch { partition, events, complete_through };
        self.batches.send(Ok(batch)).await.map_err(|_| Ended)
    }

    async fn report_watching(&mut self) -> Result<(), Ended> {
        self.report(PartitionId::default(), vec![WatchEvent::Watching], None).await
    }

    async fn fail(&mut self, error: Error) -> Result<(), Ended> {
        // Fails if the watch was dropped.
        let _dropped = self.batches.send(Err(error)).await;
        Err(Ended)
    }

    // ------------------------------------------------------------------------------------------------ starting

    fn start_partitions(&mut self) {
        let most = if self.with_current && self.purpose == Purpose::Ordinary {
            VALUE_REQUESTS_MAX
        } else {
            POSITION_REQUESTS_MAX
        };
        while self.starting.len() < most
            && let Some(id) = self.to_start.pop_front()
        {
            let (client, target, batches) = (self.client.clone(), self.target.clone(), self.batches.clone());
            let (with_current, with_lifetimes, purpose) = (self.with_current, self.with_lifetimes, self.purpose);
            self.starting.push(Box::pin(async move {
                let position = if purpose == Purpose::Heads {
                    initial_values::insist(|| initial_values::report_heads(&client, id, &batches)).await
                } else if purpose == Purpose::Backup {
                    initial_values::insist(|| initial_values::current_position(&client, id)).await
                } else if with_current {
                    initial_values::report_current_values(&client, &target, id, with_lifetimes, &batches).await
                } else {
                    initial_values::current_position(&client, id).await
                };
                (id, position)
            }));
        }
    }

    async fn partition_started(
        &mut self,
        id: PartitionId,
        position: Result<StartPosition, Error>,
    ) -> Result<(), Ended> {
        let StartPosition { after, pages } = match position {
            Ok(position) => position,
            Err(error) => return self.fail(error).await,
        };
        let Some(partition) = self.partitions.get_mut(&id) else { return Ok(()) };
        let complete_through = pages.is_empty().then_some(after);
        (partition.cursor, partition.initial_pages) = (Some(after), pages);
        self.unsubscribed.insert(id, Instant::now());
        let is_first_start = !std::mem::replace(&mut partition.was_started, true);
        self.report(id, Vec::new(), complete_through).await?;
        if is_first_start {
            self.never_started -= 1;
            if self.never_started == 0 {
                self.report_watching().await?;
            }
        }
        Ok(())
    }

    // ------------------------------------------------------------------------------------------------ subscribing

    /// Subscribes all partitions whose pause is over, each at its primary.
    fn subscribe_due(&mut self, view: &View) {
        let now = Instant::now();
        let mut by_node: BTreeMap<NodeId, Vec<v1::Subscription>> = BTreeMap::new();
        let due: Vec<PartitionId> = self.unsubscribed.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id).collect();
        for id in &due {
            let Some(partition) = self.partitions.get_mut(id) else { continue };
            let Some(after) = partition.cursor else { continue };
            partition.subscription = None;
            let primary = view.configuration(*id).and_then(|configuration| configuration.primary());
            let Some(node) = primary.filter(|node| view.nodes.contains_key(node)) else {
                self.unsubscribed.insert(*id, now + PAUSE_MAX);
                self.failures.note(*id, now);
                continue;
            };
            self.unsubscribed.remove(id);
            self.last_number += 1;
            let number = self.last_number;
            by_node.entry(node).or_default().push(v1::Subscription { number, partition: id.0, after: after.0 });
        }
        for (node, subscriptions) in by_node {
            let numbers: Vec<_> = subscriptions.iter().map(|s| (PartitionId(s.partition), s.number)).collect();
            let connection = self.subscribe_at(view, node, subscriptions);
            for (id, number) in numbers {
                if let Some(partition) = self.partitions.get_mut(&id) {
                    partition.subscription = Some(Subscription { node, connection, number, since: now });
                }
            }
        }
    }

    /// Returns the number of the connection that is used.
    fn subscribe_at(&mut self, view: &View, node: NodeId, subscriptions: Vec<v1::Subscription>) -> u64 {
        let cluster = wire::convert::cluster_to_wire(view.cluster);
        let filter = Some(match &self.target {
            WatchTarget::Key(key) => v1::watch_request::Filter::Key(key.clone()),
            WatchTarget::Prefix(prefix) => v1::watch_request::Filter::Prefix(prefix.clone()),
        });
        let suffix = if self.purpose == Purpose::Heads { types::namespaces::HEAD } else { "" }.into();
        let request = v1::WatchRequest { cluster, filter, subscriptions, suffix };
        if let Some(connection) = self.connections.get(&node) {
            connection.subscribe(request);
            return connection.number;
        }
        self.last_number += 1;
        let number = self.last_number;
        let address = view.nodes.get(&node).map(|info| info.address.clone()).unwrap_or_default();
        let leaders = self.client.leaders();
        let (server, sender) = ((leaders.ways(), address), leaders.sender().clone());
        let connection = NodeConnection::open(number, server, sender, request, self.node_events_sender.clone());
        self.connections.insert(node, connection);
        number
    }

    /// Moves subscriptions to the primaries of a new view. A new primary may lack the entries before its snapshot, so the old
    /// one gets time to send what it has.
    fn follow_view(&mut self, view: &Arc<View>) {
        let before = std::mem::replace(&mut self.view, view.clone());
        let now = Instant::now();
        let subscribed_at = |id: &PartitionId| Some(self.partitions.get(id)?.subscription?.node);
        for change in view.changes_since(&before) {
            if subscribed_at(&change.partition).is_some_and(|node| Some(node) != change.now.primary()) {
                self.unsubscribed.entry(change.partition).or_insert(now + HANDOVER_MAX);
            }
        }
        let is_alive = |node: NodeId| view.nodes.get(&node).is_some_and(|info| info.alive);
        for (id, at) in &mut self.unsubscribed {
            if !subscribed_at(id).is_some_and(is_alive) {
                *at = now;
            }
        }
        self.connections.retain(|node, _| view.nodes.contains_key(node));
    }

    fn disconnected(&mut self, connection: u64, why: &str, heard_at: Instant) {
        tracing::debug!(connection, why, "a watch's stream ended");
        self.connections.retain(|_, other| other.number != connection);
        for (id, partition) in &mut self.partitions {
            if partition.subscription.is_some_and(|subscription| subscription.connection == connection) {
                self.unsubscribed.insert(*id, partition.unsubscribe());
                self.failures.note(*id, heard_at);
            }
        }
        self.client.views().request_refresh();
    }

    // ------------------------------------------------------------------------------------------------ changes

    async fn handle_batch(&mut self, connection: u64, batch: v1::WatchBatch) -> Result<(), Ended> {
        self.client.views().heard_of(batch.epoch);
        for part in batch.parts {
            self.handle_changes(connection, part).await?;
        }
        let subscription = |id| self.partitions.get(&id)?.subscription.filter(|it| it.connection == connection);
        self.failures.retain(|id| subscription(id).is_some_and(|it| it.since.elapsed() >= ABSENT_AFTER));
        Ok(())
    }

    async fn handle_changes(&mut self, connection: u64, part: v1::WatchPart) -> Result<(), Ended> {
        use v1::watch_part::End;
        let id = PartitionId(part.partition);
        let Some(partition) = self.partitions.get_mut(&id) else { return Ok(()) };
        let (Some(cursor), Some(subscription)) = (partition.cursor, partition.subscription) else { return Ok(()) };
        if subscription.connection != connection || subscription.number != part.subscription {
            // It belongs to a subscription that has ended.
            return Ok(());
        }
        if part.after != cursor.0 || part.through < part.after {
            tracing::warn!(partition = %id, %cursor, after = part.after, "a node skipped or repeated changes; subscribing again");
            self.unsubscribed.insert(id, partition.unsubscribe());
            return Ok(());
        }
        let through = Seq(part.through);
        let is_backup = self.purpose == Purpose::Backup;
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
        partition.cursor = Some(through);
        partition.initial_pages.reported_through(through);
        let complete_through = partition.initial_pages.is_empty().then_some(through);
        match part.end {
            None => partition.backoff.reset(),
            Some(End::Error(error)) => {
                tracing::debug!(partition = %id, message = error.message, "a subscription ended");
                self.unsubscribed.insert(id, partition.unsubscribe());
                self.failures.note(id, Instant::now());
                self.client.views().request_refresh();
            }
            Some(End::Compacted(oldest)) => return self.compacted(id, cursor, Seq(oldest)).await,
        }
        self.report(id, events, complete_through).await
    }

    /// Handles that the changes after the cursor are no longer kept.
    async fn compacted(&mut self, id: PartitionId, after: Seq, oldest: Seq) -> Result<(), Ended> {
        if !self.with_current && self.purpose != Purpose::Backup {
            return self.fail(Error::Compacted { partition: id, after, oldest }).await;
        }
        if let Some(partition) = self.partitions.get_mut(&id) {
            *partition = Partition::new(None, partition.was_started);
        }
        self.unsubscribed.remove(&id);
        self.to_start.push_back(id);
        self.report(id, vec![WatchEvent::Restarted { partition: id }], None).await
    }
}
