//! Step 2 of the [choice](super): which of the points that match a time has a true date. It has no I/O or clock.

use crate::moment::{CLOCKS_AGREE_MS, Moment, time_text};

/// A point that is this close before the wanted time may be the one, whatever follows it.
const CLOSE_MS: u64 = 10_000;

/// The point that a time of day means.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Choice {
    pub time_ms: u64,
    /// The dates of other points that match the wanted time, but whose wall clock seems to have been wrong.
    pub misdated_ms: Vec<u64>,
}

/// The last point up to a time. `moments` must be sorted, and not empty.
///
/// # Errors
/// If no point is within [`GAP_MS`](crate::GAP_MS) before that time, or if the archive can't tell which of two points has the true date.
/// The error names the points to choose from.
pub fn choose(moments: &[Moment], wanted_ms: u64) -> Result<Choice, String> {
    let matching = matching(moments, wanted_ms);
    let Some(latest_ms) = matching.iter().map(|moment| moment.time_ms).max() else {
        return Err(format!("the backup has no point for {}; {}", time_text(wanted_ms), nearest(moments, wanted_ms)));
    };
    let passes = passes(moments, wanted_ms);
    // P45 (a restore can be finished): the exact time of a point always means that point.
    if passes.len() == 1 || latest_ms == wanted_ms {
        return Ok(Choice { time_ms: latest_ms, misdated_ms: Vec::new() });
    }
    let newest = moments[moments.len() - 1];
    let mut candidates = choose_among_clock_settings(&matching, newest);
    // The newest point may have a wrong date too, so it can't rule out a pass in which the clock has shown the wanted time.
    candidates.extend(ends_of(&passes).into_iter().filter(|end| reaches(*end, wanted_ms, moments)));
    candidates.sort();
    candidates.dedup();
    let [chosen] = candidates[..] else { return Err(ambiguous(wanted_ms, &candidates)) };
    let contradicts = |other: &Moment| !chosen.min(*other).is_consistent_with(chosen.max(*other));
    let misdated_ms = last_of_each_setting(&matching).into_iter().filter(contradicts).map(|it| it.time_ms).collect();
    Ok(Choice { time_ms: chosen.time_ms, misdated_ms })
}

/// Whether the wall clock that has dated this point may have shown the wanted time before the next point was made. It has not if it
/// jumped before that.
fn reaches(moment: Moment, wanted_ms: u64, moments: &[Moment]) -> bool {
    let Some(next) = moments.iter().find(|next| **next > moment) else { return true };
    wanted_ms - moment.time_ms <= next.uptime_ms.saturating_sub(moment.uptime_ms).max(CLOSE_MS)
}

/// The last point of each pass.
pub(super) fn ends_of(passes: &[Vec<Moment>]) -> Vec<Moment> {
    passes.iter().filter_map(|pass| pass.last().copied()).collect()
}

pub(super) fn matching(moments: &[Moment], wanted_ms: u64) -> Vec<Moment> {
    moments.iter().copied().filter(|moment| moment.matches(wanted_ms)).collect()
}

/// The matching points of each pass. `moments` must be sorted.
pub(super) fn passes(moments: &[Moment], wanted_ms: u64) -> Vec<Vec<Moment>> {
    // A new run of points begins wherever the dates go back. So each run passes the wanted time at most once.
    let goes_forward =
        |before: &Moment, after: &Moment| i128::from(before.time_ms) <= i128::from(after.time_ms) + CLOCKS_AGREE_MS;
    moments.chunk_by(goes_forward).map(|run| matching(run, wanted_ms)).filter(|pass| !pass.is_empty()).collect()
}

/// Each setting of the wall clock has one candidate: its last matching point.
fn last_of_each_setting(matching: &[Moment]) -> Vec<Moment> {
    let by_setting = matching.chunk_by(|before, after| before.shares_clock_setting_with(*after));
    by_setting.filter_map(|moments| moments.last().copied()).collect()
}

/// The matching points that may be right if the newest point has the true date. There is at least one.
fn choose_among_clock_settings(matching: &[Moment], newest: Moment) -> Vec<Moment> {
    let candidates = last_of_each_setting(matching);

    // A candidate that is not consistent with the newest point was dated ahead.
    let mut plausible = Vec::from_iter(candidates.iter().copied().filter(|moment| moment.is_consistent_with(newest)));
    if plausible.is_empty() {
        plausible = candidates;
    }

    // If the dates of two candidates can both be right, the later candidate wins.
    let is_beaten = |moment: &Moment| plausible.iter().any(|later| later > moment && moment.is_consistent_with(*later));
    plausible.iter().copied().filter(|moment| !is_beaten(moment)).collect()
}

