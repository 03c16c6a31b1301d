//! Chooses the point to restore. If it can't tell which one is meant, it names both: P43 (true times).

use crate::block::{Chain, Point};
use crate::error::Error;
use crate::findings::Findings;
use crate::moment::{self, Choice, Moment, RECENT_UPTIME_MS, time_text};
use crate::order;
use crate::overlap::describe;
use crate::reader::Reader;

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
        let Choice { time_ms, rivals_ms } = match wanted_ms {
            Some(wanted_ms) => self.last_up_to(wanted_ms).await?,
            None => Choice { time_ms: self.newest().await?, rivals_ms: Vec::new() },
        };
        let point = self.point(time_ms).await?;
        let mut warnings: Vec<String> = rivals_ms.into_iter().map(moment::misdated).collect();
        // P45 (a restore can be finished): the exact time of a point always means that point.
        let is_exact = wanted_ms == Some(time_ms);
        for overlap in self.overlaps().await? {
            let rivals = overlap.rivals(point.chain, point.moment());
            if let Some(rivals) = rivals.as_ref().filter(|_| !is_exact) {
                return Err(Error::Usage(format!(
                    "two clusters with the same ID have written to it, so it has two points for that time: {rivals}; give one of these to --at"
                )));
            }
            if rivals.is_some() || (overlap.is_certain() && overlap.concerns(point.chain, point.moment())) {
                warnings.push(format!("{}; make sure that this point is of the right one", overlap.text()));
            }
        }
        if !is_exact {
            self.check_lost_packs(point.moment(), wanted_ms)?;
        }
        warnings.extend(self.findings().text().map(|findings| format!("{findings}, so points are lost")));
        Ok(Chosen { point, warnings })
    }

    async fn last_up_to(&self, wanted_ms: u64) -> Result<Choice, Error> {
        let mut moments = self.moments();
        let ends_of = |passes: &[Vec<Moment>]| Vec::from_iter(passes.iter().map(|near| near[near.len() - 1]));
        let ends = ends_of(&moment::passes(&moments, wanted_ms));
        let mut histories = Vec::new();
        // Stamps that are out of order can make the dates go back, and can hide that they do.
        if ends.len() > 1 || self.do_stamps_hide_a_pass(&moments, wanted_ms).await? {
            let is_relevant =
                |it: &Moment| ends.iter().any(|end| it.uptime_ms.abs_diff(end.uptime_ms) <= RECENT_UPTIME_MS);
            let relevant: Vec<Moment> = moments.iter().copied().filter(is_relevant).collect();
            histories = order::histories(self.points_at(&relevant).await?, &self.history());
            order::sort_histories(&mut histories, &self.catalog(), &self.history());
            moments = order::restamped(&moments, &histories);
            let passes = moment::passes(&moments, wanted_ms);
            let ends = ends_of(&passes);
            for (near, end) in passes.iter().zip(&ends) {
                let repeats =
                    |later: &Moment| end.time_ms < later.time_ms && order::have_same_keys(*end, *later, &histories);
                if ends.iter().any(repeats) {
                    moments.retain(|moment| !near.contains(moment));
                }
            }
        }
        let choice =
            moment::choose(&moments, wanted_ms).map_err(|refusal| match self.catalog().unreadable.values().next() {
                Some(unreadable) if ends.is_empty() => {
                    Error::Target(format!("{}, and without that object {refusal}", unreadable.why))
                }
                _ => Error::Usage(refusal),
            })?;
        // Positions don't order points with the same keys. So among reordered points, dates may fall although no clock has.
        let near_times = |moments: &[Moment]| {
            Vec::from_iter(moments.iter().filter(|moment| moment.is_near(wanted_ms)).map(|moment| moment.time_ms))
        };
        let as_stamped = self.moments();
        if near_times(&moments) == near_times(&as_stamped) {
            let have_same_keys = |one, other| order::have_same_keys(one, other, &histories);
            moment::check_clock_was_corrected(&as_stamped, wanted_ms, choice.time_ms, have_same_keys)
                .map_err(Error::Usage)?;
        }
        Ok(choice)
    }

    /// Whether the dates pass the wanted time twice in the order of the positions. If two sessions have not seen each other, their
    /// points alternate by their stamps, even if the clock was set back between them.
    async fn do_stamps_hide_a_pass(&self, moments: &[Moment], wanted_ms: u64) -> Result<bool, Error> {
        let near = Vec::from_iter(moments.iter().copied().filter(|moment| moment.is_near(wanted_ms)));
        if near.is_sorted_by_key(|moment| moment.uptime_ms) {
            return Ok(false);
        }
        let histories = order::histories(self.points_at(&near).await?, &self.history());
        let mut by_position = histories.iter().map(|points| Vec::from_iter(points.iter().map(Point::moment)));
        Ok(by_position.any(|moments| moment::passes(&moments, wanted_ms).len() > 1))
    }

    async fn newest(&self) -> Result<u64, Error> {
        let history = self.history();
        let mut recent = history.moments();
        let Some(&last) = recent.last() else { return Err(Error::Incomplete("it has no points".to_owned())) };
        recent.retain(|moment| moment.uptime_ms + RECENT_UPTIME_MS >= last.uptime_ms);
        let session =
            |moment: &Moment| -> (Chain, u64) { (history.points[&moment.time_ms].1.entry().chain, moment.session()) };
        if recent.iter().all(|moment| session(moment) == session(&last)) {
            return Ok(last.time_ms);
        }
        // An error about this point is better than an older one in its place.
        self.point(last.time_ms).await?;
        let histories = order::histories(self.points_at(&recent).await?, &history);
        let mut ends = histories.iter().rev().filter_map(|points| points.last());
        let Some(newest) = ends.next() else { return Ok(last.time_ms) };
        let catalog = self.catalog();
        let rivals: Vec<&Point> =
            ends.filter(|end| !order::is_certainly_before(end, newest, &catalog, &history)).collect();
        if rivals.is_empty() {
            return Ok(newest.time_ms);
        }
        let first = |point: &Point| history.first_moment(point.chain).unwrap_or(point.moment());
        let candidates =
            Vec::from_iter(rivals.into_iter().rev().chain([newest]).map(|it| describe(it.moment(), first(it))));
        Err(Error::Usage(format!(
            "several points may be the newest, because of a clone or a clock that was set back: {}; give one of these to --at",
            candidates.join(", and ")
        )))
    }

    /// P68 (a local trouble stays local): a lost pack may have a better point than the chosen one.
    ///
    /// Without a wanted time, only unreadable packs count. They may return, whereas the newest point that is left stays the best.
    fn check_lost_packs(&self, chosen: Moment, wanted_ms: Option<u64>) -> Result<(), Error> {
        let mut findings = self.findings();
        if wanted_ms.is_none() {
            findings = Findings { unreadable: findings.unreadable, ..Findings::default() };
        }
        let Some(why) = findings.text() else { return Ok(()) };
        let names = findings.unreadable.keys().chain(&findings.damaged);
        if !self.is_any_named_between(names, chosen, wanted_ms)
            && !wanted_ms.is_some_and(|wanted_ms| self.has_gap_before(chosen, wanted_ms))
        {
            return Ok(());
        }
        let message = format!(
            "{why}, and that object may have a later point than {}; to do without it, give that time to --at",
            time_text(chosen.time_ms)
        );
        Err(if findings.unreadable.is_empty() { Error::Usage(message) } else { Error::Target(message) })
    }

    /// Whether the date in one of these names of packs lies after the chosen point, and before the first point after the wanted time.
    /// Of the newest pack, nothing but its name is known.
    fn is_any_named_between<'a>(
        &self,
        mut names: impl Iterator<Item = &'a String>,
        chosen: Moment,
        wanted_ms: Option<u64>,
    ) -> bool {
        let history = self.history();
        let Some((_, chosen)) = history.points.get(&chosen.time_ms) else { return false };
        let next = wanted_ms.and_then(|wanted_ms| history.points.range(wanted_ms.saturating_add(1)..).next());
        names.any(|name| **name > *chosen.pack.name() && next.is_none_or(|(_, (_, next))| **name < *next.pack.name()))
    }

    /// Whether a pack is lost after the chosen point, and before its clock has passed the wanted time. Unlike the dates in names, this
    /// also holds if a clock was wrong.
    fn has_gap_before(&self, chosen: Moment, wanted_ms: u64) -> bool {
        let has_passed = |later: &Moment| later.time_ms > wanted_ms && later.shares_clock_setting_with(chosen);
        let passed = self.moments().into_iter().find(|moment| *moment > chosen && has_passed(moment));
        self.catalog().gaps().any(|(stamp, _)| *stamp > chosen.stamp && passed.is_none_or(|it| *stamp < it.stamp))
    }
}
