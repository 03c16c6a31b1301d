//! What the node's replicas keep in memory, summed over all shards.
//!
//! [`MemoryBudget`] decides what they may keep. Shards report what they use after each burst, and the log trimmer works when
//! the log has grown too much.

use crate::messaging::apply_scope::ApplyScope;
use crate::store::write_pace::WritePace;
use dispatcher::memory::WATCHES;
use parking_lot::Mutex;
use replcore::{MemoryBudget, MemoryUse};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// How often to trim the log again while it takes memory that writes need.
const TRIM_AGAIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct MemoryAccount {
    bytes: usize,
    index: AtomicUsize,
    lease_timers: AtomicUsize,
    requests: AtomicUsize,
    log: AtomicUsize,
    history: AtomicUsize,
    snapshots: AtomicUsize,
    names: AtomicUsize,
    /// The log trimmer is notified once when the log takes this many bytes.
    trims_at: AtomicUsize,
    log_is_long: Notify,
    pace: Mutex<WritePace>,
}

impl MemoryAccount {
    pub(crate) fn new(budget: MemoryBudget) -> MemoryAccount {
        MemoryAccount {
            bytes: budget.bytes,
            index: AtomicUsize::new(budget.pinned),
            lease_timers: AtomicUsize::new(0),
            requests: AtomicUsize::new(0),
            log: AtomicUsize::new(0),
            history: AtomicUsize::new(0),
            snapshots: AtomicUsize::new(0),
            names: AtomicUsize::new(0),
            trims_at: AtomicUsize::new(budget.trims_at(0)),
            log_is_long: Notify::new(),
            pace: Mutex::default(),
        }
    }

    pub(crate) fn budget(&self) -> MemoryBudget {
        MemoryBudget { bytes: self.bytes, pinned: self.index().saturating_add(WATCHES.used() + self.lease_timers()) }
    }

    pub(crate) fn index(&self) -> usize {
        self.index.load(Ordering::Relaxed)
    }

    pub(crate) fn lease_timers(&self) -> usize {
        self.lease_timers.load(Ordering::Relaxed)
    }

    /// Notes that a shard's timers of leases take `after` bytes now instead of `before`.
    pub(crate) fn change_lease_timers(&self, before: usize, after: usize) {
        self.lease_timers.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Sets the memory that the engine's index takes.
    pub(crate) fn set_index(&self, bytes: u64) {
        self.index.store(usize::try_from(bytes).unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    pub(crate) fn used(&self) -> MemoryUse {
        MemoryUse {
            requests: self.requests.load(Ordering::Relaxed),
            log: self.log.load(Ordering::Relaxed),
            history: self.history.load(Ordering::Relaxed),
            snapshots: self.snapshots.load(Ordering::Relaxed),
            names: self.names.load(Ordering::Relaxed),
        }
    }

    /// Notes that the memory use of a shard's replicas has changed from `before` to `after`.
    pub(crate) fn change(&self, before: MemoryUse, after: MemoryUse) {
        // These wrap, so one addition is enough in both directions.
        self.requests.fetch_add(after.requests.wrapping_sub(before.requests), Ordering::Relaxed);
        self.history.fetch_add(after.history.wrapping_sub(before.history), Ordering::Relaxed);
        self.snapshots.fetch_add(after.snapshots.wrapping_sub(before.snapshots), Ordering::Relaxed);
        self.names.fetch_add(after.names.wrapping_sub(before.names), Ordering::Relaxed);
        self.log.fetch_add(after.log.wrapping_sub(before.log), Ordering::Relaxed);
        let trims_at = self.trims_at.load(Ordering::Relaxed);
        let is_long = self.log.load(Ordering::Relaxed) >= trims_at;
        if is_long && self.trims_at.compare_exchange(trims_at, usize::MAX, Ordering::Relaxed, Ordering::Relaxed).is_ok()
        {
            self.log_is_long.notify_one();
        }
    }

    /// Waits until the log takes so much memory that it should be trimmed. Safe to cancel.
    pub(crate) async fn log_is_long(&self) {
        if self.budget().needs_trim(self.used()) {
            // The last trim had to keep some entries, because the engine lacked them or no majority had them.
            let _either = tokio::time::timeout(TRIM_AGAIN, self.log_is_long.notified()).await;
        } else {
            self.log_is_long.notified().await;
        }
    }

    fn free(&self) -> usize {
        self.budget().replicas().saturating_sub(self.used().needed())
    }

    /// Whether new writes should wait for a moment, so that the memory lasts until the present trim ends.
    pub(crate) fn fills_too_fast(&self) -> bool {
        self.pace.lock().is_too_fast(Instant::now(), self.free())
    }

    /// Whether work that no client waits for should pause: expiry, the end of leases, and compaction. The engine is then working
    /// through the log, and clients' writes need the memory that this frees.
    pub(crate) fn is_busy(&self) -> bool {
        self.pace.lock().is_trimming() || self.budget().needs_trim(self.used())
    }

    /// Whether the replicas take more than their share.
    pub(crate) fn is_overdrawn(&self) -> bool {
        self.free() == 0
    }

    pub(crate) fn trim_begins(&self, scope: ApplyScope) {
        self.pace.lock().trim_begins(Instant::now(), scope.share_of(self.used().log), self.free());
    }

    /// Notes the end of a trim, and sets the size at which the next one begins.
    pub(crate) fn log_trimmed(&self, scope: ApplyScope) {
        self.pace.lock().trim_ends(Instant::now());
        let trims_at = match scope {
            ApplyScope::All => self.budget().trims_at(self.used().log),
            ApplyScope::Group(_) => self.budget().trims_group_at(self.used().log),
        };
        self.trims_at.store(trims_at, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    /// Guards against a log that fills the memory because it is never trimmed, and against one that is trimmed all the time.
    #[tokio::test(start_paused = true)]
    async fn the_trimmer_is_told_once_and_again_only_while_writes_need_room() {
        let account = MemoryAccount::new(MemoryBudget::new(200 << 20));
        let log = |mib: usize| MemoryUse { log: mib << 20, ..MemoryUse::default() };
        account.change(log(0), log(19));
        assert!(account.log_is_long().now_or_never().is_none());
        account.change(log(19), log(21));
        assert!(account.log_is_long().now_or_never().is_some());
        account.change(log(21), log(22));
        assert!(account.log_is_long().now_or_never().is_none(), "it is at work already");
        account.change(log(22), log(5));
        account.log_trimmed(ApplyScope::All);
        account.change(log(5), log(24));
        assert!(account.log_is_long().now_or_never().is_none());
        account.change(log(24), log(95));
        account.log_is_long().await;
        account.log_trimmed(ApplyScope::All);
        assert!(account.log_is_long().now_or_never().is_none(), "not at once");
        account.log_is_long().await;
        assert_eq!(account.used(), log(95));
    }
}
