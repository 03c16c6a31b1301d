//! The keys that a request's `key` and `range_end` stand for.

use bytes::Bytes;
use std::ops::{Bound, RangeBounds};

#[derive(Clone, Debug)]
pub(super) struct KeyRange {
    start: Bytes,
    end: Bound<Bytes>,
}

impl KeyRange {
    /// Without an end, only the key itself. The end `\0` stands for all keys from this one on.
    pub(super) fn new(key: &Bytes, range_end: &Bytes) -> KeyRange {
        let end = match &range_end[..] {
            [] => Bound::Included(key.clone()),
            [0] => Bound::Unbounded,
            _ => Bound::Excluded(range_end.max(key).clone()),
        };
        KeyRange { start: key.clone(), end }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.contains(&self.start)
    }
}

impl RangeBounds<Bytes> for KeyRange {
    fn start_bound(&self) -> Bound<&Bytes> {
        Bound::Included(&self.start)
    }

    fn end_bound(&self) -> Bound<&Bytes> {
        self.end.as_ref()
    }
}
