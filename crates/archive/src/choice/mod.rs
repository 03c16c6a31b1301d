//! Chooses the point to restore: P43 (true times). If the archive can't tell which point is meant, the error names the candidates.
//!
//! `--at` means the last point that *matches* the wanted time: one that is dated at most two minutes before it. That is all, unless a
//! wall clock has jumped, a bucket has listed its objects late, or two clusters have written to the archive.
//!
//! # An example
//!
//! Each point has three clocks (see [`Moment`]). Its *date* comes from the wall clock. Its *stamp* follows the wall clock forward, but
//! never back. Its *uptime* counts how long archivers have run. The date minus the uptime is the point's *clock setting*. Here, the
//! wall clock is three minutes ahead for B and C:
//!
//! | Point | True time | Date | Stamp | Uptime | Clock setting |
//! | --- | --- | --- | --- | --- | --- |
//! | A | 10:00 | 10:00 | 10:00 | 0:00 | 10:00 |
//! | B | 10:01 | 10:04 | 10:04 | 0:01 | 10:03 |
//! | C | 10:02 | 10:05 | 10:05 | 0:02 | 10:03 |
//! | D | 10:03 | 10:03 | 10:06 | 0:03 | 10:00 |
//! | E | 10:04:30 | 10:04:30 | 10:07:30 | 0:04:30 | 10:00 |
//! | F | 10:06 | 10:06 | 10:09 | 0:06 | 10:00 |
//!
//! The operator asks for 10:04:50. The dates cross that time twice, after B and after E. Each crossing is a *pass*. The same archive
//! arises if B and C are right, no archiver ran before B, and the clock has been behind since D. So the error names B and E.
//!
//! For 10:06:20, C and F match. But the clock was set back before it could show that time in C's pass. So F is chosen.
//!
//! # The steps
//!
//! 1. **Put the points into their true order** ([`order`]). Usually the stamps give it. They don't if a late listing has hidden the newest
//!    packs from an archiver that was starting, and the clock was set back too. Then the positions of the partitions give it, among the
//!    points of one *timeline*: those of a cluster that was neither cloned nor put back from a cold copy between them.
//! 2. **Choose by the dates** ([`dates`]), as in the example. If two points may both have the true date, the operator chooses.
//! 3. **Look for a second cluster** ([`overlap`]). If the point may be a clone's, the operator chooses.
//! 4. **Look for lost packs** ([`lost_packs`]). If one may have held a better point, the operator must confirm the chosen one.
//!
//! The exact date of a point always means that point (P45). So the operator answers each error by giving one of its dates to `--at`.
//! Without `--at`, steps 1 and 2 only have to find the newest point.

mod dates;
mod lost_packs;
pub(crate) mod order;
pub(crate) mod overlap;

pub use dates::{Choice, choose};

use crate::block::{Chain, Point};
use crate::error::Error;
use crate::moment::{Moment, RECENT_UPTIME_MS, time_text};
use crate::reader::Reader;
use dates::ends_of;
use order::Timeline;
use overlap::describe;

pub struct Chosen {
    pub point: Point,
    pub warnings: Vec<String>,
}

impl Reader {
    /// The last point up to a time, or the newest of all.
    ///
    /// # Errors
    /// [`Error::Usage`] if there is no such point, or if the operator must choose. [`Error::Incomplete`], or the target can't be read.
    pub async fn choose(&self, wanted_ms: Option<u64>) -> Result<Chosen, Error> {
        let (Choice { time_ms, misdated_ms }, rival_ms) = match wanted_ms {
            Some(wanted_ms) => self.last_up_to(wanted_ms).await?,
            None => (Choice { time_ms: self.newest().await?, misdated_ms: Vec::new() }, None),
        };
        let point = self.point(time_ms).await?;
        let mut warnings =
            Vec::from_iter(misdated_ms.into_iter().map(misdated_warning).chain(rival_ms.map(rival_warning)));
        // P45 (a restore can be finished): the exact time of a point always means that point.
        let is_exact = wanted_ms == Some(time_ms);
        for overlap in self.overlaps().await? {
            let both = overlap.describe_both_points(point.chain, point.moment());
            if let Some(both) = both.as_ref().filter(|_| !is_exact) {
                return Err(Error::Usage(format!(
                    "two clusters with the same ID have written to it, so it has two points for that time: {both}; give one of these to --at"
                )));
            }
            let is_affected = overlap.proves_two_clusters() && overlap.affects(point.chain, point.moment());
            if is_affected && !is_exact {
                return Err(Error::Usage(format!(
                    "{}, so the point {} may be the clone's; if it is of the right cluster, give it to --at",
                    overlap.text(),
                    describe(point.moment(), self.history().first_moment(point.chain).unwrap_or(point.moment()))
                )));
            }
            if both.is_some() || is_affected {
                warnings.push(format!("{}; make sure that this point is of the right one", overlap.text()));
            }
        }
        if !is_exact {
            self.check_lost_packs(point.moment(), wanted_ms)?;
        }
        warnings.extend(self.findings().text().map(|findings| format!("{findings}, so points are lost")));
        Ok(Chosen { point, warnings })
    }

