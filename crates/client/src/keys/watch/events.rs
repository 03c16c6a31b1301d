//! What can be watched, from where, and what a watch reports.

use bytes::Bytes;
use std::collections::BTreeMap;
use types::{Lifetime, PartitionCount, PartitionId, Seq};

/// Which keys to watch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchTarget {
    /// One key.
    Key(Bytes),
    /// All keys with this prefix. The empty prefix stands for all keys. If it contains a hash tag, the changes of all its keys
    /// come in the order in which they were made. Otherwise, that holds for each key.
    Prefix(Bytes),
}

impl WatchTarget {
    /// The partitions that can have its keys, in ascending order. A complete [`Cursor`] has a position for each.
    pub fn partitions(&self, count: PartitionCount) -> impl Iterator<Item = PartitionId> + use<> {
        let (of_key, of_prefix) = match self {
            WatchTarget::Key(key) => (Some(count.partition_of(key)), None),
            WatchTarget::Prefix(prefix) => (None, Some(count.partitions_of_prefix(prefix))),
        };
        of_key.into_iter().chain(of_prefix.into_iter().flatten())
    }
}

/// Where a watch begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchFrom {
    /// With changes that are acknowledged after [`WatchEvent::Watching`].
    Now,
    /// After a position that [`Watch::cursor`](crate::Watch::cursor) or a [list](crate::Listing) returned. Partitions that the cursor does not
    /// contain are watched from now on.
    After(Cursor),
    /// With the current values ([`WatchEvent::Present`]), followed by every change.
    Current,
    /// As [`WatchFrom::Current`]. The current values also tell when they expire, which costs the nodes a little more.
    CurrentWithLifetimes,
}

/// How far a watch has come.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cursor {
    /// By partition: all changes up to this one were reported.
    pub positions: BTreeMap<PartitionId, Seq>,
}

/// What a watch reports.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchEvent {
    /// The watch is set up: every change that is acknowledged from now on will be reported. Comes once.
    Watching,
    /// A key that existed when the watch began ([`WatchFrom::Current`]).
    Present {
        /// The whole key, including the prefix.
        key: Bytes,
        /// The value it had.
        value: Bytes,
        /// As in [`Found::version`](crate::Found::version).
        version: Seq,
        /// When the value expires, if it does ([`WatchFrom::CurrentWithLifetimes`] only).
        lifetime: Option<Lifetime>,
    },
    /// A key was written or deleted.
    Changed {
        /// The whole key, including the prefix.
        key: Bytes,
        /// The new value; `None` if the key was deleted or has expired.
        value: Option<Bytes>,
        /// The key's new version. Deletions have one, too.
        version: Seq,
        /// When the value expires, if it does.
        lifetime: Option<Lifetime>,
        /// The key was deleted because its TTL or lease has ended.
        expired: bool,
    },
    /// The watch has fallen so far behind that changes of this partition were lost ([`WatchFrom::Current`] only).
    /// Forget everything that was reported about its keys; their current values follow.
    Restarted {
        /// The partition whose changes were lost.
        partition: PartitionId,
    },
}

/// Whether a watch shows the present.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum WatchStatus {
    /// It is being set up, or still reports current values. Its [cursor](crate::Watch::cursor) is not complete.
    Loading,
    /// All current values were reported, and changes are reported as they happen.
    Current,
    /// Nothing was heard of a partition for a second or more, so its keys may have changed. No change is lost: they are
    /// reported when the partition is back.
    #[non_exhaustive]
    Away {
        /// The partition that has been away for the longest time.
        partition: PartitionId,
    },
    /// It has reported an error.
    Ended,
}

/// What [`Watch::next_update`](crate::Watch::next_update) reports.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum WatchUpdate {
    /// As from [`Watch::next`](crate::Watch::next).
    Event(WatchEvent),
    /// The status has changed. It is [`WatchStatus::Loading`] before the first of these.
    Status(WatchStatus),
}

/// Events of one partition, on their way to the caller.
#[derive(Debug)]
pub(super) struct EventBatch {
    pub(super) partition: PartitionId,
    pub(super) events: Vec<WatchEvent>,
    /// With this batch, everything up to this change was reported. `None` while initial values are still being read.
    pub(super) complete_through: Option<Seq>,
}
