//! Notices when a call to the engine hangs, so that the node stops claiming to be healthy and others take over.
//!
//! Sled can deadlock while it holds the lock that all readers need. The engine gives up after two minutes, which ends the
//! node. That is far too long for the clients of its partitions.
//!
//! A slow call is not a hanging one. The time that a call may take grows with its size, and it is counted in checks
//! made by a task of this process. So the time in which the process is paused or gets no CPU time does not count.

use daemon::health::{Health, Source};
use engine::Engine;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use types::health::Severity;

const CHECK_EVERY: Duration = Duration::from_millis(200);
/// The time allowed for a call that writes little. Such a call takes milliseconds, or a second or two on a busy disk.
const SMALL_CALL_MAX: Duration = Duration::from_secs(4);
/// Even a very slow disk writes this much in a second.
const BYTES_PER_SECOND_MIN: usize = 1 << 20;
/// A checkpoint waits until the disk has everything written since the last one. Readers don't wait for it.
const CHECKPOINT_MAX: Duration = Duration::from_secs(60);
/// At the end of a compaction, writes wait until the copy is open. Readers don't.
const REPLACEMENT_MAX: Duration = Duration::from_secs(120);

/// The call that is under way, if there is one. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoreProgress {
    call: Arc<Mutex<Option<Call>>>,
    health: Health,
}

#[derive(Debug)]
struct Call {
    may_take: Duration,
    seen_for: Duration,
}

impl StoreProgress {
    pub(crate) fn new(health: Health) -> StoreProgress {
        StoreProgress { call: Arc::default(), health }
    }

    /// Makes a call that writes about this many bytes.
    pub(super) fn write<T>(&self, bytes: usize, call: impl FnOnce() -> T) -> T {
        self.watch_call(SMALL_CALL_MAX + Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64), call)
    }

    pub(super) fn checkpoint<T>(&self, call: impl FnOnce() -> T) -> T {
        self.watch_call(CHECKPOINT_MAX, call)
    }

    fn watch_call<T>(&self, may_take: Duration, call: impl FnOnce() -> T) -> T {
        self.set_call(Some(Call { may_take, seen_for: Duration::ZERO }));
        let result = call();
        self.set_call(None);
        result
    }

    fn set_call(&self, call: Option<Call>) {
        let ended = std::mem::replace(&mut *self.call.lock(), call);
        if ended.is_some_and(|ended| ended.seen_for > ended.may_take) {
            self.health.set(Source::StateStore, None);
        }
    }

    /// Checks the current call periodically, until the node ends.
    pub(crate) async fn watch(self, engine: Weak<dyn Engine>) {
        let mut checks = tokio::time::interval(CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            checks.tick().await;
            self.check(engine.upgrade().is_some_and(|engine| engine.is_being_replaced()));
        }
    }

    fn check(&self, is_being_replaced: bool) {
        let mut call = self.call.lock();
        let Some(call) = call.as_mut() else { return };
        if is_being_replaced {
            call.may_take = call.may_take.max(REPLACEMENT_MAX);
        }
        call.seen_for += CHECK_EVERY;
        if call.seen_for > call.may_take {
            self.health.set(Source::StateStore, Some(Severity::Disabling.because("its state store hangs")));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How long the store may work on this many bytes before it counts as hanging.
    fn patience(bytes: usize) -> Duration {
        let progress = StoreProgress::default();
        progress.write(bytes, || {
            let mut checks = 0;
            while !progress.health.has(Source::StateStore) {
                progress.check(false);
                checks += 1;
            }
            CHECK_EVERY * checks
        })
    }

    /// Guards against a failover because a large batch meets a busy disk, and against a hanging store that goes unnoticed.
    #[test]
    fn a_large_write_may_take_longer_than_a_small_one() {
        assert!(patience(0) < Duration::from_secs(5));
        assert!(patience(32 << 20) > Duration::from_secs(30));
    }

    /// Guards against a node that stays out of the cluster after its store has recovered.
    #[test]
    fn a_store_that_answers_again_is_not_stalled() {
        let progress = StoreProgress::default();
        progress.write(0, || (0..100).for_each(|_| progress.check(false)));
        assert!(!progress.health.has(Source::StateStore));
        (0..100).for_each(|_| progress.check(false));
        assert!(!progress.health.has(Source::StateStore), "an idle store does not stall");
    }
}
