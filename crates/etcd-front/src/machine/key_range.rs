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

    pub(super) fn start(&self) -> &Bytes {
        &self.start
    }

    /// As a `range_end`.
    pub(super) fn end(&self) -> Bytes {
        match &self.end {
            Bound::Included(_) => Bytes::new(),
            Bound::Unbounded => Bytes::from_static(&[0]),
            Bound::Excluded(end) => end.clone(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.contains(&self.start)
    }

    /// Whether it has just one key.
    pub(super) fn is_single(&self) -> bool {
        matches!(self.end, Bound::Included(_))
    }

    /// What all of its keys begin with.
    pub(super) fn stem(&self) -> Bytes {
        let Bound::Excluded(end) = &self.end else {
            return if self.is_single() { self.start.clone() } else { Bytes::new() };
        };
        let common = self.start.iter().zip(end).take_while(|(a, b)| a == b).count();
        // The range of the prefix `a/` ends with `a0`.
        let is_next = self.start.get(common).is_some_and(|byte| end[common..] == [byte.wrapping_add(1)]);
        self.start.slice(..common + usize::from(is_next))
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
