//! P43 (true times): the order in which points were really made. It has no I/O.
//!
//! Stamps tell it, unless a session has not seen the newest packs when it began, and the wall clock was set back. Positions then still
//! tell it within one cluster's history. Between two histories, nothing may tell it.

use crate::block::{Chain, Point};
use crate::catalog::Catalog;
use crate::history::History;
use crate::moment::Moment;
use crate::pack::{self, Pack};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Whether one viewleader process has run during both. No cold copy lies between them, and neither is of a clone.
pub(crate) fn share_a_process(some: &[Point], others: &[Point]) -> bool {
    some.iter().any(|point| others.iter().any(|other| point.processes.vouch_for(&other.processes)))
}

/// Sorts points. Returns them by history, from the oldest to the newest.
pub(crate) fn histories(points: Vec<Point>, history: &History) -> Vec<Vec<Point>> {
    let mut by_chain: BTreeMap<Chain, Vec<Point>> = BTreeMap::new();
    for point in points {
        by_chain.entry(point.chain).or_default().push(point);
    }
    let processes =
        |points: &[Point]| -> BTreeSet<u64> { points.iter().flat_map(|it| it.processes.0.clone()).collect() };
    let mut histories: Vec<Vec<Point>> = Vec::new();
    for points in history.chains().iter().filter_map(|(chain, _)| by_chain.remove(chain)) {
        let own = processes(&points);
        match histories.iter_mut().rfind(|others| !processes(others).is_disjoint(&own)) {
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
    let has_seen_it = pack::is_merged(later_pack.name()) || descends_from(later_pack, earlier_pack, 0, catalog);
    has_seen_it && history.first_moment(later.chain).is_some_and(|first| earlier.stamp < first.stamp)
}

/// Whether the labels lead from one pack back to another. Stamps alone don't show that: a wall clock that was ahead has raised them.
/// They decide only where a pack between the two is lost. Of a merged ancestor, only the parts from `stamp_min` on count.
fn descends_from(pack: &Pack, ancestor: &Pack, stamp_min: u64, catalog: &Catalog) -> bool {
    let mut links = pack.label.follows.clone();
    let mut visited = BTreeSet::new();
    while let Some((stamp, name)) = links.pop() {
        if stamp < stamp_min.max(ancestor.label.span.0) {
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

/// Sorts histories in the order in which they were written. A history comes after each one that it has seen, and that has not seen it.
pub(crate) fn sort_histories(histories: &mut [Vec<Point>], catalog: &Catalog, history: &History) {
    let find = |point: Option<&Point>| history.points.get(&point?.time_ms);
    let has_seen = |one: &[Point], other: &[Point]| {
        let ends = find(one.last()).zip(find(other.first()));
        ends.is_some_and(|((_, last), (began, first))| descends_from(&last.pack, &first.pack, began.stamp, catalog))
    };
    let is_later = |one: &[Point], other: &[Point]| has_seen(one, other) && !has_seen(other, one);
    // A history whose first session has missed the newest packs soon sees them, unless it ends before. So where the labels say
    // nothing, its last stamp is more reliable than its first.
    let newest = history.moments().last().copied().unwrap_or_default();
    histories.sort_by_key(|points| last_reliable_stamp(points, newest));
    for index in 1..histories.len() {
        if let Some(place) = histories[..index].iter().position(|other| is_later(other, &histories[index])) {
            histories[place..=index].rotate_right(1);
        }
    }
}

/// A wall clock that was ahead has raised the stamps of its points, perhaps past all those of the next history. So these points count
/// only if there are no others.
fn last_reliable_stamp(points: &[Point], newest: Moment) -> Option<u64> {
    let last = points.iter().max_by_key(|point| (point.moment().fits_before(newest), point.stamp));
    last.map(|point| point.stamp)
}

/// The moments as they would be if each session had seen all earlier points. The sorted `histories` give the order of some of them.
pub(crate) fn restamped(moments: &[Moment], histories: &[Vec<Point>]) -> Vec<Moment> {
    let true_order = || histories.iter().flatten().map(Point::moment);
    let places: BTreeSet<Moment> = true_order().collect();
    let replacements: BTreeMap<Moment, Moment> = places.into_iter().zip(true_order()).collect();
    let ordered: Vec<Moment> = moments.iter().map(|moment| *replacements.get(moment).unwrap_or(moment)).collect();
    if ordered == moments {
        return ordered;
    }
    let mut restamped = vec![ordered[0]];
    for (index, (before, moment)) in ordered.iter().zip(&ordered[1..]).enumerate() {
        let by_wall_clock_ms = moment.time_ms.saturating_sub(before.time_ms);
        let running_ms = if moment.session() == before.session() {
            by_wall_clock_ms.min(moment.uptime_ms.saturating_sub(before.uptime_ms))
        } else {
            0
        };
        let Moment { stamp, uptime_ms, .. } = restamped[index];
        restamped.push(Moment { stamp: stamp + by_wall_clock_ms.max(1), uptime_ms: uptime_ms + running_ms, ..*moment });
    }
    restamped
}

/// Whether the points of both moments have the same keys. `histories` are as [`histories`] returns them.
pub(crate) fn have_same_keys(one: Moment, other: Moment, histories: &[Vec<Point>]) -> bool {
    histories.iter().any(|points| {
        let progress_at = |moment: Moment| points.iter().find(|point| point.time_ms == moment.time_ms).map(progress);
        progress_at(one).is_some() && progress_at(one) == progress_at(other)
    })
}

/// It grows with each write and each change of the users, within one history.
fn progress(point: &Point) -> (u64, u128, u64) {
    let positions = point.positions.iter().map(|position| u128::from(position.reached)).sum();
    (point.recovered_at, positions, point.epoch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block::Block;
    use crate::pack::{Label, Origin, Seal, TRAILER_BYTES};
    use types::{ClusterId, PartitionCount};

    /// Adds a pack with one point, and returns that point. `follows` are the stamps of earlier packs.
    fn add_point(catalog: &mut Catalog, chain: Chain, stamp: u64, follows: &[u64]) -> Point {
        let point = Point { chain, ..Point::at(Moment::of_time(stamp)) };
        let origin = Origin { archive: 1, cluster: ClusterId(1), partitions: PartitionCount::new(1).unwrap() };
        let follows = follows.iter().map(|stamp| (*stamp, pack::new_name(*stamp, 0))).collect();
        let label = Label { origin, span: (stamp, stamp), horizon: 0, follows, retention: None, replaces: Vec::new() };
        let bytes = pack::encode(&label, vec![Block::of_points(chain, std::slice::from_ref(&point))], None, [0; 16]);

        let name = pack::new_name(stamp, 0);
        let trailer = &bytes[bytes.len() - TRAILER_BYTES as usize..];
        let (seal, place) = Seal::of_trailer(&name, trailer, bytes.len() as u64, None).unwrap();
        let index = place.within(&bytes, 0).unwrap().to_vec();
        catalog.packs.insert(name, Arc::new(Pack::of_index(seal, place, index).unwrap()));
        point
    }

    /// A late listing has hidden the last pack of the first history, and the wall clock was set back.
    #[test]
    fn a_history_comes_after_one_that_it_has_seen_although_its_stamps_end_first() {
        let mut catalog = Catalog::default();
        let first = vec![add_point(&mut catalog, 1, 10_000, &[]), add_point(&mut catalog, 1, 30_000, &[10_000])];
        let second = vec![add_point(&mut catalog, 2, 11_000, &[10_000])];
        let mut histories = [second.clone(), first.clone()];
        sort_histories(&mut histories, &catalog, &History::of(&catalog, &BTreeSet::new()));
        assert_eq!(histories, [first, second]);
    }
}
