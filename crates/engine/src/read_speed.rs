//! Notices when an engine's reads come from the disk instead of from memory.
//!
//! On a busy machine, reads from memory are late too. Other threads would only make that worse. So late reads count only while
//! the operating system says that the process reads from a disk.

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
/// The operating system is asked after so many late reads. They can't make reads count as slow yet.
const LATE_READS_PER_CHECK: u64 = 16;
/// With less, most of them have waited for something else.
const DISK_BYTES_MIN: u64 = LATE_READS_PER_CHECK / 4 * 4096;

#[derive(Debug, Default)]
pub(crate) struct ReadSpeed {
    /// How much longer than quick ones the recent reads have taken together.
    excess_us: AtomicU64,
    late_reads: AtomicU64,
    /// What the process had read from disks at the last check.
    disk_bytes: AtomicU64,
}

/// How much this process has read past the page cache. `None` if the operating system doesn't tell.
pub(crate) fn disk_bytes() -> Option<u64> {
    let counters = std::fs::read_to_string("/proc/self/io").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok())
}

impl ReadSpeed {
    pub(crate) fn count(&self, took: Duration, value_bytes: usize, disk_bytes: impl FnOnce() -> Option<u64>) {
        let took_us = (took.as_micros() as u64).saturating_sub((value_bytes / BYTES_PER_US) as u64);
        self.change(took_us.min(COUNTED_MAX_US), QUICK_US);
        if took_us > QUICK_US
            && self.late_reads.fetch_add(1, Ordering::Relaxed).is_multiple_of(LATE_READS_PER_CHECK)
            && let Some(bytes) = disk_bytes()
            && bytes.abs_diff(self.disk_bytes.swap(bytes, Ordering::Relaxed)) < DISK_BYTES_MIN
        {
            self.excess_us.store(0, Ordering::Relaxed);
        }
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
            (0..reads).for_each(|_| speed.count(Duration::from_micros(took_us), value_bytes, || None));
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

    /// Guards against threads that read ahead because the machine is busy, and against a slow disk that goes unnoticed.
    #[test]
    fn late_reads_count_only_if_the_disk_is_read() {
        let is_ever_slow = |bytes_per_read: u64| {
            let speed = ReadSpeed::default();
            (0..1_000).any(|reads| {
                speed.count(Duration::from_millis(2), 100, || Some(reads * bytes_per_read));
                speed.is_slow()
            })
        };
        assert_eq!([0, 4096].map(is_ever_slow), [false, true]);
    }
}
