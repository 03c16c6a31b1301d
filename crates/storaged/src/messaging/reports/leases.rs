//! The leases that keys on this node are bound to. The viewleader says when one of them has ended.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use types::LeaseId;

const PER_HEARTBEAT_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Leases {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The shards that serve keys of each lease.
    shards: BTreeMap<LeaseId, BTreeSet<usize>>,
    unsent: BTreeSet<LeaseId>,
}

impl Leases {
    /// A shard begins or ceases to serve keys that are bound to this lease.
    pub(crate) fn rely(&self, shard: usize, lease: LeaseId, begins: bool) {
        let state = &mut *self.state.lock();
        let shards = state.shards.entry(lease).or_default();
        if begins {
            shards.insert(shard);
            // Send the lease even if another shard has keys of it. The lease may have ended, and only that other shard would know.
            state.unsent.insert(lease);
            return;
        }
        shards.remove(&shard);
        if shards.is_empty() {
            state.shards.remove(&lease);
            state.unsent.remove(&lease);
        }
    }

    /// Leases that this session has not sent, as many as fit into a heartbeat.
    pub(crate) fn take(&self) -> Vec<u64> {
        let mut state = self.state.lock();
        std::iter::from_fn(|| state.unsent.pop_first()).take(PER_HEARTBEAT_MAX).map(|lease| lease.0).collect()
    }

    pub(super) fn send_again(&self) {
        let mut state = self.state.lock();
        state.unsent = state.shards.keys().copied().collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against keys that outlive their lease because a new viewleader, or a second shard, never learned of the lease.
    #[test]
    fn leases_are_reported_to_each_session_and_for_each_shard() {
        let (leases, lease) = (Leases::default(), LeaseId(7));
        leases.rely(0, lease, true);
        assert_eq!(leases.take(), [7]);
        assert!(leases.take().is_empty());
        leases.rely(1, lease, true);
        assert_eq!(leases.take(), [7]);
        leases.rely(0, lease, false);
        leases.send_again();
        assert_eq!(leases.take(), [7]);
        leases.rely(1, lease, false);
        leases.send_again();
        assert!(leases.take().is_empty());
    }
}
