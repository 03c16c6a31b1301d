//! What can be watched.

use bytes::Bytes;
use types::{PartitionCount, PartitionId};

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
    /// The partitions that can have its keys, in ascending order. A complete [`Cursor`](crate::Cursor) has a position for each.
    pub fn partitions(&self, count: PartitionCount) -> impl Iterator<Item = PartitionId> + use<> {
        let (of_key, of_prefix) = match self {
            WatchTarget::Key(key) => (Some(count.partition_of(key)), None),
            WatchTarget::Prefix(prefix) => (None, Some(count.partitions_of_prefix(prefix))),
        };
        of_key.into_iter().chain(of_prefix.into_iter().flatten())
    }
}