    /// Steps 1 and 2. Also returns the date of the choice's [rival](rival_of).
    async fn last_up_to(&self, wanted_ms: u64) -> Result<(Choice, Option<u64>), Error> {
        let as_stamped = self.moments();
        let pass_ends = ends_of(&dates::passes(&as_stamped, wanted_ms));
        // Stamps that are out of order can feign a second pass, and can hide one.
        let (mut in_true_order, mut timelines) = (as_stamped.clone(), Vec::new());
        if pass_ends.len() > 1 || self.do_stamps_hide_a_pass(&as_stamped, wanted_ms).await? {
            timelines = self.timelines_around(&pass_ends, &as_stamped).await?;
            in_true_order = order::restamped(&as_stamped, &timelines);
            drop_repeated_passes(&mut in_true_order, wanted_ms, &timelines, &as_stamped);
        }
        let choice = dates::choose(&in_true_order, wanted_ms).map_err(|refusal| {
            match self.catalog().unreadable.values().next().filter(|_| pass_ends.is_empty()) {
                Some(unreadable) => Error::Target(format!("{}, and without that object {refusal}", unreadable.why)),
                None => Error::Usage(refusal),
            }
        })?;
        // The last check needs matching points that kept their order. Positions can't order points with the same keys, so the dates of
        // reordered points may fall although no clock was set back.
        let matching_dates =
            |moments: &[Moment]| Vec::from_iter(dates::matching(moments, wanted_ms).iter().map(|it| it.time_ms));
        // Reading the points may have shown that some are lost.
        let as_stamped = self.moments();
        if matching_dates(&in_true_order) == matching_dates(&as_stamped) {
            let have_same_keys = |one, other| order::have_same_keys(one, other, &timelines);
            let check =
                |moments| dates::refuse_if_clock_may_be_behind(moments, wanted_ms, choice.time_ms, have_same_keys);
            // Stamps that are out of order can feign a jump of the clock, so the true order must show it too.
            if check(&in_true_order).is_err() {
                check(&as_stamped).map_err(Error::Usage)?;
            }
        }
        let rival_ms = rival_of(&choice, &in_true_order, wanted_ms);
        Ok((choice, rival_ms))
    }

    /// Whether there is a second pass once the matching points are ordered by their positions. The points of two sessions that have not
    /// seen each other alternate by their stamps. That hides a jump of the clock between the sessions.
    async fn do_stamps_hide_a_pass(&self, moments: &[Moment], wanted_ms: u64) -> Result<bool, Error> {
        let matching = dates::matching(moments, wanted_ms);
        if matching.is_sorted_by_key(|moment| moment.uptime_ms) {
            return Ok(false);
        }
        let timelines = order::timelines(self.points_at(&matching).await?, &self.history());
        let mut by_position = timelines.iter().map(|points| Vec::from_iter(points.iter().map(Point::moment)));
        Ok(by_position.any(|moments| dates::passes(&moments, wanted_ms).len() > 1))
    }

    /// The points that a late listing may have put out of order with one of `centres`, in their true order.
    async fn timelines_around(&self, centres: &[Moment], moments: &[Moment]) -> Result<Vec<Timeline>, Error> {
        let is_close =
            |it: &Moment| centres.iter().any(|centre| it.uptime_ms.abs_diff(centre.uptime_ms) <= RECENT_UPTIME_MS);
        let close = Vec::from_iter(moments.iter().copied().filter(is_close));
        let mut timelines = order::timelines(self.points_at(&close).await?, &self.history());
        order::sort_timelines(&mut timelines, &self.catalog(), &self.history());
        Ok(timelines)
    }

