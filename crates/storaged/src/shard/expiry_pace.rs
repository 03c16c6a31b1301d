//! Decides when a shard deletes expired keys. No client waits for that: a request that meets such a key deletes it itself.
//!
//! Deletions take memory until the engine has them, and a million keys may expire together. So deletions wait while the engine is
//! busy. But they must not fall behind for good under a steady load. So each lifetime that begins earns credit for two deletions
//! that need not wait.
//!
//! An exact count of the keys waits until the engine has all deletions. So the engine gets the deletions beyond the credit in
//! small batches. These deletions also wait while a count reads pages: with thousands of partitions, the count would queue behind
//! them thousands of times.

use crate::basics::clock::Moment;

/// How often a shard checks again while its deletions wait.
const RECHECK_EVERY_MS: u64 = 5;
/// A busy shard still deletes one batch after this time.
const WAIT_MAX_MS: u64 = 250;
/// A count of the keys is assumed to be running for this long after it has asked for a page.
const COUNT_PAUSE_MAX_MS: u64 = 200;
const CREDIT_MAX: usize = 4096;
/// After this many deletions beyond the credit, the engine should get them.
const BATCH_KEYS: usize = 2048;

#[derive(Debug, Default)]
pub(super) struct ExpiryPace {
    /// Deletions that need not wait.
    credit: usize,
    /// Deletions beyond the credit since the engine last got changes.
    unpaid: usize,
    last_batch: Moment,
    waits_until: Moment,
    counts_until: Moment,
}

impl ExpiryPace {
    pub(super) fn lifetime_begins(&mut self) {
        self.credit = CREDIT_MAX.min(self.credit + 2);
    }

    pub(super) fn count_reads_page(&mut self, now: Moment) {
        self.counts_until = now.after_ms(COUNT_PAUSE_MAX_MS);
    }

    /// When the shard should next check timers that fire at `due`.
    pub(super) fn next_check(&self, due: Moment) -> Moment {
        due.max(self.waits_until)
    }

    /// Whether a batch may begin now.
    pub(super) fn allows(&mut self, now: Moment, is_busy: bool) -> bool {
        let must_wait = is_busy || self.has_full_batch() || now < self.counts_until;
        let allows = !must_wait || self.credit > 0 || now >= self.last_batch.after_ms(WAIT_MAX_MS);
        self.waits_until = if allows { now } else { now.after_ms(RECHECK_EVERY_MS) };
        allows
    }

    pub(super) fn deleted(&mut self, now: Moment, keys: usize) {
        self.unpaid += keys.saturating_sub(self.credit);
        (self.last_batch, self.credit) = (now, self.credit.saturating_sub(keys));
    }

    /// Whether the engine should get the deletions so far.
    pub(super) fn has_full_batch(&self) -> bool {
        self.unpaid >= BATCH_KEYS
    }

    pub(super) fn handed_over(&mut self) {
        self.unpaid = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The deletions in one second, in batches of 100, if `beginning` lifetimes begin in each millisecond.
    fn deleted(beginning: usize, is_busy: bool) -> usize {
        let mut pace = ExpiryPace::default();
        let batch = |now: &Moment| {
            (0..beginning).for_each(|_| pace.lifetime_begins());
            if pace.has_full_batch() {
                pace.handed_over();
            }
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

    #[test]
    fn deletions_give_way_to_a_count_for_a_while() {
        let mut pace = ExpiryPace::default();
        pace.deleted(Moment(1_000), 256);
        pace.count_reads_page(Moment(1_000));
        assert!(!pace.allows(Moment(1_100), false) && pace.allows(Moment(1_200), false));
        pace.count_reads_page(Moment(1_200));
        assert!(pace.allows(Moment(1_250), false), "counts that never end must not stop them");
    }

    /// Guards against a count that waits for all the keys that have expired together, and against a steady load whose rewrites no
    /// longer merge.
    #[test]
    fn keys_that_end_together_reach_the_engine_in_batches() {
        let (mut together, mut steady) = (ExpiryPace::default(), ExpiryPace::default());
        let mut deleted = 0;
        for now in (1..100).map(Moment) {
            if together.allows(now, false) {
                together.deleted(now, 256);
                deleted += 256;
            }
            (0..256).for_each(|_| steady.lifetime_begins());
            steady.deleted(now, 256);
        }
        assert_eq!((deleted, together.has_full_batch(), steady.has_full_batch()), (BATCH_KEYS, true, false));
        together.handed_over();
        assert!(together.allows(Moment(100), false));
    }
}
