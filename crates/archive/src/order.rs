//! P43 (true times): the order in which points were really made. It has no I/O.
//!
//! Stamps tell it, unless a session has not seen the newest packs when it began, and the calendar was set back. Positions then still
//! tell it within one cluster's history. Between two histories, nothing may tell it.

use crate::block::{Chain, Point};
use crate::catalog::Catalog;
use crate::history::History;
use crate::moment::{CALENDARS_AGREE_MS, Moment};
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
        points.sort_by_cached_key(|point| (progress(point), point.stamp));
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
    let has_seen_it = pack::is_merged(later_pack.name()) || descends_from(later_pack, earlier_pack, catalog);
    has_seen_it && history.first_moment(later.chain).is_some_and(|first| earlier.stamp < first.stamp)
}

/// Whether the labels lead from one pack back to another. Stamps alone don't show that: a calendar that was ahead has raised them.
/// They decide only where a pack between the two is lost.
fn descends_from(pack: &Pack, ancestor: &Pack, catalog: &Catalog) -> bool {
    let mut links = pack.label.follows.clone();
    let mut visited = BTreeSet::new();
    while let Some((stamp, name)) = links.pop() {
        if stamp < ancestor.label.span.0 {
            continue;
        }
        let merged = || catalog.packs.values().find(|it| pack::is_merged(it.name()) && it.label.covers(stamp));
        match catalog.packs.get(&name).or_else(merged) {
            Some(before) if before.name() != ancestor.name() => {
                if visited.insert(before.name()) {
                    links.extend_from_slice(&before.label.follows);
                }
            }
            _ => return true,
        }
    }
    false
}

/// Whether the point of `later` has the later date, and the same keys as that of `earlier`, or came after it with no jump of the
/// calendar in between. `histories` are as [`histories`] returns them.
pub(crate) fn leads_to(earlier: Moment, later: Moment, histories: &[Vec<Point>]) -> bool {
    let find = |moment: Moment| {
        histories.iter().enumerate().find_map(|(history, points)| {
            Some((history, points.iter().position(|point| point.time_ms == moment.time_ms)?))
        })
    };
    let (Some(from), Some(to), true) = (find(earlier), find(later), earlier.time_ms < later.time_ms) else {
        return false;
    };
    if from.0 == to.0 && progress(&histories[from.0][from.1]) == progress(&histories[to.0][to.1]) {
        return true;
    }
    let fits = |point: &Point| {
        i128::from(earlier.time_ms) - CALENDARS_AGREE_MS <= i128::from(point.time_ms) && point.time_ms <= later.time_ms
    };
    let onwards = histories[from.0..].iter().flatten().skip(from.1);
    from < to && onwards.take_while(|point| point.time_ms != later.time_ms).all(fits)
}

/// It grows with each write and each change of the users, within one history.
fn progress(point: &Point) -> (u64, u128, u64) {
    let positions = point.positions.iter().map(|position| u128::from(position.reached)).sum();
    (point.recovered_at, positions, point.epoch)
}
