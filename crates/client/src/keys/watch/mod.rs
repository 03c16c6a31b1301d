//! Watches: every committed change of a key, or of all keys with a prefix, is reported once, and for each key in order.
//!
//! Each partition numbers its changes, and the numbers continue when another node becomes primary. The position of a
//! watch in a partition is therefore a single number, its *cursor*. The primary reports what was committed after the
//! cursor. When another node becomes primary or a stream breaks, the watch continues from its cursor, so nothing is
//! lost or repeated. There is no order between partitions. The keys of a hash tag are in one partition, so their watch is in
//! order over all of them.
//!
//! Changes are not kept for ever, and a cluster can be put back to an earlier state. A watch that can't continue exactly ends with [`Error::Compacted`]. A watch
//! that began with the current values ([`WatchFrom::Current`]) reads them again instead, and reports
//! [`WatchEvent::Restarted`].
//!
//! # Current values, followed by changes
//!
//! A partition is read in pages while it changes. Each page is consistent, but a later page is newer. The watch
//! subscribes to changes after the first page, and skips those that a later page already includes. Each key's value is
//! thus reported once, followed by each of its changes.
//!
//! The nodes send a watch no more while its caller takes no events. That holds up no other watch.

mod absence;
mod connections;
mod cursor;
mod events;
mod initial_values;
mod lag;
mod partition;
mod queue;
mod reporter;
mod starts;
mod subscriber;
mod target;
mod view_changes;

pub use cursor::{Cursor, LogPosition};
pub use events::{WatchEvent, WatchFrom, WatchStatus, WatchUpdate};
pub use target::WatchTarget;
pub use view_changes::ViewWatch;

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::retry::NO_MAP;
use absence::Absences;
use bytes::Bytes;
use events::EventBatch;
use starts::{Purpose, Wanted};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use subscriber::Subscriber;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use types::limits::KEY_BYTES_MAX;
use types::{ErrorCode, PartitionId, Seq, namespaces};
use wire::requests::check_key;

/// A running watch. It ends when it is dropped.
#[derive(Debug)]
pub struct Watch {
    batches: queue::Receiver,
    /// Events for the caller. Some move the cursor to the position beside them.
    queue: VecDeque<(WatchEvent, Option<(PartitionId, LogPosition)>)>,
    /// From then on, the watch is not current until these events are taken.
    queue_outdated_at: Instant,
    /// [`WatchEvent::Watching`] comes before them.
    has_watching_waiting: bool,
    cursor: Cursor,
    loads_values: bool,
    /// The watched prefix, if the keys of namespaces are left out.
    hiding_prefix: Option<Bytes>,
    failure: Option<Error>,
    /// Partitions whose current values are not complete.
    loading: BTreeSet<PartitionId>,
    absences: watch::Receiver<Absences>,
    reported: WatchStatus,
    absence_max: Option<Duration>,
    /// Until the caller asks for the status: what is needed to find it out.
    unconfirmed: Option<(Client, Vec<PartitionId>, watch::Sender<Absences>)>,
    runtime: tokio::runtime::Handle,
    tasks: JoinSet<()>,
}

impl Client {
    /// Starts a watch.
    ///
    /// # Errors
    /// [`Error::Invalid`], also if the cursor is for other keys; [`Error::Compacted`] if it is of another cluster; [`Error::NotDone`]
    /// before partitions are assigned.
    pub fn watch(&self, target: WatchTarget, from: WatchFrom) -> Result<Watch, Error> {
        self.begin_watch(target, from, Purpose::Ordinary)
    }

    /// Watches the heads of all [etcd namespaces](types::namespaces), beginning with their current values. A head may be reported
    /// twice. An unavailable partition doesn't end this watch.
    ///
    /// # Errors
    /// As [`Client::watch`].
    pub fn watch_namespace_heads(&self) -> Result<Watch, Error> {
        self.begin_watch(WatchTarget::Prefix(namespaces::ROOT.into()), WatchFrom::Current, Purpose::Heads)
    }

    /// Watches all keys for a backup, which reads it with [`Watch::next_batch`]. Neither an unavailable partition nor lost changes
    /// end this watch. After [`WatchEvent::Restarted`], the partition's next batch tells from where it continues. A TTL
    /// comes as [`Lifetime::Until`](types::Lifetime::Until), which stays true however late it is read.
    ///
    /// # Errors
    /// As [`Client::watch`].
    pub fn watch_for_backup(&self, after: Cursor) -> Result<Watch, Error> {
        self.begin_watch(WatchTarget::Prefix(Bytes::new()), WatchFrom::After(after), Purpose::Backup)
    }

