//! Archives that only a rare order of events leaves behind, and the point that a restore must take from each: P43 (true times), and
//! P68 (a local trouble stays local). All times are in seconds.

use crate::block::{Block, Chain, Point, Position};
use crate::choice::order;
use crate::continuity::ViewleaderProcesses;
use crate::moment::{Moment, time_text};
use crate::pack::{self, Label, Origin};
use crate::reader::Reader;
use crate::targets::{Objects, Target};
use async_trait::async_trait;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use types::{ClusterId, PartitionCount};

/// The stamp and the name of a pack.
type Link = (u64, String);

/// Each object has its bytes, or the error of reading it.
#[derive(Clone, Default)]
struct Archive(BTreeMap<String, Result<Vec<u8>, String>>);

#[async_trait]
impl Objects for Archive {
    async fn list(&self) -> Result<BTreeMap<String, u64>, String> {
        Ok(self.0.iter().map(|(name, bytes)| (name.clone(), bytes.as_ref().map_or(100, Vec::len) as u64)).collect())
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, String> {
        let bytes = self.0.get(name).cloned().transpose()?;
        Ok(bytes.map(|bytes| bytes.into_iter().take(range.end as usize).skip(range.start as usize).collect()))
    }

    async fn write(&self, _: &str, _: Bytes) -> Result<(), String> {
        unreachable!("a reader changes nothing")
    }

    async fn delete(&self, _: &str) -> Result<(), String> {
        unreachable!("a reader changes nothing")
    }
}

fn link_to(point: &Point) -> Link {
    (point.stamp, pack::new_name(point.time_ms, 0))
}

impl Archive {
    /// One pack for each point. Each follows the one before.
    fn of(points: &[Point]) -> Archive {
        let mut archive = Archive::default();
        archive.add_session(None, points);
        archive
    }

    /// `seen` is the last point that the session found when it began.
    fn add_session<'a>(&mut self, mut seen: Option<&'a Point>, points: &'a [Point]) {
        for point in points {
            self.add_pack(link_to(point).1, &[point], Vec::from_iter(seen.map(link_to)));
            seen = Some(point);
        }
    }

    fn add_pack(&mut self, name: String, points: &[&Point], follows: Vec<Link>) {
        self.add_replacement(name, points, follows, Vec::new());
    }

    fn add_replacement(&mut self, name: String, points: &[&Point], follows: Vec<Link>, replaces: Vec<String>) {
        let origin = Origin { archive: 1, cluster: ClusterId(1), partitions: PartitionCount::new(1).unwrap() };
        let span = (points[0].stamp, points[points.len() - 1].stamp);
        let label = Label { origin, span, horizon: 0, follows, retention: None, replaces };
        let blocks = points.iter().map(|point| Block::of_points(point.chain, std::slice::from_ref(point))).collect();
        self.0.insert(name, Ok(pack::encode(&label, blocks, None, [0; 16])));
    }

    async fn reader(&self) -> Reader {
        Reader::open(Target::of_objects("memory".to_owned(), Arc::new(self.clone()), None, 1 << 20)).await.unwrap()
    }

    /// The date of the point that a restore takes, or its refusal.
    async fn choose(&self, wanted_s: Option<u64>) -> Result<u64, String> {
        let chosen = self.reader().await.choose(wanted_s.map(|wanted_s| wanted_s * 1000)).await;
        chosen.map(|chosen| chosen.point.time_ms / 1000).map_err(|error| error.to_string())
    }

    /// The chains in the order that `--at` assumes.
    async fn order_of_chains(&self) -> Vec<Chain> {
        let reader = self.reader().await;
        let mut timelines = order::timelines(reader.points_at(&reader.moments()).await.unwrap(), &reader.history());
        order::sort_timelines(&mut timelines, &reader.catalog(), &reader.history());
        timelines.iter().map(|points| points[0].chain).collect()
    }
}

/// The cluster after so many `writes`. Its session knows that the wall clock was set back by `set_back_s` so far.
fn point(writes: u64, time_s: u64, uptime_s: u64, set_back_s: u64) -> Point {
    let moment = Moment { stamp: (time_s + set_back_s) * 1000, time_ms: time_s * 1000, uptime_ms: uptime_s * 1000 };
    let positions = vec![Position { needed: writes, reached: writes }];
    of_history(1, Point { positions, ..Point::at(moment) })
}

