//! Which keys a watch wants.

use bytes::Bytes;
use types::{KeyRange, PartitionCount};
use wire::requests::check_key;
use wire::{Malformed, v1};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Filter {
    Key(Bytes),
    Prefix { prefix: Bytes, suffix: Bytes, with_records: bool },
}

impl Filter {
    /// The bytes are copied, because a slice would keep the whole message in memory for as long as the client watches.
    pub(super) fn of(request: &v1::WatchRequest) -> Result<Filter, Malformed> {
        let with_records = request.with_records;
        match &request.filter {
            Some(v1::watch_request::Filter::Key(key)) => {
                check_key(key)?;
                Ok(Filter::Key(Bytes::copy_from_slice(key)))
            }
            Some(v1::watch_request::Filter::Prefix(prefix)) => {
                let suffix = &request.suffix;
                if !suffix.is_empty() {
                    check_key(suffix)?;
                }
                Ok(Filter::Prefix {
                    prefix: Bytes::copy_from_slice(prefix),
                    suffix: Bytes::copy_from_slice(suffix),
                    with_records,
                })
            }
            None => Ok(Filter::Prefix { prefix: Bytes::new(), suffix: Bytes::new(), with_records }),
        }
    }

    /// The key or the prefix.
    pub(super) fn names(&self) -> &Bytes {
        let (Filter::Key(names) | Filter::Prefix { prefix: names, .. }) = self;
        names
    }

    /// Has all the keys that it wants.
    pub(super) fn range(&self) -> KeyRange {
        match self {
            Filter::Key(key) => KeyRange::of_key(key.clone()),
            Filter::Prefix { prefix, .. } => KeyRange::of_prefix(prefix.clone()),
        }
    }

    /// The memory that it takes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Filter::Key(key) => key.len(),
            Filter::Prefix { prefix, suffix, .. } => prefix.len() + suffix.len(),
        }
    }

    pub(super) fn wants(&self, key: &[u8]) -> bool {
        match self {
            Filter::Key(watched) => key == watched,
            _ if types::namespaces::is_secret(key) => false,
            Filter::Prefix { with_records: false, .. } if types::idempotency::is_record(key) => false,
            Filter::Prefix { prefix, suffix, .. } => key.starts_with(prefix) && key.ends_with(suffix),
        }
    }

    /// How many partitions can have its keys.
    pub(super) fn partitions(&self, count: PartitionCount) -> usize {
        let is_one = matches!(self, Filter::Key(_)) || count.tag_of_prefix(self.names()).is_some();
        if is_one { 1 } else { count.get() as usize }
    }
}
