//! When a point was made, and which point a time of day means. It has no I/O or clock.
//!
//! A wall clock can be wrong, and can jump. So a date only names a point. The order and the age of points come from steady clocks.

use chrono::{DateTime, Local, SecondsFormat};
use serde::{Deserialize, Serialize};

/// An archiver writes a point at least once a minute. A longer gap than this means that no archiver was running.
pub const GAP_MS: u64 = 120_000;
/// Points whose uptimes differ by more are in their true order. It exceeds the lag of a listing plus the pause of an idle archiver.
pub(crate) const RECENT_UPTIME_MS: u64 = 180_000;
/// Two wall clocks that differ by no more than this count as the same.
const CLOCKS_AGREE_MS: i128 = 3_000;

/// P43 (true times). Of two moments, the greater is the later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Moment {
    /// Orders points and packs. It advances like the wall clock, but never goes back, and has no meaning as a date.
    pub(crate) stamp: u64,
    /// The agreed time, in milliseconds since 1970. No other point of the archive has the same.
    pub time_ms: u64,
    /// How long archivers have run in total, by their steady clocks. It counts on from the last point that a session found, so it
    /// falls back by a few seconds if a late listing hid the newest packs.
    pub(crate) uptime_ms: u64,
}

impl Moment {
    /// For a point that has only a date, as those of version 0.4.
    pub fn of_time(time_ms: u64) -> Moment {
        Moment { stamp: time_ms, time_ms, uptime_ms: time_ms }
    }

    /// Whether `--at` with this time may mean it.
    pub(crate) fn is_near(self, wanted_ms: u64) -> bool {
        (wanted_ms.saturating_sub(GAP_MS)..=wanted_ms).contains(&self.time_ms)
    }

    /// With the chain, it tells the points of one session from those of others: within a session, stamps and uptimes advance alike.
    pub(crate) fn session(self) -> u64 {
        self.stamp.wrapping_sub(self.uptime_ms)
    }

    /// The date minus the uptime. It stays the same while an archiver runs, and grows while none runs. It falls if the wall clock is
    /// set back, and between the points of two sessions of which the second did not see all of the first.
    fn offset_ms(self) -> i128 {
        i128::from(self.time_ms) - i128::from(self.uptime_ms)
    }

    /// The sum of all steps by which the wall clock has been set back.
    fn set_back_ms(self) -> i128 {
        i128::from(self.stamp) - i128::from(self.time_ms)
    }

    /// Whether both dates can be right: between the two moments, the wall clock was not set back, or was also set forward as much.
    pub(crate) fn fits_before(self, later: Moment) -> bool {
        let was_set_back = later.set_back_ms() > self.set_back_ms() + CLOCKS_AGREE_MS;
        !was_set_back || self.offset_ms() <= later.offset_ms() + CLOCKS_AGREE_MS
    }

    pub(crate) fn shares_clock_setting_with(self, other: Moment) -> bool {
        (self.offset_ms() - other.offset_ms()).abs() <= CLOCKS_AGREE_MS
    }
}

/// The point that a time of day means.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Choice {
    pub time_ms: u64,
    /// Other points that are dated near the wanted time, but by a wall clock that seems to have been wrong.
    pub rivals_ms: Vec<u64>,
}

/// The warning about one of [`Choice::rivals_ms`].
pub(crate) fn misdated(time_ms: u64) -> String {
    format!("the point {} is not taken, because it seems to be dated by a wrong clock", time_text(time_ms))
}

/// The last point up to a time. `moments` must be sorted, and not empty.
///
/// # Errors
/// If no point is within [`GAP_MS`] before that time, or if the archive can't tell which of two points has the true date. The error
/// names the points to choose from.
pub fn choose(moments: &[Moment], wanted_ms: u64) -> Result<Choice, String> {
    let near_moments: Vec<Moment> = moments.iter().copied().filter(|moment| moment.is_near(wanted_ms)).collect();
    let Some(latest_ms) = near_moments.iter().map(|moment| moment.time_ms).max() else {
        return Err(format!("the backup has no point for {}; {}", time_text(wanted_ms), nearest(moments, wanted_ms)));
    };
    let passes = passes(moments, wanted_ms).len();
    // P45 (a restore can be finished): the exact time of a point always means that point.
    if passes == 1 || latest_ms == wanted_ms {
        return Ok(Choice { time_ms: latest_ms, rivals_ms: Vec::new() });
    }
    let newest = moments[moments.len() - 1];
    choose_among_clock_settings(&near_moments, newest).map_err(|times| ambiguous(wanted_ms, &times))
}