    /// How far a partition is. Linearizable.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn position_of(&self, partition: PartitionId) -> Result<Seq, Error> {
        Ok(initial_values::current_position(self, partition).await?.after.seq)
    }

    /// The next values of a partition after a key, as [`WatchEvent::Present`], and the key after which more follow. A value that
    /// changes meanwhile may be left out.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn values_of(
        &self,
        partition: PartitionId,
        after: Bytes,
    ) -> Result<(Vec<WatchEvent>, Option<Bytes>), Error> {
        initial_values::next_values(self, partition, after).await
    }

    fn begin_watch(&self, target: WatchTarget, from: WatchFrom, purpose: Purpose) -> Result<Watch, Error> {
        self.check_outside_function()?;
        match &target {
            WatchTarget::Key(key) => check_key(key).map_err(|error| Error::Invalid(error.to_string()))?,
            WatchTarget::Prefix(prefix) if prefix.len() > KEY_BYTES_MAX => {
                return Err(Error::Invalid(format!(
                    "the prefix is longer than any key: at most {KEY_BYTES_MAX} bytes"
                )));
            }
            WatchTarget::Prefix(_) => {}
        }
        let view = self.view();
        if !view.has_map() {
            return Err(Error::NotDone { code: ErrorCode::NotBootstrapped, message: NO_MAP.to_owned() });
        }
        let partitions: Vec<PartitionId> = target.partitions(view.partition_count).collect();
        let with_lifetimes = from == WatchFrom::CurrentWithLifetimes;
        let (mut cursor, with_current) = match from {
            WatchFrom::After(cursor) if purpose == Purpose::Backup => (cursor, false),
            WatchFrom::After(cursor) => (cursor.fitted(view.cluster, view.partition_count, &target)?, false),
            WatchFrom::Now => (Cursor::new(view.cluster, &target), false),
            WatchFrom::Current | WatchFrom::CurrentWithLifetimes => (Cursor::new(view.cluster, &target), true),
        };
        // The program may have kept values that are deleted by now.
        let restarted = partitions.iter().filter(|_| cursor.lacks_values);
        let queue = restarted.map(|partition| (WatchEvent::Restarted { partition: *partition }, None)).collect();
        cursor.lacks_values |= with_current;
        let hiding_prefix = match &target {
            WatchTarget::Prefix(prefix) if self.hides_namespaces => Some(prefix.clone()),
            _ => None,
        };
        let (sender, batches) = queue::new();
        let (absent, absences) = watch::channel(Absences::default());
        let (client, with_current) = (self.while_progressing(), cursor.lacks_values);
        let wanted = Wanted { client, target, purpose, with_current, with_lifetimes, batches: sender };
        let subscriber = Subscriber::new(wanted, &cursor, absent.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn(subscriber.run());
        Ok(Watch {
            batches,
            queue,
            queue_outdated_at: Instant::now(),
            has_watching_waiting: false,
            loads_values: with_current,
            loading: partitions.iter().copied().filter(|id| !cursor.positions.contains_key(id)).collect(),
            cursor,
            hiding_prefix,
            failure: None,
            absences,
            reported: WatchStatus::Loading,
            absence_max: None,
            unconfirmed: Some((self.clone(), partitions, absent)),
            runtime: tokio::runtime::Handle::current(),
            tasks,
        })
    }
}

impl Watch {
    /// Waits for the next event. While a partition is away, it goes on waiting. Safe to cancel.
    ///
    /// # Errors
    /// [`Error::Compacted`]; while it loads, the errors of [`Client::get`]; at its beginning, [`ErrorCode::Overloaded`] if a node has
    /// too many watches; see also [`Watch::fail_if_away_for`]. The watch has
    /// then ended.
    pub async fn next(&mut self) -> Result<WatchEvent, Error> {
        loop {
            if let Some(event) = self.take_event()? {
                return Ok(event);
            }
            self.wait(None).await;
        }
    }

    /// As [`Watch::next`], and also reports each change of [`Watch::status`].
    ///
    /// # Errors
    /// As there.
    pub async fn next_update(&mut self) -> Result<WatchUpdate, Error> {
        loop {
            let status = self.status();
            if status != WatchStatus::Ended && std::mem::replace(&mut self.reported, status) != status {
                return Ok(WatchUpdate::Status(status));
            }
            if let Some(event) = self.take_event()? {
                return Ok(WatchUpdate::Event(event));
            }
            let outdated_at = self.absences.borrow().outdated_at;
            self.wait(outdated_at.filter(|_| status == WatchStatus::Current)).await;
        }
    }

    /// Whether the events that were taken so far show the present. If they don't, that is noticed within about five seconds, and
    /// lasts until the missed events were taken. From the first call on, that costs a request to each node per second.
    pub fn status(&mut self) -> WatchStatus {
        if let Some((client, partitions, absences)) = self.unconfirmed.take() {
            self.tasks.spawn_on(absence::confirm(client, partitions, absences), &self.runtime);
        }
        self.known_status()
    }

    /// As [`Watch::status`], but it begins no requests. Without those, a primary that was replaced may go unnoticed.
    pub fn known_status(&mut self) -> WatchStatus {
        // Read first: the task queues the missed events before it says that all is well.
        let absences = *self.absences.borrow_and_update();
        while self.queue.is_empty()
            && self.failure.is_none()
            && let Some(queued) = self.batches.try_next()
        {
            self.receive(queued);
        }
        let mut outdated_at =
            absences.outdated_at.into_iter().chain(self.queue.front().map(|_| self.queue_outdated_at));
        match absences.longest() {
            _ if self.failure.is_some() => WatchStatus::Ended,
            _ if self.is_loading() => WatchStatus::Loading,
            Some((_, partition)) => WatchStatus::Away { partition },
            None if outdated_at.any(|at| at <= Instant::now()) => WatchStatus::Behind,
            None => WatchStatus::Current,
        }
    }