/// Refuses a chosen point whose wall clock may have been behind. `moments` must be sorted.
///
/// Say that the clock is set back by 90 s, and then no archiver runs for 40 s, while the clock is set forward by 50 s. The clock
/// setting is as before, so the clock seems corrected, but it is 40 s behind. Only a point with the setting of the newest one is safe
/// from that.
///
/// # Errors
/// The error names the chosen point, and the last one before the clock was set back.
pub(super) fn refuse_if_clock_may_be_behind(
    moments: &[Moment],
    wanted_ms: u64,
    chosen_ms: u64,
    have_same_keys: impl Fn(Moment, Moment) -> bool,
) -> Result<(), String> {
    let matching = matching(moments, wanted_ms);
    let (Some(place), Some(&newest)) = (matching.iter().position(|it| it.time_ms == chosen_ms), moments.last()) else {
        return Ok(());
    };
    let (before, chosen) = (&matching[..place], matching[place]);
    if chosen_ms == wanted_ms || chosen.shares_clock_setting_with(newest) {
        return Ok(());
    }
    let is_plausible = |moment: &&Moment| moment.is_consistent_with(chosen) && moment.is_consistent_with(newest);
    // A late listing makes the uptime fall back. That changes the clock setting, although no clock was set.
    let has_uptime_in_order = |moment: &&Moment| {
        let mut others = moments.iter().take_while(|other| **other < chosen);
        others.all(|other| other.min(*moment).uptime_ms <= other.max(*moment).uptime_ms)
    };
    // Two points with the same keys don't count, because their positions can't confirm their order.
    let precedes_a_jump_back = |moment: &&Moment| {
        let contradicts = |later: &Moment| !moment.is_consistent_with(*later) && !have_same_keys(**moment, *later);
        before.iter().any(|later| later > *moment && contradicts(later))
    };
    match before.iter().filter(is_plausible).filter(has_uptime_in_order).rfind(precedes_a_jump_back) {
        Some(earlier) => Err(ambiguous(wanted_ms, &[*earlier, chosen])),
        None => Ok(()),
    }
}

fn ambiguous(wanted_ms: u64, candidates: &[Moment]) -> String {
    format!(
        "a clock was set back, so the backup has at least two points for {}; in the order in which they were made: {}; give one of \
         these to --at",
        time_text(wanted_ms),
        Vec::from_iter(candidates.iter().map(|moment| time_text(moment.time_ms))).join(", ")
    )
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

    /// The example in the [explanation](super::super).
    #[test]
    fn the_newest_point_rules_out_only_a_pass_that_ends_too_early() {
        let at = |minutes: u64, uptime: u64, set_back: u64| moment(36_000 + 60 * minutes, 60 * uptime, 60 * set_back);
        let moments = [at(0, 0, 0), at(4, 1, 0), at(5, 2, 0), at(3, 3, 3), moment(36_270, 270, 180), at(6, 6, 3)];
        let error = choose(&moments, 36_290_000).unwrap_err();
        assert!(error.contains(&format!("{}, {}", time_text(36_240_000), time_text(36_270_000))), "{error}");
        assert_eq!(choose(&moments, 36_380_000), Ok(Choice { time_ms: 36_360_000, misdated_ms: vec![36_300_000] }));
    }

    #[test]
    fn points_that_were_dated_ahead_give_way_only_after_their_end() {
        let error = choose(&moments(303), 10_655_000).unwrap_err();
        assert!(error.contains(&format!("{}, {}", time_text(10_653_000), time_text(10_650_000))), "{error}");
        let choice = choose(&moments(303), 10_715_000).unwrap();
        assert_eq!(choice, Choice { time_ms: 10_710_000, misdated_ms: vec![10_693_000] });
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
        assert_eq!(choose(&moments, 10_411_000).unwrap(), Choice { time_ms: 10_410_000, misdated_ms: Vec::new() });
    }

    /// The clock is set back by 90 s. No archiver runs for 40 s, and meanwhile the clock is corrected by only 50 s.
    #[test]
    fn the_operator_chooses_if_an_outage_may_hide_a_clock_that_is_behind() {
        let check = |newest: Moment| {
            let moments = [moment(10_180, 180, 0), moment(10_091, 181, 90), moment(10_182, 182, 90), newest];
            refuse_if_clock_may_be_behind(&moments, 10_183_000, 10_182_000, |_, _| false)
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