/// Each cold copy or clone has a chain and a viewleader process of its own.
fn of_history(chain: Chain, point: Point) -> Point {
    Point { chain, processes: ViewleaderProcesses(vec![chain.into()]), ..point }
}

fn assert_names(refusal: Result<u64, String>, times_s: &[u64]) {
    let refusal = refusal.unwrap_err();
    assert!(times_s.iter().all(|time_s| refusal.contains(&time_text(time_s * 1000))), "{refusal}");
}

/// A clone begins two short chains beside the original's. Late listings hide all three from each other.
#[tokio::test]
async fn a_refusal_names_all_points_that_may_be_the_newest() {
    let common = [point(1, 10_000, 100, 0)];
    let mut archive = Archive::of(&common);
    for (chain, time_s) in [(2, 10_010), (3, 10_020), (4, 10_030)] {
        archive.add_session(common.last(), &[of_history(chain, point(2, time_s, 105, 0))]);
    }
    assert_names(archive.choose(None).await, &[10_010, 10_020, 10_030]);
}

/// A wrong clock has raised the stamps of a session. The next one doesn't see its packs, so its later points get earlier stamps.
#[tokio::test]
async fn stamps_that_are_out_of_order_dont_pass_for_a_clock_that_was_set_back() {
    let mut archive = Archive::of(&[point(1, 10_000, 100, 30), point(2, 10_010, 110, 30)]);
    archive.add_session(None, &[point(3, 10_020, 95, 0), point(4, 10_025, 100, 0)]);
    assert_eq!(archive.choose(Some(10_026)).await, Ok(10_025));
}

/// `--at` means a point whose pack is missing, damaged or unreadable. A clock that was ahead may have dated the name of that pack, or
/// the next point.
#[tokio::test]
async fn no_older_point_stands_in_for_a_lost_one() {
    let troubles = [None, Some(Ok(vec![0; 100])), Some(Err("InternalError".to_owned()))];
    for (name_s, next_s) in [(10_010, 10_020), (90_000, 10_020), (90_000, 90_010)] {
        for trouble in &troubles {
            let (lost_name, next) = (pack::new_name(name_s * 1000, 0), point(3, next_s, 120, 0));
            let mut archive = Archive::of(&[point(1, 10_000, 100, 0)]);
            archive.0.extend(trouble.clone().map(|object| (lost_name.clone(), object)));
            archive.add_pack(link_to(&next).1, &[&next], vec![(10_010_000, lost_name.clone())]);

            let refusal = archive.choose(Some(10_015)).await;
            assert!(refusal.as_ref().is_err_and(|why| why.contains(&lost_name)), "{trouble:?}: {refusal:?}");
            assert_eq!(archive.choose(Some(10_000)).await, Ok(10_000));
        }
    }
}

/// After a cold copy is put back, a short history never sees the last pack of the one before, whose clock was ahead.
#[tokio::test]
async fn short_timelines_keep_their_order() {
    let first = [point(1, 10_000, 100, 0), point(2, 10_310, 110, 0)];
    let mut archive = Archive::of(&first);
    archive.add_session(first.first(), &[of_history(2, point(1, 10_020, 105, 0))]);
    assert_eq!(archive.order_of_chains().await, [1, 2]);
}

/// The same, after a merge has erased which pack the short history has seen. The pack that was dated ahead follows the first part of
/// that merge, and has never seen the second.
#[tokio::test]
async fn merged_timelines_keep_their_order() {
    let (first, ahead) = (point(1, 10_000, 100, 0), point(2, 10_310, 110, 0));
    let short = of_history(2, point(1, 10_020, 105, 0));
    let mut archive = Archive::default();
    archive.add_pack(pack::name_after(&link_to(&short).1, 0), &[&first, &short], Vec::new());
    archive.add_session(Some(&first), std::slice::from_ref(&ahead));
    archive.add_session(Some(&ahead), &[of_history(3, point(1, 10_040, 120, 280))]);
    assert_eq!(archive.order_of_chains().await, [1, 2, 3]);
    assert_eq!(archive.choose(Some(10_045)).await, Ok(10_040));
}

