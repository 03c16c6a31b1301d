//! Step 1 of the [choice](super): the order in which points were really made. It has no I/O.
//!
//! Within a timeline, the positions of the partitions give that order. Between two timelines, only the labels of the packs can: each
//! label names the packs that its archiver had seen.

use crate::block::{Chain, Point};
use crate::catalog::Catalog;
use crate::history::History;
use crate::moment::Moment;
use crate::pack::{self, Pack};
use std::collections::{BTreeMap, BTreeSet};

/// The points of one cluster, oldest first. A clone begins a new timeline, and so does a cluster that is put back from a cold copy.
pub(crate) type Timeline = Vec<Point>;

/// Whether some viewleader process ran at a point of each list. Then they belong to one timeline.
pub(super) fn share_a_process(some: &[Point], others: &[Point]) -> bool {
    some.iter().any(|point| others.iter().any(|other| point.processes.vouch_for(&other.processes)))
}

/// Divides points into timelines, which come in the order of their first chains.
pub(crate) fn timelines(points: Vec<Point>, history: &History) -> Vec<Timeline> {
    let mut by_chain: BTreeMap<Chain, Vec<Point>> = BTreeMap::new();
    for point in points {
        by_chain.entry(point.chain).or_default().push(point);
    }
    let processes =
        |points: &[Point]| -> BTreeSet<u64> { points.iter().flat_map(|it| it.processes.0.clone()).collect() };
    let mut timelines: Vec<Timeline> = Vec::new();
    for points in history.chains().iter().filter_map(|(chain, _)| by_chain.remove(chain)) {
        let own = processes(&points);
        match timelines.iter_mut().rfind(|others| !processes(others).is_disjoint(&own)) {
            Some(others) => others.extend(points),
            None => timelines.push(points),
        }
    }
    for points in &mut timelines {
        points.sort_by_cached_key(|point| (write_progress(point), point.stamp));
    }
    timelines
}

/// Whether all of the chain of `earlier` was in the archive when the chain of `later` began. The two are of different timelines.
pub(super) fn is_certainly_before(earlier: &Point, later: &Point, catalog: &Catalog, history: &History) -> bool {
    let packs = catalog.in_order();
    let first_pack = |chain| -> Option<&Pack> {
        packs.iter().find(|it| it.entries.iter().any(|it| it.chain == chain)).map(|it| catalog.after_merges(it))
    };
    let (Some(earlier_pack), Some(later_pack)) = (first_pack(earlier.chain), first_pack(later.chain)) else {
        return false;
    };
    let has_seen_it = pack::is_merged(later_pack.name()) || descends_from(later_pack, earlier_pack, 0, catalog);
    has_seen_it && history.first_moment(later.chain).is_some_and(|first| earlier.stamp < first.stamp)
}