    /// The date of the newest point. It has the highest stamp, unless several sessions have written the recent points.
    async fn newest(&self) -> Result<u64, Error> {
        let history = self.history();
        let mut recent = history.moments();
        let Some(&last) = recent.last() else { return Err(Error::Incomplete("it has no points".to_owned())) };
        recent.retain(|moment| moment.uptime_ms + RECENT_UPTIME_MS >= last.uptime_ms);
        let session = |moment: &Moment| -> (Chain, u64) {
            (history.points[&moment.time_ms].1.entry().chain, moment.session_id())
        };
        if recent.iter().all(|moment| session(moment) == session(&last)) {
            return Ok(last.time_ms);
        }
        // If the last point can't be read, that is an error. An older point must not take its place unnoticed.
        self.point(last.time_ms).await?;
        let timelines = order::timelines(self.points_at(&recent).await?, &history);
        let mut last_points = timelines.iter().rev().filter_map(|points| points.last());
        let Some(newest) = last_points.next() else { return Ok(last.time_ms) };
        let catalog = self.catalog();
        let maybe_newer =
            Vec::from_iter(last_points.filter(|other| !order::is_certainly_before(other, newest, &catalog, &history)));
        if maybe_newer.is_empty() {
            return Ok(newest.time_ms);
        }
        let first = |point: &Point| history.first_moment(point.chain).unwrap_or(point.moment());
        let candidates =
            Vec::from_iter(maybe_newer.into_iter().rev().chain([newest]).map(|it| describe(it.moment(), first(it))));
        Err(Error::Usage(format!(
            "several points may be the newest, because of a clone or a clock that was set back: {}; give one of these to --at",
            candidates.join(", and ")
        )))
    }
}

/// Two passes that end with the same keys leave nothing to choose. Nor do two that end in the same session, whose clock has not
/// jumped: a point of another session has only been sorted between them. The pass that ends with the later date stays.
fn drop_repeated_passes(moments: &mut Vec<Moment>, wanted_ms: u64, timelines: &[Timeline], as_stamped: &[Moment]) {
    let original = |moment: Moment| as_stamped.iter().find(|it| it.time_ms == moment.time_ms).copied();
    let share_a_session = |one, other| {
        let both = original(one).zip(original(other));
        both.is_some_and(|(one, other)| one.session_id() == other.session_id() && one.shares_clock_setting_with(other))
    };
    let repeats =
        |one: Moment, other: Moment| order::have_same_keys(one, other, timelines) || share_a_session(one, other);
    let passes = dates::passes(moments, wanted_ms);
    let ends = ends_of(&passes);
    for (pass, end) in passes.iter().zip(&ends) {
        if ends.iter().any(|other| end.time_ms < other.time_ms && repeats(*end, *other)) {
            moments.retain(|moment| !pass.contains(moment));
        }
    }
}

/// The last point of an earlier pass, if nothing shows that its date is wrong. The later pass has won, because the clock seems to have
/// jumped over the wanted time in the earlier one. But an outage leaves the same traces, if the clock then falls back as far.
fn rival_of(choice: &Choice, moments: &[Moment], wanted_ms: u64) -> Option<u64> {
    let passes = dates::passes(moments, wanted_ms);
    let chosen = passes.iter().position(|pass| pass.iter().any(|moment| moment.time_ms == choice.time_ms))?;
    let earlier_ms = ends_of(&passes[..chosen]).into_iter().map(|end| end.time_ms);
    earlier_ms.filter(|time_ms| !choice.misdated_ms.contains(time_ms)).max().filter(|_| choice.time_ms != wanted_ms)
}

fn rival_warning(time_ms: u64) -> String {
    let point = time_text(time_ms);
    format!(
        "a clock was set back, so the point {point}, which was made earlier, matches too; if you mean that one, give it to --at"
    )
}

fn misdated_warning(time_ms: u64) -> String {
    format!("the point {} is not taken, because it seems to be dated by a wrong clock", time_text(time_ms))
}
