//! A lock for many readers and one busy writer, in which the writer lets waiting readers go first.
//!
//! With the standard library's lock, a writer that comes back immediately gets the lock again before the waiting
//! readers have woken up. This lock counts the waiting readers, so that the writer can wait for them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LockResult, RwLock, RwLockReadGuard, RwLockWriteGuard, TryLockError};
use std::time::{Duration, Instant};

/// The writer waits at most this long, because a reader's thread may not get any CPU time.
const YIELD_MAX: Duration = Duration::from_millis(2);
/// About as long as a thread takes to wake up.
const LOOK_EVERY: Duration = Duration::from_micros(50);

/// A read-write lock that doesn't starve readers.
pub(super) struct FairRwLock<T> {
    lock: RwLock<T>,
    waiting: AtomicUsize,
}

impl<T> FairRwLock<T> {
    pub(super) fn new(value: T) -> FairRwLock<T> {
        FairRwLock { lock: RwLock::new(value), waiting: AtomicUsize::new(0) }
    }

    pub(super) fn read(&self) -> LockResult<RwLockReadGuard<'_, T>> {
        match self.lock.try_read() {
            Ok(guard) => Ok(guard),
            Err(TryLockError::Poisoned(poisoned)) => Err(poisoned),
            Err(TryLockError::WouldBlock) => {
                self.waiting.fetch_add(1, Ordering::Relaxed);
                let guard = self.lock.read();
                self.waiting.fetch_sub(1, Ordering::Relaxed);
                guard
            }
        }
    }

    pub(super) fn write(&self) -> LockResult<RwLockWriteGuard<'_, T>> {
        self.lock.write()
    }

    /// Waits until all readers that are waiting now have had the lock. Must not be called while holding the lock.
    pub(super) fn let_readers_in(&self) {
        let began = Instant::now();
        while self.waiting.load(Ordering::Relaxed) > 0 && began.elapsed() < YIELD_MAX {
            std::thread::sleep(LOOK_EVERY);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use std::sync::atomic::AtomicBool;

    /// Guards against a writer without pauses that blocks readers for as long as it has work.
    #[test]
    fn waiting_readers_go_before_the_next_write() {
        let (lock, ready, read) = (FairRwLock::new(0), Barrier::new(2), AtomicBool::new(false));
        std::thread::scope(|scope| {
            let mut value = lock.write().expect("nobody panics");
            scope.spawn(|| {
                ready.wait();
                let seen = *lock.read().expect("nobody panics");
                read.store(true, Ordering::SeqCst);
                assert_eq!(seen, 1, "the writer's next value came first");
            });
            ready.wait();
            while lock.waiting.load(Ordering::SeqCst) == 0 {
                std::thread::yield_now();
            }
            *value = 1;
            drop(value);
            // A single call waits for a limited time only.
            while lock.waiting.load(Ordering::SeqCst) > 0 {
                lock.let_readers_in();
            }
            *lock.write().expect("nobody panics") = 2;
        });
        assert!(read.load(Ordering::SeqCst));
    }
}
