//! The time by which leases end. While the store is unavailable, clients can't renew them, so that time hardly counts.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Of a wait for the store, only this much counts.
const COUNTED_WAIT: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct LeaseClock {
    began: Instant,
    skipped_ms: AtomicI64,
}

impl LeaseClock {
    pub(super) fn new() -> LeaseClock {
        LeaseClock { began: Instant::now(), skipped_ms: AtomicI64::new(0) }
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.began.elapsed().as_millis() as i64 - self.skipped_ms.load(Ordering::Relaxed)
    }

    /// Waits for the store. Only the writer may call this, or an outage would be skipped twice.
    pub(super) async fn skip<T>(&self, call: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let outcome = call.await;
        self.skipped_ms.fetch_add(began.elapsed().saturating_sub(COUNTED_WAIT).as_millis() as i64, Ordering::Relaxed);
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a lease that ends while its grant is being committed, and against one that a slow store keeps forever.
    #[tokio::test(start_paused = true)]
    async fn a_long_wait_for_the_store_counts_as_a_short_one() {
        let clock = LeaseClock::new();
        clock.skip(tokio::time::sleep(Duration::from_millis(100))).await;
        assert_eq!(clock.now_ms(), 100);
        clock.skip(tokio::time::sleep(Duration::from_secs(9))).await;
        assert_eq!(clock.now_ms(), 350);
    }
}
