//! When a point was made. [`choice`](crate::choice) explains the three clocks with an example.
//!
//! A wall clock can be wrong, and can jump. So a date only names a point. The order and the age of points come from steady clocks.

use chrono::{DateTime, Local, SecondsFormat};
use serde::{Deserialize, Serialize};

/// An archiver writes a point at least once a minute. A longer gap than this means that no archiver was running.
pub const GAP_MS: u64 = 120_000;
/// A late listing can put two points out of order only if their uptimes differ by less than this. It exceeds the lag of a listing plus
/// the pause of an idle archiver.
pub(crate) const RECENT_UPTIME_MS: u64 = 180_000;
/// Two wall clocks that differ by no more than this count as the same.
pub(crate) const CLOCKS_AGREE_MS: i128 = 3_000;

/// P43 (true times). Moments are ordered by their stamps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Moment {
    /// Orders points and packs. It advances like the wall clock, but never goes back, and has no meaning as a date.
    pub(crate) stamp: u64,
    /// The date: the agreed time, in milliseconds since 1970. No two points of an archive have the same date.
    pub time_ms: u64,
    /// How long archivers have run in total, by their steady clocks. A session continues from the last point that it finds. So the
    /// uptime falls back by a few seconds if a late listing has hidden the newest packs.
    pub(crate) uptime_ms: u64,
}

impl Moment {
    /// For a point that has only a date, as those of version 0.4.
    pub fn of_time(time_ms: u64) -> Moment {
        Moment { stamp: time_ms, time_ms, uptime_ms: time_ms }
    }

    /// Whether the date is the wanted time, or at most [`GAP_MS`] before it.
    pub(crate) fn matches(self, wanted_ms: u64) -> bool {
        (wanted_ms.saturating_sub(GAP_MS)..=wanted_ms).contains(&self.time_ms)
    }

    /// A number that the points of one session share, because their stamps and uptimes advance alike. It is unique within a chain.
    pub(crate) fn session_id(self) -> u64 {
        self.stamp.wrapping_sub(self.uptime_ms)
    }

    /// The date minus the uptime. It is constant while an archiver runs and the wall clock doesn't jump. It grows while no archiver
    /// runs. It also changes when a late listing makes the uptime fall back.
    fn clock_setting_ms(self) -> i128 {
        i128::from(self.time_ms) - i128::from(self.uptime_ms)
    }

    /// The sum of all steps by which the wall clock has been set back.
    fn total_set_back_ms(self) -> i128 {
        i128::from(self.stamp) - i128::from(self.time_ms)
    }

    /// Whether this date and that of a later moment can both be right. They can't if the wall clock was set back between them, and
    /// not set forward again as far.
    pub(crate) fn is_consistent_with(self, later: Moment) -> bool {
        let was_set_back = later.total_set_back_ms() > self.total_set_back_ms() + CLOCKS_AGREE_MS;
        !was_set_back || self.clock_setting_ms() <= later.clock_setting_ms() + CLOCKS_AGREE_MS
    }

    pub(crate) fn shares_clock_setting_with(self, other: Moment) -> bool {
        (self.clock_setting_ms() - other.clock_setting_ms()).abs() <= CLOCKS_AGREE_MS
    }
}

/// The time in the local time zone. Given to `--at`, this text chooses the same point.
pub fn time_text(time_ms: u64) -> String {
    let time_ms = i64::try_from(time_ms).unwrap_or(i64::MAX);
    let time = DateTime::from_timestamp_millis(time_ms).unwrap_or_default();
    time.with_timezone(&Local).to_rfc3339_opts(SecondsFormat::Millis, true)
}
