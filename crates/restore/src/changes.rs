//! What a restore of a prefix or a namespace does to the keys.

use bytes::Bytes;
use std::collections::BTreeSet;

const EXAMPLES_MAX: usize = 5;

/// Keys that a restore treats in the same way.
#[derive(Clone, Debug, Default)]
pub struct Group {
    pub count: usize,
    /// The first few keys, in sorted order.
    pub examples: BTreeSet<Bytes>,
}

impl Group {
    pub(crate) fn add(&mut self, key: &Bytes) {
        self.count += 1;
        self.examples.insert(key.clone());
        if self.examples.len() > EXAMPLES_MAX {
            self.examples.pop_last();
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Changes {
    pub created: Group,
    pub replaced: Group,
    /// Keys that still have their old value, and only get the TTL that they had left.
    pub retimed: Group,
    pub deleted: Group,
    /// Keys that were created after the point, and stay.
    pub kept: Group,
    /// Keys that depended on leases, and are left out.
    pub of_leases: Group,
    pub unchanged: usize,
}

impl Changes {
    /// The number of keys that are written.
    pub fn restored(&self) -> usize {
        self.created.count + self.replaced.count + self.retimed.count
    }

    /// The number of keys that the point has.
    pub fn keys_at_point(&self) -> usize {
        self.restored() + self.unchanged + self.of_leases.count
    }

    pub fn is_empty(&self) -> bool {
        self.restored() + self.deleted.count == 0
    }
}
