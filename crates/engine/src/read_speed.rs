//! Notices when an engine's reads come from the disk instead of from memory.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Up to this time, handing a read to another thread would cost more than waiting for it. Sled takes almost half as long
/// for a page that the operating system has cached.
const QUICK_US: u64 = 100;
/// Long values take longer, even from memory.
const BYTES_PER_US: usize = 256;
/// A single read counts no more than this: it may just have waited for a write, or for a core.
const COUNTED_MAX_US: u64 = 500;
/// Reads are slow while the excess is above half of this.
const EXCESS_MAX_US: u64 = 20_000;

#[derive(Debug, Default)]
pub(crate) struct ReadSpeed {
    /// How much longer than quick ones the recent reads have taken together.
    excess_us: AtomicU64,
}

impl ReadSpeed {
    pub(crate) fn count(&self, took: Duration, value_bytes: usize) {
        let took_us = (took.as_micros() as u64).saturating_sub((value_bytes / BYTES_PER_US) as u64);
        self.change(took_us.min(COUNTED_MAX_US), QUICK_US);
    }

    /// A read from the cache counts a little, so that reads don't stay slow when none misses the cache any more.
    pub(crate) fn count_hit(&self) {
        self.change(0, 1);
    }

    fn change(&self, more_us: u64, less_us: u64) {
        let before = self.excess_us.load(Ordering::Relaxed);
        let after = (before + more_us).saturating_sub(less_us).min(EXCESS_MAX_US);
        if after != before {
            // This may overwrite the count of another thread, which does no harm.
            self.excess_us.store(after, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.excess_us.load(Ordering::Relaxed) > EXCESS_MAX_US / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a detour over other threads for data that is in memory.
    #[test]
    fn reads_are_slow_only_while_many_of_them_wait() {
        let speed = ReadSpeed::default();
        let is_slow_after = |reads, took_us, value_bytes| {
            (0..reads).for_each(|_| speed.count(Duration::from_micros(took_us), value_bytes));
            speed.is_slow()
        };
        assert!(!is_slow_after(3, 500_000, 100), "the process was paused");
        assert!(!is_slow_after(1_000, 900, 1 << 20), "copying takes that long");
        for _ in 0..100 {
            assert!(!is_slow_after(20, 40, 100) && !is_slow_after(1, 10_000, 100), "a read waited for a write");
        }
        assert!(is_slow_after(100_000, 200, 100));
        assert!(!is_slow_after(300, 5, 100));
    }
}
