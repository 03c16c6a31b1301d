//! Keyspaces, and how large their records may be.

use std::fmt;
use types::{Generation, PartitionId};

/// Longest record name.
pub const NAME_BYTES_MAX: usize = types::limits::RECORD_NAME_BYTES_MAX;
/// Longest value. A hidden record's value may be longer than a user's.
pub const VALUE_BYTES_MAX: usize = types::limits::MESSAGE_BYTES_MAX;

/// The data of one generation of one partition on this node (P4, removed replicas).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Keyspace {
    pub partition: PartitionId,
    /// A node that loses a replica and gets it back begins a new generation.
    pub generation: Generation,
}

impl fmt::Display for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.partition, self.generation)
    }
}

impl fmt::Debug for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
