//! P43 (true times): the order in which points were really made. It has no I/O.
//!
//! Stamps tell it, unless a session has not seen the newest packs when it began, and the calendar was set back. Positions then still
//! tell it within one cluster's history. Between two histories, nothing may tell it.

use crate::block::{Chain, Point};
use crate::catalog::Catalog;
use crate::history::History;
use crate::moment::Moment;
use crate::pack::{self, Pack};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Whether one viewleader process has run during both. No cold copy lies between them, and neither is of a clone.
pub(crate) fn share_a_witness(some: &[Point], others: &[Point]) -> bool {
    some.iter().any(|point| others.iter().any(|other| point.witnesses.vouch_for(&other.witnesses)))
}

/// Sorts points. Returns them by history, from the oldest to the newest.
pub(crate) fn histories(points: Vec<Point>, history: &History) -> Vec<Vec<Point>> {
    let mut by_chain: BTreeMap<Chain, Vec<Point>> = BTreeMap::new();
    for point in points {
        by_chain.entry(point.chain).or_default().push(point);
    }
    let witnesses =
        |points: &[Point]| -> BTreeSet<u64> { points.iter().flat_map(|it| it.witnesses.0.clone()).collect() };
    let mut histories: Vec<Vec<Point>> = Vec::new();
    for points in history.chains().iter().filter_map(|(chain, _)| by_chain.remove(chain)) {
        let own = witnesses(&points);
        match histories.iter_mut().rfind(|others| !witnesses(others).is_disjoint(&own)) {
            Some(others) => others.extend(points),
            None => histories.push(points),
        }
    }
    for points in &mut histories {
        points.sort_by_cached_key(|point| {
            let progress: u128 = point.positions.iter().map(|position| u128::from(position.reached)).sum();
            (point.recovered_at, progress, point.epoch, point.stamp)
        });
    }
    histories
}

/// Whether all of the chain of `earlier` was in the archive when the chain of `later` began. They are of different histories.
pub(crate) fn is_certainly_before(earlier: &Point, later: &Point, catalog: &Catalog, history: &History) -> bool {
    let packs = catalog.in_order();
    let first_pack =
        |chain| -> Option<&Arc<Pack>> { packs.iter().find(|it| it.entries.iter().any(|it| it.chain == chain)) };
    let (Some(earlier_pack), Some(later_pack)) = (first_pack(earlier.chain), first_pack(later.chain)) else {
        return false;
    };
    let has_seen_it = pack::is_merged(later_pack.name())
        || later_pack.label.follows.iter().any(|(stamp, _)| *stamp >= earlier_pack.label.span.0);
    has_seen_it && history.oldest_moments(0).get(&later.chain).is_some_and(|first| earlier.stamp < first.stamp)
}

/// The moments that these points would have if each session had seen all points before it. `points` must be in their true order.
pub(crate) fn restamped(points: &[Point]) -> Vec<Moment> {
    let mut moments = Vec::from_iter(points.first().map(Point::moment));
    for (index, pair) in points.windows(2).enumerate() {
        let (before, point) = (&pair[0], &pair[1]);
        let uptime_ms = point.uptime_ms.saturating_sub(before.uptime_ms);
        let step_ms = point.time_ms.saturating_sub(before.time_ms).max(uptime_ms).max(1);
        let last = moments[index];
        moments.push(Moment {
            stamp: last.stamp + step_ms,
            time_ms: point.time_ms,
            uptime_ms: last.uptime_ms + uptime_ms,
        });
    }
    moments
}
