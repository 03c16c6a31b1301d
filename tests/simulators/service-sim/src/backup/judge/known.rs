//! The points that the judge has seen, and what each of them must show.

use super::states::CLOCK_TOLERANCE_MS;
use crate::backup::plan::KEEP_BY_DEFAULT;
use crate::store::Snapshot;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Clone, Debug)]
pub(crate) struct KnownPoint {
    /// As the archive dates it.
    pub(crate) time_ms: u64,
    pub(crate) snapshot: Snapshot,
    /// The true time up to which the archive must keep it.
    pub(crate) kept_until_ms: u64,
    pub(crate) is_gone: bool,
}

impl KnownPoint {
    pub(crate) fn is_misdated(&self) -> bool {
        self.time_ms.abs_diff(self.snapshot.true_ms) > CLOCK_TOLERANCE_MS
    }
}

#[derive(Debug)]
pub(crate) struct Points {
    /// By `time_ms`.
    pub(crate) known: BTreeMap<u64, KnownPoint>,
    /// The shortest `--keep` that any archiver may apply.
    pub(crate) keep: Duration,
    /// The shortest so far, or the default. An archive that loses objects may forget its `--keep`, and fall back to that.
    pub(crate) keep_min: Duration,
    /// The dates of the points that a loss has broken.
    pub(crate) broken: BTreeSet<u64>,
    /// At the last audit, the archive had not outlived its losses: it lacked something, or still had points from before.
    pub(crate) show_a_loss: bool,
}

impl Points {
    pub(crate) fn new(keep: Duration) -> Points {
        let keep_min = keep.min(KEEP_BY_DEFAULT);
        Points { known: BTreeMap::new(), keep, keep_min, broken: BTreeSet::new(), show_a_loss: false }
    }

    /// A longer time counts only for points that no archiver can have given up yet.
    pub(crate) fn set_keep(&mut self, keep: Duration, now_ms: u64) {
        self.keep = keep;
        self.keep_min = self.keep_min.min(keep);
        for point in self.known.values_mut().filter(|point| point.kept_until_ms > now_ms) {
            point.kept_until_ms = point.snapshot.true_ms + keep.as_millis() as u64;
        }
    }

    pub(crate) fn present(&self) -> impl Iterator<Item = &KnownPoint> {
        self.known.values().filter(|point| !point.is_gone)
    }

    pub(crate) fn newest(&self) -> Option<&KnownPoint> {
        self.present().max_by_key(|point| point.snapshot.true_ms)
    }

    pub(crate) fn has_point_since(&self, true_ms: u64) -> bool {
        self.newest().is_some_and(|point| point.snapshot.true_ms >= true_ms)
    }
}
