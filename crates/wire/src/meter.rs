//! Counts the bytes that arrive on a connection. On a thin line, that tells a slow message from a silent peer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// More than pings need, even encrypted.
pub const DATA_BYTES_MIN: u64 = 512;
/// A message that takes longer to arrive is slow.
const SLOW_AFTER: Duration = Duration::from_millis(50);
/// Silence is counted in checks, not by the clock. Otherwise a process that was paused would blame all its peers.
const SILENT_CHECKS: u32 = 6;

/// Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct Meter(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    bytes: AtomicU64,
    data: Notify,
    /// 0: unknown.
    packet_bytes: AtomicUsize,
}

impl Meter {
    /// Notes that this much was read.
    pub fn count(&self, bytes: usize) {
        self.0.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if bytes as u64 >= DATA_BYTES_MIN {
            self.0.data.notify_waiters();
        }
    }

    pub fn bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// How much the largest packet of the connection holds. `None` unless it is a socket that this process has opened.
    pub fn packet_bytes(&self) -> Option<usize> {
        Some(self.0.packet_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    pub(crate) fn set_packet_bytes(&self, bytes: usize) {
        self.0.packet_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Resolves once nothing at all has arrived for this long.
    pub async fn silent_for(&self, limit: Duration) {
        let mut silent_checks = 0;
        while silent_checks < SILENT_CHECKS {
            let before = self.bytes();
            sleep(limit / SILENT_CHECKS).await;
            silent_checks = if self.bytes() == before { silent_checks + 1 } else { 0 };
        }
    }

    /// Resolves a moment after data has arrived. If it wins a race against the next message, that message is arriving slowly.
    pub async fn slow_message(&self) {
        self.0.data.notified().await;
        sleep(SLOW_AFTER).await;
    }

    /// Waits for an answer. `None` after a period of `limit` in which no data has arrived.
    pub async fn while_arriving<T>(&self, limit: Duration, answer: impl Future<Output = T>) -> Option<T> {
        let mut answer = std::pin::pin!(answer);
        loop {
            let before = self.bytes();
            match tokio::time::timeout(limit, &mut answer).await {
                Ok(answer) => return Some(answer),
                // Several connections may share the meter, and their pings add up.
                Err(_) if self.bytes() - before >= 16 * DATA_BYTES_MIN => {}
                Err(_) => return None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    async fn trickle(meter: Meter, bytes: usize) {
        for _ in 0..100 {
            sleep(Duration::from_millis(100)).await;
            meter.count(bytes);
        }
    }

    /// Guards against a limit that ends a long message, and against pings that pass for one.
    #[tokio::test(start_paused = true)]
    async fn only_data_prolongs_the_wait_for_an_answer() {
        for (bytes, seconds) in [(1400, 11), (40, 1)] {
            let (meter, began) = (Meter::default(), Instant::now());
            tokio::spawn(trickle(meter.clone(), bytes));
            assert_eq!(meter.while_arriving(Duration::from_secs(1), std::future::pending::<()>()).await, None);
            assert!(began.elapsed().as_secs().abs_diff(seconds) <= 1, "{bytes}: {:?}", began.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_byte_breaks_a_silence() {
        let (meter, began) = (Meter::default(), Instant::now());
        tokio::spawn(trickle(meter.clone(), 1));
        meter.silent_for(Duration::from_secs(3)).await;
        assert_eq!(began.elapsed().as_secs(), 13);
    }
}
