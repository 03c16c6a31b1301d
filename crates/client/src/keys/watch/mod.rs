//! Watches: every committed change of a key, or of all keys with a prefix, is reported once, and for each key in order.
//!
//! Each partition numbers its changes, and the numbers continue when another node becomes primary. The position of a
//! watch in a partition is therefore a single number, its *cursor*. The primary reports what was committed after the
//! cursor. When another node becomes primary or a stream breaks, the watch continues from its cursor, so nothing is
//! lost or repeated. There is no order between partitions.
//!
//! Changes are not kept for ever. If a watch needs changes that are gone, it ends with [`Error::Compacted`]. A watch
//! that began with the current values ([`WatchFrom::Current`]) reads them again instead, and reports
//! [`WatchEvent::Restarted`].
//!
//! # Current values, followed by changes
//!
//! A partition is read in pages while it changes. Each page is consistent, but a later page is newer. The watch
//! subscribes to changes after the first page, and skips those that a later page already includes. Each key's value is
//! thus reported once, followed by each of its changes.
//!
//! A caller that does not take events slows down the nodes' streams. The amount of data in between is limited.

mod events;
mod initial_values;
mod node_connection;
mod queue;
mod subscriber;
mod view_changes;

pub use events::{Cursor, WatchEvent, WatchFrom, WatchTarget};
pub use view_changes::ViewWatch;

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::retry::NO_MAP;
use bytes::Bytes;
use events::EventBatch;
use std::collections::VecDeque;
use subscriber::{Purpose, Subscriber};
use tokio::task::JoinHandle;
use types::limits::KEY_BYTES_MAX;
use types::{ErrorCode, PartitionId, Seq, namespaces};
use wire::requests::check_key;

/// A running watch. It ends when it is dropped.
#[derive(Debug)]
pub struct Watch {
    batches: queue::Receiver,
    /// Events for the caller. Some move the cursor to the position beside them.
    queue: VecDeque<(WatchEvent, Option<(PartitionId, Seq)>)>,
    cursor: Cursor,
    /// The watched prefix, if the keys of namespaces are left out.
    hiding_prefix: Option<Bytes>,
    failure: Option<Error>,
    subscriber: JoinHandle<()>,
}

impl Client {
    /// Starts a watch.
    ///
    /// # Errors
    /// [`Error::Invalid`]; [`Error::NotDone`] before partitions are assigned.
    pub fn watch(&self, target: WatchTarget, from: WatchFrom) -> Result<Watch, Error> {
        self.begin_watch(target, from, Purpose::Ordinary)
    }

    /// Watches the heads of all [etcd namespaces](types::namespaces), beginning with their current values. A head may be reported
    /// twice, and nodes of version 0.3 report other keys, too. An unavailable partition doesn't end this watch.
    ///
    /// # Errors
    /// As [`Client::watch`].
    pub fn watch_namespace_heads(&self) -> Result<Watch, Error> {
        self.begin_watch(WatchTarget::Prefix(namespaces::ROOT.into()), WatchFrom::Current, Purpose::Heads)
    }

    /// Watches all keys for a backup, which reads it with [`Watch::next_batch`]. Neither an unavailable partition nor lost changes
    /// end this watch. After [`WatchEvent::Restarted`], the partition's next batch tells from where it continues. A TTL
    /// comes as [`Lifetime::Until`](types::Lifetime::Until), which stays true however late it is read, unless the node is of version 0.4.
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
        Ok(initial_values::current_position(self, partition).await?.after)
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
        let partitions: Vec<PartitionId> = match &target {
            WatchTarget::Key(key) => vec![view.partition_of(key)],
            WatchTarget::Prefix(_) => view.partition_count.ids().collect(),
        };
        let cursor = match &from {
            WatchFrom::After(cursor) => cursor.clone(),
            WatchFrom::Now | WatchFrom::Current | WatchFrom::CurrentWithLifetimes => Cursor::default(),
        };
        let hiding_prefix = match &target {
            WatchTarget::Prefix(prefix) if self.hides_namespaces => Some(prefix.clone()),
            _ => None,
        };
        let (sender, batches) = queue::new();
        let subscriber = Subscriber::new(self.clone(), target, from, &partitions, sender);
        let subscriber = tokio::spawn(subscriber.run(purpose));
        Ok(Watch { batches, queue: VecDeque::new(), cursor, hiding_prefix, failure: None, subscriber })
    }
}

impl Watch {
    /// Waits for the next event. Safe to cancel.
    ///
    /// # Errors
    /// [`Error::Compacted`], and the errors of [`Client::get`]. The watch has then ended.
    pub async fn next(&mut self) -> Result<WatchEvent, Error> {
        loop {
            if let Some((event, position)) = self.queue.pop_front() {
                self.cursor.positions.extend(position);
                return Ok(event);
            }
            if let Some(error) = &self.failure {
                return Err(error.clone());
            }
            match self.batches.next().await {
                Some(Ok(batch)) => self.enqueue(batch),
                Some(Err(error)) => self.failure = Some(error),
                None => {
                    let message = "the watch ended unexpectedly".to_owned();
                    self.failure = Some(Error::NotDone { code: ErrorCode::Internal, message });
                }
            }
        }
    }

    /// Instead of [`Watch::next`]: the next events of one partition, and the position up to which all are reported with them.
    /// Safe to cancel.
    ///
    /// # Errors
    /// As there.
    pub async fn next_batch(&mut self) -> Result<(PartitionId, Vec<WatchEvent>, Option<Seq>), Error> {
        let ended = || Error::NotDone { code: ErrorCode::Internal, message: "the watch ended unexpectedly".to_owned() };
        let EventBatch { partition, events, complete_through } = self.batches.next().await.ok_or_else(ended)??;
        Ok((partition, events, complete_through))
    }

    /// The position after the last event that [`Watch::next`] returned. A later watch can continue from it with
    /// [`WatchFrom::After`]. It does not contain partitions whose current values are still being reported.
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
            match self.queue.back_mut() {
                None => drop(self.cursor.positions.insert(partition, through)),
                Some((_, position)) if position.is_none_or(|(of, _)| of == partition) => {
                    *position = Some((partition, through));
                }
                Some(_) => {}
            }
        }
        // One entry of the log may change several keys. The cursor moves after the last of them.
        while let Some(event) = events.next() {
            let position = match (&event, events.peek()) {
                (_, None) => Some(through),
                (WatchEvent::Changed { version, .. }, Some(WatchEvent::Changed { version: next, .. })) => {
                    (version != next).then_some(*version)
                }
                _ => None,
            };
            self.queue.push_back((event, position.map(|position| (partition, position))));
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.subscriber.abort();
    }
}
