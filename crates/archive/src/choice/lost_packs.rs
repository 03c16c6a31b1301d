//! Step 4 of the [choice](super). P68 (a local trouble stays local): a lost pack may have a better point than the chosen one.

use crate::error::Error;
use crate::findings::Findings;
use crate::moment::{Moment, time_text};
use crate::reader::Reader;

impl Reader {
    /// Without a wanted time, only unreadable packs count, because they may return. A pack that is gone for good can't be waited for.
    pub(super) fn check_lost_packs(&self, chosen: Moment, wanted_ms: Option<u64>) -> Result<(), Error> {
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

    /// Whether one of these packs may have a better point, going by the date in its name. That date must lie after the chosen point, and
    /// before the first point after the wanted time. This also finds a lost pack that was the newest, and so has left no gap.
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

    /// Whether the chain of packs has a gap between the chosen point and the first one that the same clock dated after the wanted time.
    /// Unlike the dates in names, this is right even if a clock was wrong.
    fn has_gap_before(&self, chosen: Moment, wanted_ms: u64) -> bool {
        let has_passed = |later: &Moment| later.time_ms > wanted_ms && later.shares_clock_setting_with(chosen);
        let passed = self.moments().into_iter().find(|moment| *moment > chosen && has_passed(moment));
        self.catalog().gaps().any(|(stamp, _)| *stamp > chosen.stamp && passed.is_none_or(|it| *stamp < it.stamp))
    }
}
