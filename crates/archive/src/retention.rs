//! P44 (history is kept): for how long an archive keeps its points. It has no I/O or clock.

use crate::moment::Moment;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const DAY_MS: u64 = 86_400_000;

/// `--keep`, as each pack remembers it. Of two, the greater is the newer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Retention {
    /// The [stamp](Moment::stamp) at which an archiver with this `--keep` began. 0 if no archiver has had the flag.
    pub(crate) chosen_at: u64,
    pub(crate) keep_ms: u64,
}

impl Retention {
    pub(crate) fn new(keep: Duration, chosen_at: u64) -> Retention {
        Retention { chosen_at, keep_ms: keep.as_millis() as u64 }
    }

    /// The retention of an archive that stores none, as those of version 0.4. It is long enough to keep the existing points.
    pub(crate) fn assumed(moments: &[Moment], default: Duration) -> Retention {
        // Measured from the second point, because the first is kept although it is older than `--keep`.
        let kept_ms = match (moments.get(1), moments.last()) {
            (Some(second), Some(last)) => age_ms(*second, *last),
            _ => 0,
        };
        let default = Retention::new(default, 0);
        if kept_ms <= default.keep_ms {
            default
        } else {
            Retention { keep_ms: kept_ms.next_multiple_of(DAY_MS), ..default }
        }
    }

    pub(crate) fn keep(self) -> Duration {
        Duration::from_millis(self.keep_ms)
    }

    /// The points that may be deleted. `moments` must be sorted.
    ///
    /// The newest point that is older than `--keep` stays, because it shows the keys as they were that long ago.
    pub(crate) fn expired(self, moments: &[Moment]) -> &[Moment] {
        moments.last().map_or(&[], |last| self.expired_at(moments, *last))
    }

    fn expired_at(self, moments: &[Moment], now: Moment) -> &[Moment] {
        let old_count = moments.iter().take_while(|moment| age_ms(**moment, now) >= self.keep_ms).count();
        &moments[..old_count.saturating_sub(1)]
    }

    /// The stamp of the oldest point that is kept, or 0 if no point has expired.
    pub(crate) fn horizon(self, moments: &[Moment]) -> u64 {
        moments.last().map_or(0, |last| self.horizon_at(moments, *last))
    }

    /// As [`Retention::horizon`], but the time since the last point counts, too.
    pub(crate) fn horizon_at(self, moments: &[Moment], now: Moment) -> u64 {
        match self.expired_at(moments, now).len() {
            0 => 0,
            count => moments[count].stamp,
        }
    }
}

/// Only time that an archiver has measured counts. No wall clock can make a point look older.
fn age_ms(moment: Moment, last: Moment) -> u64 {
    last.uptime_ms.saturating_sub(moment.uptime_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against an upgrade that deletes most of a month's points.
    #[test]
    fn an_archive_of_version_0_4_keeps_its_points() {
        let daily = |days: u64| Vec::from_iter((0..=days).map(|day| Moment::of_time(day * DAY_MS + day)));
        let week = Duration::from_millis(7 * DAY_MS);
        assert_eq!(Retention::assumed(&daily(7), week).keep(), week);
        assert_eq!(Retention::assumed(&daily(30), week).keep_ms, 30 * DAY_MS);
        assert_eq!(Retention::assumed(&daily(30), week).expired(&daily(30)), []);
    }
}