fn ambiguous(wanted_ms: u64, times: &str) -> String {
    format!(
        "a clock was set back, so the backup has at least two points for {}; in the order in which they were made: {times}; give one \
         of these to --at",
        time_text(wanted_ms)
    )
}

/// A time without an archiver looks like a clock that is set forward. So a clock that has fallen behind a little may still be behind
/// at the chosen point, unless that has the setting of the newest. `moments` must be sorted.
///
/// # Errors
/// If it may be. The error names the chosen point, and the last one before the clock fell behind.
pub(crate) fn check_clock_was_corrected(
    moments: &[Moment],
    wanted_ms: u64,
    chosen_ms: u64,
    have_same_keys: impl Fn(Moment, Moment) -> bool,
) -> Result<(), String> {
    let near = Vec::from_iter(moments.iter().copied().filter(|moment| moment.is_near(wanted_ms)));
    let (Some(place), Some(&newest)) = (near.iter().position(|it| it.time_ms == chosen_ms), moments.last()) else {
        return Ok(());
    };
    let (before, chosen) = (&near[..place], near[place]);
    if chosen_ms == wanted_ms || chosen.shares_clock_setting_with(newest) {
        return Ok(());
    }
    let is_plausible = |moment: &&Moment| moment.fits_before(chosen) && moment.fits_before(newest);
    // Where uptimes fall, a late listing has hidden points from a session. Offsets then differ although no clock has changed.
    let is_in_order = |moment: &&Moment| {
        let mut others = moments.iter().take_while(|other| **other < chosen);
        others.all(|other| other.min(*moment).uptime_ms <= other.max(*moment).uptime_ms)
    };
    // Nothing confirms the order of two points with the same keys.
    let falls_behind_after = |moment: &&Moment| {
        before.iter().any(|later| later > *moment && !moment.fits_before(*later) && !have_same_keys(**moment, *later))
    };
    match before.iter().filter(is_plausible).filter(is_in_order).rfind(falls_behind_after) {
        Some(earlier) => {
            Err(ambiguous(wanted_ms, &format!("{}, {}", time_text(earlier.time_ms), time_text(chosen_ms))))
        }
        None => Ok(()),
    }
}

/// The points near the wanted time, for each time that the dates of these sorted moments pass it.
pub(crate) fn passes(moments: &[Moment], wanted_ms: u64) -> Vec<Vec<Moment>> {
    // A new run of points begins wherever the dates go back. So each run passes the wanted time at most once.
    let goes_forward =
        |before: &Moment, after: &Moment| i128::from(before.time_ms) <= i128::from(after.time_ms) + CLOCKS_AGREE_MS;
    let near = |run: &[Moment]| Vec::from_iter(run.iter().copied().filter(|moment| moment.is_near(wanted_ms)));
    moments.chunk_by(goes_forward).map(near).filter(|near| !near.is_empty()).collect()
}

/// Chooses among the points near a time that the wall clock has passed more than once. The error lists the points that may be right.
fn choose_among_clock_settings(near_moments: &[Moment], newest: Moment) -> Result<Choice, String> {
    // Each setting of the wall clock has one candidate: its last point.
    let stretches = near_moments.chunk_by(|before, after| before.shares_clock_setting_with(*after));
    let candidates: Vec<Moment> = stretches.filter_map(|stretch| stretch.last().copied()).collect();

    // The date of the newest point is trusted. A candidate that doesn't fit before it was dated ahead.
    let mut plausible: Vec<Moment> = candidates.iter().copied().filter(|moment| moment.fits_before(newest)).collect();
    if plausible.is_empty() {
        plausible.clone_from(&candidates);
    }

    // If the dates of two candidates can both be right, the later candidate wins.
    let has_successor = |moment: &Moment| plausible.iter().any(|later| later > moment && moment.fits_before(*later));
    let best: Vec<Moment> = plausible.iter().copied().filter(|moment| !has_successor(moment)).collect();
    let [chosen] = best[..] else {
        let times: Vec<String> = best.iter().map(|moment| time_text(moment.time_ms)).collect();
        return Err(times.join(", "));
    };

    let mut rivals_ms = Vec::new();
    for candidate in candidates {
        let earlier = chosen.min(candidate);
        let later = chosen.max(candidate);
        if !earlier.fits_before(later) {
            rivals_ms.push(candidate.time_ms);
        }
    }
    Ok(Choice { time_ms: chosen.time_ms, rivals_ms })
}

