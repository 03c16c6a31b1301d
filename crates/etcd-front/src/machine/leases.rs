//! The leases of a namespace.
//!
//! Deadlines are not in the log. Each front counts a TTL from the moment at which it first knew of the grant or renewal, so no clock
//! has to agree with another.

use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};

/// The longest TTL that etcd grants.
pub(crate) const TTL_MAX_S: i64 = 9_000_000_000;
/// The memory that a lease takes.
const LEASE_BYTES: u64 = 200;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Lease {
    pub(super) ttl_s: i64,
    pub(super) deadline_ms: i64,
}

impl Lease {
    pub(super) fn age_ms(self, now_ms: i64) -> i64 {
        let ttl_ms = self.ttl_s * 1000;
        ttl_ms - (self.deadline_ms - now_ms).clamp(0, ttl_ms)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    by_id: Map<i64, Lease>,
    by_deadline: Set<(i64, i64)>,
}

impl Leases {
    pub(super) fn get(&self, id: i64) -> Option<Lease> {
        self.by_id.get(&id).copied()
    }

    /// The IDs with their leases, beginning with the one that ends first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (i64, Lease)> {
        self.by_deadline.iter().map(|(_, id)| (*id, self.by_id[id]))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.by_id.size() as u64 * LEASE_BYTES
    }

    /// Grants or renews a lease.
    pub(super) fn start(&mut self, id: i64, ttl_s: i64, now_ms: i64) {
        self.remove(id);
        let deadline_ms = now_ms.saturating_add(ttl_s.saturating_mul(1000));
        self.by_id.insert_mut(id, Lease { ttl_s, deadline_ms });
        self.by_deadline.insert_mut((deadline_ms, id));
    }

    pub(super) fn remove(&mut self, id: i64) {
        if let Some(lease) = self.get(id) {
            self.by_id.remove_mut(&id);
            self.by_deadline.remove_mut(&(lease.deadline_ms, id));
        }
    }
}