/// The later history has seen a part of a merge, and has missed the packs whose stamps a wrong clock has raised. Any of the parts may
/// still exist.
#[tokio::test]
async fn the_parts_of_a_merge_dont_change_the_order_of_timelines() {
    let first = [point(1, 10_000, 100, 0), point(2, 10_010, 110, 0), point(3, 10_020, 120, 300)];
    let parts = Vec::from_iter(first[..2].iter().map(|point| link_to(point).1));
    for deleted in [&parts[..0], &parts[..1], &parts[1..], &parts[..]] {
        let mut archive = Archive::of(&first);
        archive.add_replacement(pack::name_after(&parts[1], 0), &[&first[0], &first[1]], Vec::new(), parts.clone());
        archive.add_session(first.get(1), &[of_history(2, point(1, 10_040, 115, 0))]);
        archive.0.retain(|name, _| !deleted.contains(name));
        assert_eq!(archive.order_of_chains().await, [1, 2], "without {deleted:?}");
    }
}

/// The clock is set back by 90 s. No archiver runs for 40 s, and meanwhile the clock is corrected by only 50 s. The rest is corrected later.
#[tokio::test]
async fn an_outage_does_not_pass_for_a_corrected_clock() {
    let (before, behind) = (point(1, 10_180, 180, 0), point(2, 10_091, 181, 90));
    let archive = Archive::of(&[before, behind, point(3, 10_182, 182, 90), point(4, 10_300, 260, 90)]);
    for wanted_s in [10_183, 10_195] {
        assert_names(archive.choose(Some(wanted_s)).await, &[10_180, 10_182]);
    }
}

/// Either the clock was 10 s ahead for the second point. Or no archiver ran for a while, and then it was behind for the third.
#[tokio::test]
async fn a_point_just_before_an_outage_is_named_beside_a_later_one() {
    let points =
        [point(1, 10_100, 100, 0), point(2, 10_111, 101, 0), point(3, 10_102, 102, 10), point(4, 10_300, 200, 10)];
    let archive = Archive::of(&points);
    assert_names(archive.choose(Some(10_103)).await, &[10_100, 10_102]);
    for beyond_doubt_ms in [10_100_000, 10_102_000, 10_301_000] {
        assert_eq!(archive.reader().await.choose(Some(beyond_doubt_ms)).await.unwrap().warnings, [""; 0]);
    }
}

/// No archiver runs for 20 s. Later the clock falls back by 20 s, and stays behind.
#[tokio::test]
async fn the_newest_point_does_not_decide_between_two_passes() {
    let story = |writes: [u64; 5]| {
        let dates = [(10_000, 100, 0), (10_025, 105, 0), (10_030, 110, 0), (10_015, 115, 20), (10_026, 126, 20)];
        let points =
            writes.into_iter().zip(dates).map(|(writes, (time, uptime, back))| point(writes, time, uptime, back));
        Archive::of(&Vec::from_iter(points))
    };
    assert_names(story([1, 2, 3, 4, 5]).choose(Some(10_027)).await, &[10_025, 10_026]);
    assert_eq!(story([1, 2, 2, 2, 2]).choose(Some(10_027)).await, Ok(10_026), "both have the same keys");
}

/// The clock is two days ahead for a moment, so it shows the wanted time only once.
#[tokio::test]
async fn a_pass_that_jumps_over_the_wanted_time_gives_way() {
    let (ahead, corrected) = (point(2, 182_805, 105, 0), point(3, 10_030, 130, 172_800));
    let reader = Archive::of(&[point(1, 10_000, 100, 0), ahead, corrected]).reader().await;
    let chosen = reader.choose(Some(10_031_000)).await.unwrap();
    assert_eq!(chosen.point.time_ms, 10_030_000);
    assert!(matches!(&chosen.warnings[..], [only] if only.contains(&time_text(10_000_000))), "{:?}", chosen.warnings);
}

