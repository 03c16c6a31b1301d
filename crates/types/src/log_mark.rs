//! P32 (stale copies): how far a storage node has got with its write-ahead log.

use crate::ids::Incarnation;

/// A place in the write-ahead log of one storage node. A later mark is greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LogMark {
    /// The start of the node that got there.
    pub start: Incarnation,
    /// Grows with each record that is synced, also across starts. Only the node itself knows what it means.
    pub position: u64,
}