    /// Whether [`Watch::status`] is [`WatchStatus::Loading`]. This costs nothing.
    pub fn is_loading(&self) -> bool {
        !self.loading.is_empty()
    }

    /// Lets the watch end with [`ErrorCode::Unavailable`] if a partition is away for this long.
    #[must_use]
    pub fn fail_if_away_for(mut self, limit: Duration) -> Watch {
        self.absence_max = Some(limit);
        self.status();
        self
    }

    fn take_event(&mut self) -> Result<Option<WatchEvent>, Error> {
        if std::mem::take(&mut self.has_watching_waiting) {
            return Ok(Some(WatchEvent::Watching));
        }
        let Some((event, position)) = self.queue.pop_front() else { return self.failure.clone().map_or(Ok(None), Err) };
        if let WatchEvent::Restarted { partition } = event {
            self.loading.insert(partition);
            self.cursor.lacks_values = self.loads_values;
        }
        position.into_iter().for_each(|(partition, position)| self.advance(partition, position));
        Ok(Some(event))
    }

    fn advance(&mut self, partition: PartitionId, through: LogPosition) {
        self.cursor.extend([(partition, through)]);
        self.loading.remove(&partition);
        self.cursor.lacks_values &= self.is_loading();
    }

    /// Waits until there may be an event, a failure or another status.
    async fn wait(&mut self, outdated_at: Option<Instant>) {
        let overdue = self.absences.borrow().longest().zip(self.absence_max);
        let overdue =
            overdue.and_then(|((since, partition), limit)| Some((since.checked_add(limit)?, partition, limit)));
        let (fails_at, partition, limit) = overdue.unwrap_or((Instant::now(), PartitionId::default(), Duration::ZERO));
        tokio::select! {
            biased;
            queued = self.batches.next() => match queued {
                Some(queued) => self.receive(queued),
                None => self.fail(ended_unexpectedly()),
            },
            Ok(()) = self.absences.changed() => {}
            () = async { sleep_until(outdated_at.unwrap_or(fails_at)).await }, if outdated_at.is_some() => {}
            () = async { sleep_until(fails_at).await }, if overdue.is_some() => {
                let seconds = limit.as_secs_f64();
                let message = format!("the watch has heard nothing of {partition} for {seconds} s; resume it from its cursor");
                self.fail(Error::NotDone { code: ErrorCode::Unavailable, message });
            }
        }
    }

    fn fail(&mut self, error: Error) {
        self.failure = Some(error);
        self.tasks.abort_all();
    }

    /// The queue must be empty.
    fn receive(&mut self, (batch, outdated_at): queue::Queued) {
        self.queue_outdated_at = outdated_at;
        match batch {
            Ok(batch) if batch.events == [WatchEvent::Watching] => self.has_watching_waiting = true,
            Ok(batch) => self.enqueue(batch),
            Err(error) => self.fail(error),
        }
    }

    /// Instead of [`Watch::next`]: the next events of one partition, and the position up to which all are reported with them.
    /// Safe to cancel.
    ///
    /// # Errors
    /// As there.
    pub async fn next_batch(&mut self) -> Result<(PartitionId, Vec<WatchEvent>, Option<Seq>), Error> {
        let EventBatch { partition, events, complete_through } =
            self.batches.next().await.ok_or_else(ended_unexpectedly)?.0?;
        Ok((partition, events, complete_through.map(|position| position.seq)))
    }

    /// The position after the last event that [`Watch::next`] returned. A later watch can continue from it with
    /// [`WatchFrom::After`].
    pub fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    fn enqueue(&mut self, batch: EventBatch) {
        let EventBatch { partition, mut events, complete_through } = batch;
        events.retain(|event| match (event, &self.hiding_prefix) {
            (WatchEvent::Present { key, .. } | WatchEvent::Changed { key, .. }, Some(prefix)) => {
                !namespaces::is_hidden(key, prefix)
            }
            _ => true,
        });
        let Some(through) = complete_through else {
            self.queue.extend(events.into_iter().map(|event| (event, None)));
            return;
        };
        let mut events = events.into_iter().peekable();
        if events.peek().is_none() {
            self.advance(partition, through);
        }
        // One entry of the log may change several keys. The cursor moves after the last of them.
        while let Some(event) = events.next() {
            let position = match (&event, events.peek()) {
                (_, None) => Some(through),
                (WatchEvent::Changed { version, .. }, Some(WatchEvent::Changed { version: next, .. })) => {
                    (version != next).then_some(LogPosition { seq: *version, ..through })
                }
                _ => None,
            };
            self.queue.push_back((event, position.map(|position| (partition, position))));
        }
    }
}

fn ended_unexpectedly() -> Error {
    Error::NotDone { code: ErrorCode::Internal, message: "the watch ended unexpectedly".to_owned() }
}
