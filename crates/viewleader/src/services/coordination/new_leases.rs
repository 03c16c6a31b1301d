//! P111 (a lease with its lock): requests for a lease, which may take a free lock in the same step.
//!
//! A request can be delayed on a connection that its client has left. The client repeats it on another one, holds the lock, and revokes the
//! lease. If the first copy arrives after that, it creates a lease that no client knows. That lease must not take the lock.
//!
//! The memory of this member is enough to prevent it. A stream ends with its leadership, so the first copy can only take effect under
//! the leader that has also seen the repeated one.

use super::client_request::NewLease;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use types::RequestId;

/// How many repeated requests are remembered. If an even older one arrives again, it holds its lock for one TTL.
const REPEATED_MAX: usize = 1 << 16;

/// The requests that clients have repeated here. Clones share them.
#[derive(Clone, Default)]
pub(super) struct RepeatedGrants(Arc<Mutex<(BTreeSet<RequestId>, VecDeque<RequestId>)>>);

impl RepeatedGrants {
    /// Whether this copy of the request, or one that arrived before it, was marked as repeated.
    pub(super) fn note(&self, lease: &NewLease) -> bool {
        let (repeated, in_order) = &mut *self.0.lock();
        if lease.is_repeated && repeated.insert(lease.request) {
            in_order.push_back(lease.request);
            if in_order.len() > REPEATED_MAX
                && let Some(oldest) = in_order.pop_front()
            {
                repeated.remove(&oldest);
            }
        }
        repeated.contains(&lease.request)
    }
}
