//! What can be watched.

use crate::error::Error;
use bytes::Bytes;
use types::limits::KEY_BYTES_MAX;
use types::{PartitionCount, PartitionId};
use wire::requests::check_key;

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
    /// The key or the prefix.
    pub fn names(&self) -> &Bytes {
        let (WatchTarget::Key(names) | WatchTarget::Prefix(names)) = self;
        names
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        match self {
            WatchTarget::Key(key) => check_key(key).map_err(|error| Error::Invalid(error.to_string())),
            WatchTarget::Prefix(prefix) if prefix.len() > KEY_BYTES_MAX => {
                Err(Error::Invalid(format!("the prefix is longer than any key: at most {KEY_BYTES_MAX} bytes")))
            }
            WatchTarget::Prefix(_) => Ok(()),
        }
    }

    /// The partitions that can have its keys, in ascending order. A complete [`Cursor`](crate::Cursor) has a position for each.
    pub fn partitions(&self, count: PartitionCount) -> impl Iterator<Item = PartitionId> + use<> {
        let (of_key, of_prefix) = match self {
            WatchTarget::Key(key) => (Some(count.partition_of(key)), None),
            WatchTarget::Prefix(prefix) => (None, Some(count.partitions_of_prefix(prefix))),
        };
        of_key.into_iter().chain(of_prefix.into_iter().flatten())
    }
}
