//! Judges which point a restore chooses.

use crate::backup::bucket;
use crate::backup::judge::{CLOCK_TOLERANCE_MS, KnownPoint, Scene, audit};
use crate::world::{Moment, seconds};
use archive::time_text;
use restore::Backup;

/// `--at` takes no point that is older.
const GAP_MS: u64 = 120_000;

/// Asks for a moment at which the agreed time was right, in an archive whose newest point has the right time.
pub(super) async fn ask_for_a_time(scene: &Scene) {
    let world = &scene.world;
    audit(scene).await;
    let present: Vec<KnownPoint> = scene.points.lock().present().cloned().collect();
    let is_trusted = scene.points.lock().newest().is_some_and(|newest| !newest.is_misdated());
    let Some(near) = world.pick(present.iter().filter(|point| !point.is_misdated())).filter(|_| is_trusted) else {
        return;
    };
    if scene.points.lock().show_a_loss {
        return;
    }
    let mut wanted_ms = near.time_ms + world.between(0, 2_000);
    // P45 (a restore can be finished): the exact date of a point is its name, and no question for a time.
    while present.iter().any(|point| point.is_misdated() && point.time_ms == wanted_ms) {
        wanted_ms += 1;
    }
    let is_candidate = |point: &&KnownPoint| (wanted_ms - GAP_MS..=wanted_ms).contains(&point.time_ms);
    let has_rivals = present.iter().filter(is_candidate).any(KnownPoint::is_misdated);
    let opened = Backup::open(bucket::frozen(&scene.bucket, &scene.plan)).await;
    let chosen = async { opened?.at(Some(wanted_ms), &super::silent::Silent).await }.await;
    if has_rivals {
        world.count(Moment::TimeChosenAmongMisdated);
    }
    let is_near =
        |point: &KnownPoint| point.snapshot.true_ms.abs_diff(near.snapshot.true_ms) <= 2_000 + 2 * CLOCK_TOLERANCE_MS;
    // No archive can show that the wall clock was set back by less than the time since the last point or two.
    let is_traceless = |point: &KnownPoint| {
        let between = present
            .iter()
            .filter(|it| (near.snapshot.true_ms + 1..point.snapshot.true_ms).contains(&it.snapshot.true_ms));
        point.time_ms > near.time_ms && point.snapshot.true_ms > near.snapshot.true_ms && between.count() <= 1
    };
    let is_meant = |point: &KnownPoint| {
        is_near(point) || point.snapshot.partitions == near.snapshot.partitions || is_traceless(point)
    };
    let is_right = match &chosen {
        Ok(source) => present.iter().any(|point| Some(point.time_ms) == source.time_ms() && is_meant(point)),
        // If the archive can't tell which wall clock was right, the operator must be able to choose.
        Err(error) => {
            has_rivals
                && present.iter().any(|point| is_near(point) && error.to_string().contains(&time_text(point.time_ms)))
        }
    };
    if !is_right {
        if let Ok(reader) = archive::Reader::open(bucket::frozen(&scene.bucket, &scene.plan)).await {
            reader.moments().iter().for_each(|moment| world.trace(format_args!("  {moment:?}")));
        }
        let outcome = chosen.map(|source| source.time_ms().map(seconds)).map_err(|error| error.to_string());
        world.violate("P43: --at finds the point", format_args!("for {}, it gives {outcome:?}", seconds(wanted_ms)));
    }
}

/// A restore without `--at` must give the keys of the newest point. It may name that one and another instead, but only
/// if viewleaders have restarted between the two. Call it just after an [`audit`].
pub(crate) async fn ask_for_the_newest(scene: &Scene) {
    let world = &scene.world;
    if scene.points.lock().show_a_loss || scene.clone.lock().is_some() {
        return;
    }
    let Some(newest) = scene.points.lock().newest().cloned() else { return };
    let Ok(reader) = archive::Reader::open(bucket::frozen(&scene.bucket, &scene.plan)).await else { return };
    let is_last = reader.moments().last().is_some_and(|last| last.time_ms == newest.time_ms);
    let chosen = Backup::Archive(Box::new(reader)).at(None, &super::silent::Silent).await;
    let points = scene.points.lock();
    let is_as_new = |point: &KnownPoint| point.snapshot.partitions == newest.snapshot.partitions;
    let is_right = match &chosen {
        Ok(source) => source.time_ms().and_then(|time_ms| points.known.get(&time_ms)).is_some_and(is_as_new),
        Err(error) => {
            let named: Vec<_> =
                points.present().filter(|it| error.to_string().contains(&time_text(it.time_ms))).collect();
            named.iter().any(|point| is_as_new(point))
                && named.iter().any(|point| point.snapshot.processes != newest.snapshot.processes)
        }
    };
    if !is_right {
        let outcome = chosen.map(|source| source.time_ms().map(seconds)).map_err(|error| error.to_string());
        world.violate(
            "P43: a restore takes the newest point",
            format_args!("instead of {}, it gives {outcome:?}", seconds(newest.time_ms)),
        );
    } else if !is_last {
        world.count(Moment::NewestChosenOutOfOrder);
    }
}
