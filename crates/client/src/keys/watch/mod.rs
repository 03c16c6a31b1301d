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
//! The values come from a scan, and so show one instant. The watch subscribes at the positions of that instant.
//!
//! A [loose](Client::loose) client reads each partition by itself, and so does a watch of many partitions that has lost the changes
//! of one. The partition is then read in pages while it changes. Each page is consistent, but a later page is newer. The watch
//! subscribes to changes after the first page, and skips those that a later page already includes. Each key's value is
//! thus reported once, followed by each of its changes.
//!
//! The nodes send a watch no more while its caller takes no events. That holds up no other watch.
//!
//! # The way of an event
//!
//! ```text
//! nodes ──► connections ──► task ──► reporter ──► queue ──► pending ──► Watch::next
//!                            ▲                      ▲
//!                  positions └─────── starts ───────┘ current values
//! ```
//!
//! `absence` and `lag` find out whether the events show the present.

mod absence;
mod connections;
mod cursor;
mod events;
mod handle;
mod initial_values;
mod lag;
mod partition;
mod pending;
mod queue;
mod reporter;
mod starts;
mod target;
mod task;
mod view_changes;

pub use cursor::{Cursor, LogPosition};
pub use events::{WatchEvent, WatchFrom, WatchStatus, WatchUpdate};
pub use handle::Watch;
pub use target::WatchTarget;
pub use view_changes::ViewWatch;

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::retry::NO_MAP;
use absence::Absences;
use bytes::Bytes;
use handle::Confirmation;
use pending::Pending;
use starts::{Purpose, Wanted};
use task::WatchTask;
use tokio::sync::watch;
use types::{ErrorCode, PartitionId, Seq, View, namespaces};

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

    /// Only tags decide, and never keys that happen to share a partition.
    fn check_whole_transactions(&self, target: &WatchTarget) -> Result<(), Error> {
        if matches!(target, WatchTarget::Prefix(prefix) if self.view().partition_count.tag_of_prefix(prefix).is_none())
        {
            let advice = "give the keys one, as in \"{config}/\", or take single events";
            return Err(Error::Invalid(format!("only the watch of a hash tag has whole transactions; {advice}")));
        }
        self.check_has_snapshots("a watch of whole transactions")
    }

    fn begin_watch(&self, target: WatchTarget, from: WatchFrom, purpose: Purpose) -> Result<Watch, Error> {
        self.check_outside_function()?;
        target.check()?;
        let view = self.view();
        if !view.has_map() {
            return Err(Error::NotDone { code: ErrorCode::NotBootstrapped, message: NO_MAP.to_owned() });
        }
        let partitions: Vec<PartitionId> = target.partitions(view.partition_count).collect();
        let with_lifetimes = from == WatchFrom::CurrentWithLifetimes;
        let is_resumed = matches!(from, WatchFrom::After(_));
        let cursor = first_cursor(from, &target, purpose, &view)?;
        let with_current = cursor.lacks_values;
        let hiding_prefix = match &target {
            WatchTarget::Prefix(prefix) if self.hides_namespaces => Some(prefix.clone()),
            _ => None,
        };

        let has_whole_transactions = self.check_whole_transactions(&target);

        let (sender, batches) = queue::new();
        let absences = watch::Sender::new(Absences::default());
        let client = self.while_progressing();
        let wanted = Wanted { client, target, purpose, with_current, with_lifetimes, batches: sender };
        let task = WatchTask::new(wanted, &cursor, absences.clone());

        let mut pending = Pending::new(cursor, &partitions, hiding_prefix);
        if is_resumed && with_current {
            // The earlier watch ended while it loaded. The program may have kept values that are deleted by now.
            pending.add_restarts(&partitions);
        }
        let confirmation = Confirmation { client: self.clone(), partitions, absences };
        Ok(Watch::start(task, batches, pending, confirmation, has_whole_transactions))
    }
}

/// The cursor with which a watch begins. It [lacks values](Cursor::lacks_values) if the watch has to load them.
fn first_cursor(from: WatchFrom, target: &WatchTarget, purpose: Purpose, view: &View) -> Result<Cursor, Error> {
    match from {
        // A backup's cursor may lack partitions. They begin at their current positions.
        WatchFrom::After(cursor) if purpose == Purpose::Backup => Ok(cursor),
        WatchFrom::After(cursor) => cursor.fitted(view.cluster, view.partition_count, target),
        WatchFrom::Now => Ok(Cursor::new(view.cluster, target)),
        WatchFrom::Current | WatchFrom::CurrentWithLifetimes => {
            let mut cursor = Cursor::new(view.cluster, target);
            cursor.lacks_values = true;
            Ok(cursor)
        }
    }
}
