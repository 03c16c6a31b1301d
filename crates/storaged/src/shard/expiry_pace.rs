//! Decides when a shard deletes expired keys. No client waits for that: a request that meets such a key deletes it itself.
//!
//! Deletions take memory until the engine has them, and a million keys may end together. So they wait while the engine is busy.
//! But they must not fall behind for good under a steady load. Each lifetime that begins pays for two deletions.

use crate::basics::clock::Moment;

/// How often a shard that waits looks again.
const LOOK_EVERY_MS: u64 = 5;
/// A busy shard still deletes one batch after this time.
const WAIT_MAX_MS: u64 = 250;
const CREDIT_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct ExpiryPace {
    /// Deletions that need not wait.
    credit: usize,
    last_batch: Moment,
    waits_until: Moment,
}

impl ExpiryPace {
    pub(super) fn lifetime_begins(&mut self) {
        self.credit = CREDIT_MAX.min(self.credit + 2);
    }

    /// When the shard should look at timers that are `due`.
    pub(super) fn next_look(&self, due: Moment) -> Moment {
        due.max(self.waits_until)
    }

    /// Whether a batch may begin now.
    pub(super) fn allows(&mut self, now: Moment, is_busy: bool) -> bool {
        let allows = !is_busy || self.credit > 0 || now >= self.last_batch.after_ms(WAIT_MAX_MS);
        self.waits_until = if allows { now } else { now.after_ms(LOOK_EVERY_MS) };
        allows
    }

    pub(super) fn deleted(&mut self, now: Moment, keys: usize) {
        (self.last_batch, self.credit) = (now, self.credit.saturating_sub(keys));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Deletions in a busy second, in batches of 100, while so many lifetimes begin in each millisecond.
    fn deleted(beginning: usize, is_busy: bool) -> usize {
        let mut pace = ExpiryPace::default();
        let batch = |now: &Moment| {
            (0..beginning).for_each(|_| pace.lifetime_begins());
            pace.allows(*now, is_busy).then(|| pace.deleted(*now, 100)).is_some()
        };
        (1..=1_000).map(Moment).filter(batch).count() * 100
    }

    /// Guards against deletions that crowd clients out, and against keys that expire faster than they are deleted.
    #[test]
    fn a_busy_shard_deletes_little_but_keeps_up_with_new_lifetimes() {
        assert_eq!((deleted(0, false), deleted(0, true)), (100_000, 400));
        assert!(deleted(40, true) >= 40_000);
    }
}
