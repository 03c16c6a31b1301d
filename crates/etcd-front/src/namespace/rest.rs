//! P40 (tenants): what a front remembers of a namespace that it doesn't have in memory, so that its leases still end.

use super::shared::Snapshot;
use crate::machine::State;
use crate::storage::{Head, Position};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Time for a front that has the namespace in memory to end a lease itself.
const COURTESY: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
pub(crate) struct Rest {
    /// The namespace's ID, and the end of its log.
    at: (u64, Position),
    /// No lease of that log was granted or renewed later.
    since: Instant,
    /// How long leases had left then. Of the others, only that is known.
    left_ms: BTreeMap<i64, i64>,
    wakes_after: Duration,
}

impl Rest {
    /// The front has just heard of this head.
    pub(crate) fn at(head: &Head) -> Rest {
        let wakes_after = Duration::from_secs(head.lease_left_s).saturating_add(COURTESY);
        Rest { at: (head.id, head.end), since: Instant::now(), left_ms: BTreeMap::new(), wakes_after }
    }

    /// The front lets go of this state.
    pub(super) fn of(Snapshot { head, state }: &Snapshot, now_ms: i64) -> Rest {
        let left_ms: BTreeMap<i64, i64> = state.deadlines_ms().map(|(id, ms)| (id, (ms - now_ms).max(0))).collect();
        let wakes_after = left_ms.values().min().map_or(Duration::MAX, |ms| Duration::from_millis(ms.unsigned_abs()));
        Rest { left_ms, wakes_after, ..Rest::at(head) }
    }

    pub(crate) fn is_at(&self, head: &Head) -> bool {
        self.at == (head.id, head.end)
    }

    /// Whether a lease should have ended.
    pub(crate) fn is_over(&self) -> bool {
        self.since.elapsed() >= self.wakes_after
    }

    /// Counts the rest toward the leases of a state that was just loaded.
    pub(super) fn age(&self, state: &mut State, now_ms: i64) {
        let since_ms = now_ms - self.since.elapsed().as_millis() as i64;
        state.set_deadlines(|id, ttl_ms| since_ms + self.left_ms.get(&id).copied().unwrap_or(ttl_ms));
    }
}
