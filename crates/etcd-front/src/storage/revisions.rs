//! Where revisions continue when clients may know some that the log lacks: after a restore, and in a namespace that is created again.
//!
//! A front can't know how many revisions the log lacks. So it derives the next revision from the wall clock, at a rate
//! that is faster than any namespace is written.

use crate::machine::NUMBER_MAX;
use types::limits::numbers_unused_at;

/// APISIX writes numbers with 14 digits.
const EXACT_MAX: i64 = 100_000_000_000_000;
/// The wall clock's number stays below this until 2067, and stands still then.
const CLOCK_NUMBER_MAX: i64 = EXACT_MAX / 10 * 9;
/// The wall clock's number is 0 at the beginning of 2024.
const FIRST_MS: u64 = 1_704_067_200_000;
const PER_MILLISECOND: i64 = 65;
/// More revisions than a namespace makes between two backups.
const JUMP_MIN: i64 = 1 << 32;

/// Whether the wall clock alone leads past this revision.
pub(crate) fn is_past(revision: i64, now_ms: u64) -> bool {
    revision < age_ms(now_ms) * PER_MILLISECOND
}

fn age_ms(now_ms: u64) -> i64 {
    let age_ms_max = (CLOCK_NUMBER_MAX / PER_MILLISECOND).cast_unsigned();
    now_ms.saturating_sub(FIRST_MS).min(age_ms_max).cast_signed()
}

/// A revision that no client has seen, if the last known one is `revision`.
pub(crate) fn unused_at(revision: i64, now_ms: u64) -> i64 {
    let age_ms = age_ms(now_ms);
    match age_ms * PER_MILLISECOND {
        by_wall_clock if by_wall_clock > revision => by_wall_clock,
        // Version 0.3 has jumped this far, and may have done so again since the backup.
        _ if revision >= EXACT_MAX - 2 => {
            let by_wall_clock = i64::try_from(numbers_unused_at(now_ms)).unwrap_or(0);
            (revision + JUMP_MIN).max(by_wall_clock).min(NUMBER_MAX)
        }
        // The namespace is ahead of this clock. The age keeps two restores of one backup apart.
        _ => revision + (JUMP_MIN + age_ms).min((EXACT_MAX - revision) / 2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;

    proptest! {
        /// Guards against a revision that APISIX rounds, and against one that goes back, whatever the clock says.
        #[test]
        fn a_jump_rises_and_keeps_14_digits(revision in prop_oneof![1..9_999_i64, 1..EXACT_MAX - 2], now_ms in 0..900 * YEAR_MS) {
            prop_assert!((revision + 1..EXACT_MAX).contains(&unused_at(revision, now_ms)));
        }

        /// Guards against a second restore of one backup that repeats the revisions of the first.
        #[test]
        fn a_later_restore_goes_further(revision in prop_oneof![1..9_999_i64, 20 * EXACT_MAX / 100..EXACT_MAX / 2, EXACT_MAX..10 * EXACT_MAX]) {
            let [first, second] = [0, 60_000].map(|later_ms| unused_at(revision, FIRST_MS + 3 * YEAR_MS + later_ms));
            prop_assert!(first > revision + JUMP_MIN && second >= first + 60_000);
        }
    }
}