/// Whether the labels lead from `pack` back to `ancestor`. If a pack between the two is lost, its stamp has to do. That is less certain,
/// because a wall clock that was ahead raises stamps. If the ancestor is merged, only its parts from `stamp_min` on count.
fn descends_from(pack: &Pack, ancestor: &Pack, stamp_min: u64, catalog: &Catalog) -> bool {
    let ancestor = catalog.after_merges(ancestor);
    let mut links = catalog.after_merges(pack).label.follows.clone();
    let mut visited = BTreeSet::new();
    while let Some((stamp, name)) = links.pop() {
        if stamp < stamp_min.max(ancestor.label.span.0) {
            continue;
        }
        let merged = || catalog.packs.values().find(|it| pack::is_merged(it.name()) && it.label.covers(stamp));
        match catalog.packs.get(&name).or_else(merged).map(|it| catalog.after_merges(it)) {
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

/// Sorts timelines in the order in which they were written. If only one of two has seen packs of the other, it is the later one.
pub(crate) fn sort_timelines(timelines: &mut [Timeline], catalog: &Catalog, history: &History) {
    let find = |point: Option<&Point>| history.points.get(&point?.time_ms);
    let has_seen = |one: &[Point], other: &[Point]| {
        let ends = find(one.last()).zip(find(other.first()));
        ends.is_some_and(|((_, last), (began, first))| descends_from(&last.pack, &first.pack, began.stamp, catalog))
    };
    let is_later = |one: &[Point], other: &[Point]| has_seen(one, other) && !has_seen(other, one);
    // Where the labels say nothing, the last stamps decide. A first stamp may be too low: its session may have missed the newest packs.
    let newest = history.moments().last().copied().unwrap_or_default();
    timelines.sort_by_key(|points| last_reliable_stamp(points, newest));
    for index in 1..timelines.len() {
        if let Some(place) = timelines[..index].iter().position(|other| is_later(other, &timelines[index])) {
            timelines[place..=index].rotate_right(1);
        }
    }
}

/// The last stamp of the points that were not dated ahead, or of all points if there are no such ones. A wall clock that was ahead has
/// raised the stamps of its points, perhaps past all those of the next timeline.
fn last_reliable_stamp(points: &[Point], newest: Moment) -> Option<u64> {
    let last = points.iter().max_by_key(|point| (point.moment().is_consistent_with(newest), point.stamp));
    last.map(|point| point.stamp)
}

/// Puts the moments of the sorted `timelines` into their true order, and leaves all others in place. Then it counts the stamps and uptimes
/// anew, as if each session had seen all earlier points.
pub(super) fn restamped(moments: &[Moment], timelines: &[Timeline]) -> Vec<Moment> {
    let true_order = || timelines.iter().flatten().map(Point::moment);
    let places: BTreeSet<Moment> = true_order().collect();
    let replacements: BTreeMap<Moment, Moment> = places.into_iter().zip(true_order()).collect();
    let ordered: Vec<Moment> = moments.iter().map(|moment| *replacements.get(moment).unwrap_or(moment)).collect();
    if ordered == moments {
        return ordered;
    }
    let mut restamped = vec![ordered[0]];
    for (index, (before, moment)) in ordered.iter().zip(&ordered[1..]).enumerate() {
        let by_wall_clock_ms = moment.time_ms.saturating_sub(before.time_ms);
        let running_ms = if moment.session_id() == before.session_id() {
            by_wall_clock_ms.min(moment.uptime_ms.saturating_sub(before.uptime_ms))
        } else {
            0
        };
        let Moment { stamp, uptime_ms, .. } = restamped[index];
        restamped.push(Moment { stamp: stamp + by_wall_clock_ms.max(1), uptime_ms: uptime_ms + running_ms, ..*moment });
    }
    restamped
}

/// Whether the points of both moments have the same keys. `timelines` are as [`timelines`] returns them.
pub(super) fn have_same_keys(one: Moment, other: Moment, timelines: &[Timeline]) -> bool {
    timelines.iter().any(|points| {
        let write_progress_at =
            |moment: Moment| points.iter().find(|point| point.time_ms == moment.time_ms).map(write_progress);
        write_progress_at(one).is_some() && write_progress_at(one) == write_progress_at(other)
    })
}

/// Orders the points of one timeline. It grows with each write and each change of the users.
fn write_progress(point: &Point) -> (u64, u128, u64) {
    let positions = point.positions.iter().map(|position| u128::from(position.reached)).sum();
    (point.recovered_at, positions, point.epoch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block::Block;
    use crate::pack::{Label, Origin, Seal, TRAILER_BYTES};
    use std::sync::Arc;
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

    /// A late listing has hidden the last pack of the first timeline, and the wall clock was set back.
    #[test]
    fn a_timeline_comes_after_one_that_it_has_seen_although_its_stamps_end_first() {
        let mut catalog = Catalog::default();
        let first = vec![add_point(&mut catalog, 1, 10_000, &[]), add_point(&mut catalog, 1, 30_000, &[10_000])];
        let second = vec![add_point(&mut catalog, 2, 11_000, &[10_000])];
        let mut timelines = [second.clone(), first.clone()];
        sort_timelines(&mut timelines, &catalog, &History::of(&catalog, &BTreeSet::new()));
        assert_eq!(timelines, [first, second]);
    }
}