fn nearest(moments: &[Moment], wanted_ms: u64) -> String {
    let times_ms = || moments.iter().map(|moment| moment.time_ms);
    let before = times_ms().filter(|time_ms| *time_ms < wanted_ms).max().map(time_text);
    let after = times_ms().filter(|time_ms| *time_ms > wanted_ms).min().map(time_text);
    match (before, after) {
        (Some(before), Some(after)) => format!("the nearest are {before} and {after}"),
        (Some(last), None) => format!("its last is {last}"),
        (None, first) => format!("its first is {}", first.unwrap_or_default()),
    }
}

/// The time in the local time zone. Given to `--at`, this text chooses the same point.
pub fn time_text(time_ms: u64) -> String {
    let time_ms = i64::try_from(time_ms).unwrap_or(i64::MAX);
    let time = DateTime::from_timestamp_millis(time_ms).unwrap_or_default();
    time.with_timezone(&Local).to_rfc3339_opts(SecondsFormat::Millis, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moment(time_s: u64, uptime_s: u64, set_back_s: u64) -> Moment {
        Moment { stamp: (time_s + set_back_s) * 1000, time_ms: time_s * 1000, uptime_ms: uptime_s * 1000 }
    }

    /// A point every 10 s, from the true second 10,000 to 11,000. From 10,300 to 10,400, the wall clock is off by `wrong_by_s`.
    fn moments(wrong_by_s: i64) -> Vec<Moment> {
        let at = |true_s: u64| {
            let error_s = if (10_300..10_400).contains(&true_s) { wrong_by_s } else { 0 };
            let time_ms = true_s.saturating_add_signed(error_s) * 1000;
            // The stamp follows the wall clock ahead, and never back.
            let has_jumped_ahead = true_s >= if wrong_by_s > 0 { 10_300 } else { 10_400 };
            let stamp = true_s + if has_jumped_ahead { wrong_by_s.unsigned_abs() } else { 0 };
            Moment { stamp: stamp * 1000, time_ms, uptime_ms: (true_s - 10_000) * 1000 }
        };
        (10_000..11_000).step_by(10).map(at).collect()
    }

    #[test]
    fn points_that_were_dated_ahead_give_way() {
        let choice = choose(&moments(303), 10_655_000).unwrap();
        assert_eq!(choice, Choice { time_ms: 10_650_000, rivals_ms: vec![10_653_000] });
        assert_eq!(choose(&moments(303), 10_653_000).unwrap().time_ms, 10_653_000);
    }

    /// A second archiver has written one point at 10,402, and a late listing hid the last 20 seconds from it.
    #[test]
    fn a_late_listing_does_not_look_like_a_clock_that_was_set_back() {
        let before_the_true_jump = moment(10_340, 340, 0);
        let misdated = moment(10_250, 350, 100);
        let corrected = [moment(10_400, 400, 100), moment(10_402, 380, 100), moment(10_410, 410, 100)];
        let newest = moment(10_900, 500, 100);
        let moments = [&[before_the_true_jump, misdated][..], &corrected, &[newest]].concat();
        assert_eq!(choose(&moments, 10_411_000).unwrap(), Choice { time_ms: 10_410_000, rivals_ms: Vec::new() });
    }

    /// The clock is set back by 90 s. No archiver runs for 40 s, and meanwhile the clock is corrected by only 50 s.
    #[test]
    fn the_operator_chooses_if_an_outage_may_hide_a_clock_that_is_behind() {
        let check = |newest: Moment| {
            let moments = [moment(10_180, 180, 0), moment(10_091, 181, 90), moment(10_182, 182, 90), newest];
            check_clock_was_corrected(&moments, 10_183_000, 10_182_000, |_, _| false)
        };
        let error = check(moment(10_300, 260, 90)).unwrap_err();
        assert!(error.contains(&format!("{}, {}", time_text(10_180_000), time_text(10_182_000))), "{error}");
        assert_eq!(check(moment(10_300, 300, 90)), Ok(()));
    }

    /// The archive can't know whether the wall clock was behind from then on, or ahead until then.
    #[test]
    fn the_operator_chooses_if_either_date_may_be_true() {
        let error = choose(&moments(-203), 10_155_000).unwrap_err();
        assert!(error.contains(&format!("{}, {}", time_text(10_150_000), time_text(10_147_000))), "{error}");
        assert_eq!(choose(&moments(-203), 10_405_000).unwrap().time_ms, 10_400_000);
    }
}
