//! Where a watch begins, and what it reports.

use super::cursor::{Cursor, LogPosition};
use bytes::Bytes;
use types::{Lifetime, PartitionId, Seq};

/// Where a watch begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchFrom {
    /// With changes that are acknowledged after [`WatchEvent::Watching`].
    Now,
    /// After a position that [`Watch::cursor`](crate::Watch::cursor) or a [list](crate::Listing) returned. If that watch
    /// [still loaded its values](Cursor::lacks_values), this one reports [`WatchEvent::Restarted`] for each partition, and loads them again.
    After(Cursor),
    /// With the values of one instant ([`WatchEvent::Present`]), followed by every change since.
    Current,
    /// As [`WatchFrom::Current`]. The current values also tell when they expire, which costs the nodes a little more.
    CurrentWithLifetimes,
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
        /// The next event belongs to the same transaction. Without a hash tag in the prefix, the parts of a transaction in different
        /// partitions count as transactions of their own.
        more: bool,
    },
    /// Changes of this partition were lost, because the watch has fallen far behind, or the cluster was put back to an earlier
    /// state. Or the snapshot was lost from which the watch loaded. Only for a watch that loads current values.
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
    /// It is being set up, or still reports current values.
    Loading,
    /// All current values were reported, and changes are reported as they happen.
    Current,
    /// Nothing was heard of a partition for a second or more, so its keys may have changed. No change is lost: they are
    /// reported when the partition is back.
    #[non_exhaustive]
    Away {
        /// The partition that has been unavailable for the longest time.
        partition: PartitionId,
    },
    /// It has resumed and not caught up yet, or changes that are a few seconds old have not been taken.
    Behind,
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
    pub(super) complete_through: Option<LogPosition>,
}
