//! P69 (names are not identity): finds the times at which two clusters have written to an archive.
//!
//! A clone has the ID and the addresses of its original, but other viewleader processes. So has a cluster that was put back from a cold copy, but
//! its points come after all others.

use crate::block::Chain;
use crate::error::Error;
use crate::moment::{GAP_MS, Moment, time_text};
use crate::order::share_a_process;
use crate::reader::Reader;

/// The chains of one cluster seem to overlap if a late listing has hidden the end of the first, and the wall clock was set back. But
/// not for this long.
const CERTAIN_MS: u64 = 45_000;

/// Two chains without a common viewleader process, of which one began before the other ended.
pub(crate) struct Overlap {
    /// Each with the moments of its points.
    chains: [(Chain, Vec<Moment>); 2],
    pub(crate) from: Moment,
    pub(crate) to: Moment,
}

impl Overlap {
    /// Whether it has lasted too long for one cluster.
    pub(crate) fn is_certain(&self) -> bool {
        self.chains.iter().all(|(_, moments)| {
            let mut within = moments.iter().filter(|moment| (self.from..=self.to).contains(moment));
            let (first, last) = (within.next(), within.next_back());
            first.zip(last).is_some_and(|(first, last)| last.uptime_ms >= first.uptime_ms + CERTAIN_MS)
        })
    }

    pub(crate) fn text(&self) -> String {
        let (from, to) = (time_text(self.from.time_ms), time_text(self.to.time_ms));
        format!("two clusters with the same ID have written to it from {from} to {to}")
    }

    pub(crate) fn concerns(&self, chain: Chain, moment: Moment) -> bool {
        moment >= self.from && self.chains.iter().any(|(own, _)| *own == chain)
    }

    /// If the other chain has points just before and just after the date of this one, it names a point of each chain.
    pub(crate) fn rivals(&self, chain: Chain, moment: Moment) -> Option<String> {
        let own = self.chains.iter().position(|(own, _)| *own == chain)?;
        let (own, others) = (&self.chains[own].1, &self.chains[1 - own].1);
        let surrounds = |pair: &&[Moment]| {
            (pair[0].time_ms..pair[1].time_ms).contains(&moment.time_ms)
                && pair[1].time_ms - pair[0].time_ms <= GAP_MS
                && pair[0].shares_clock_setting_with(pair[1])
        };
        let rival = others.windows(2).find(surrounds)?[0];
        Some(format!("{}, and {}", describe(moment, own[0]), describe(rival, others[0])))
    }
}

/// A point, and the first one of its chain. By that, the operator can tell the original from the clone.
pub(crate) fn describe(moment: Moment, first: Moment) -> String {
    format!("{} (of the points since {})", time_text(moment.time_ms), time_text(first.time_ms))
}

impl Reader {
    pub(crate) async fn overlaps(&self) -> Result<Vec<Overlap>, Error> {
        let chains = self.history().chains();
        let mut overlaps = Vec::new();
        for (index, earlier) in chains.iter().enumerate() {
            for later in &chains[index + 1..] {
                let (from, last) = (later.1[0], later.1[later.1.len() - 1]);
                let meanwhile = &earlier.1[earlier.1.partition_point(|moment| *moment < from)..];
                let (Some(next), Some(end)) = (meanwhile.first(), meanwhile.last()) else { break };
                let (some, others) = (self.points_at(&[*next, *end]).await?, self.points_at(&[from, last]).await?);
                if !some.is_empty() && !others.is_empty() && !share_a_process(&some, &others) {
                    overlaps.push(Overlap { chains: [earlier.clone(), later.clone()], from, to: last.min(*end) });
                }
            }
        }
        Ok(overlaps)
    }

    /// A line for each time at which two clusters have written to the archive.
    ///
    /// # Errors
    /// If the target can't be read.
    pub async fn times_of_two_clusters(&self) -> Result<Vec<String>, Error> {
        Ok(self.overlaps().await?.iter().filter(|overlap| overlap.is_certain()).map(Overlap::text).collect())
    }
}