/// A session whose clock is far behind doesn't see the last points of the one before. Its point has the keys of the very last.
#[tokio::test]
async fn a_point_that_is_sorted_into_another_session_does_not_split_its_pass() {
    let first = [point(1, 10_170, 170, 0), point(2, 10_182, 182, 0), point(3, 10_186, 186, 0)];
    let mut archive = Archive::of(&first);
    archive.add_session(first.first(), &[point(3, 1_000, 171, 9_171)]);
    archive.add_session(first.last(), &[point(4, 10_205, 187, 0)]);
    assert_eq!(archive.choose(Some(10_187)).await, Ok(10_186));
}

/// The original stops writing, and its clone goes on.
#[tokio::test]
async fn a_point_that_may_be_a_clones_needs_its_exact_date() {
    let at = |time_s: u64| point(time_s, time_s, time_s - 9_900, 0);
    let original = [10_000, 10_020, 10_080].map(at);
    let clone = [10_010, 10_070, 10_090, 10_400].map(|time_s| of_history(2, at(time_s)));
    let mut archive = Archive::of(&original);
    archive.add_session(original.first(), &clone);
    for wanted_s in [None, Some(10_401)] {
        assert_names(archive.choose(wanted_s).await, &[10_400, 10_010]);
    }
    assert_eq!(archive.choose(Some(10_400)).await, Ok(10_400));
    assert_eq!(archive.choose(Some(10_001)).await, Ok(10_000));
}

/// Two sessions don't see each other's points, and a clock that was ahead has raised the stamps of one. Their points alternate.
#[tokio::test]
async fn a_late_listing_does_not_pass_for_a_clock_that_fell_behind() {
    let mut archive = Archive::of(&[point(1, 10_090, 90, 6), point(3, 10_102, 102, 6), point(5, 10_300, 200, 6)]);
    archive.add_session(None, &[point(2, 10_100, 80, 0), point(4, 10_110, 90, 0)]);
    assert_eq!(archive.choose(Some(10_111)).await, Ok(10_110));
}

/// A clock is far ahead, and is corrected. The next session sees only the first point of that time, and the one after it sees all.
#[tokio::test]
async fn a_session_among_misdated_points_does_not_pass_for_a_clock_that_fell_behind() {
    let ahead = [point(0, 9_990, 90, 0), point(1, 10_500, 102, 0), point(2, 10_504, 106, 0), point(3, 10_512, 114, 0)];
    let (among_them, after_them) = (
        [point(4, 10_021, 103, 480)],
        [point(5, 10_028, 116, 486), point(6, 10_110, 194, 486), point(7, 10_300, 200, 486)],
    );
    let mut archive = Archive::of(&ahead);
    archive.add_session(Some(&ahead[1]), &among_them);
    archive.add_session(ahead.last(), &after_them);
    assert_eq!(archive.choose(Some(10_121)).await, Ok(10_110));
}

/// Two sessions that don't see each other each make a point of an idle cluster. The one with the later date has the earlier stamp.
#[tokio::test]
async fn points_with_the_same_keys_dont_pass_for_a_clock_that_fell_behind() {
    let mut archive = Archive::of(&[point(1, 10_100, 102, 12), point(2, 10_120, 104, 12), point(3, 10_300, 200, 12)]);
    archive.add_session(None, &[point(1, 10_110, 100, 0)]);
    assert_eq!(archive.choose(Some(10_121)).await, Ok(10_120));
}

/// A clock is ahead by 35 s, and is corrected. The next session doesn't see the points of that time, and writes others between them.
#[tokio::test]
async fn alternating_stamps_hide_no_clock_that_was_set_back() {
    let common = [point(0, 9_990, 90, 0)];
    let ahead = [point(1, 10_035, 100, 0), point(2, 10_045, 110, 0), point(3, 10_055, 120, 0)];
    let corrected = [point(4, 10_040, 95, 0), point(5, 10_050, 105, 0), point(6, 10_060, 115, 0)];
    let mut archive = Archive::of(&common);
    archive.add_session(common.last(), &ahead);
    archive.add_session(common.last(), &corrected);
    assert_names(archive.choose(Some(10_056)).await, &[10_055, 10_050]);
}
