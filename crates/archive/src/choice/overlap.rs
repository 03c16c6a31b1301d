//! Step 3 of the [choice](super). P69 (names are not identity): finds the times at which two clusters have written to an archive.
//!
//! A clone has the ID and the addresses of its original, but other viewleader processes. A cluster that was put back from a cold copy
//! has other processes too, but its points don't overlap with the earlier ones.

use super::order::share_a_process;
use crate::block::Chain;
use crate::error::Error;
use crate::moment::{GAP_MS, Moment, time_text};
use crate::reader::Reader;

/// Two chains of one cluster can seem to overlap for less than this: a late listing has hidden the end of the first chain, and the wall
/// clock was set back.
const ONE_CLUSTER_MAX_MS: u64 = 45_000;

/// Two chains without a common viewleader process, of which one began before the other ended.
pub(crate) struct Overlap {
    /// Each with the moments of its points.
    chains: [(Chain, Vec<Moment>); 2],
    pub(crate) from: Moment,
    pub(crate) to: Moment,
}

impl Overlap {
    /// Whether the overlap has lasted too long for one cluster.
    pub(crate) fn proves_two_clusters(&self) -> bool {
        self.chains.iter().all(|(_, moments)| {
            let mut within = moments.iter().filter(|moment| (self.from..=self.to).contains(moment));
            let (first, last) = (within.next(), within.next_back());
            first.zip(last).is_some_and(|(first, last)| last.uptime_ms >= first.uptime_ms + ONE_CLUSTER_MAX_MS)
        })
    }

    pub(crate) fn text(&self) -> String {
        let (from, to) = (time_text(self.from.time_ms), time_text(self.to.time_ms));
        format!("two clusters with the same ID have written to it from {from} to {to}")
    }

    /// Whether the point is in one of the two chains, and not older than the overlap.
    pub(crate) fn affects(&self, chain: Chain, moment: Moment) -> bool {
        moment >= self.from && self.chains.iter().any(|(own, _)| *own == chain)
    }

    /// Names this point, and the other chain's point for the same date. `None` unless the other chain has points just before and
    /// just after that date.
    pub(crate) fn describe_both_points(&self, chain: Chain, moment: Moment) -> Option<String> {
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

/// Names a point, and the first one of its chain. The first point tells the operator which is the original, and which the clone.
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
        Ok(self.overlaps().await?.iter().filter(|overlap| overlap.proves_two_clusters()).map(Overlap::text).collect())
    }
}
