//! Judges which point `--at` chooses.

use crate::backup::bucket;
use crate::backup::judge::{CLOCK_TOLERANCE_MS, KnownPoint, Scene, audit};
use crate::world::{Moment, seconds};
use archive::time_text;
use restore::Backup;

/// `--at` takes no point that is older.
const GAP_MS: u64 = 120_000;

/// Asks for a moment at which the cluster's calendar was right, in an archive whose newest point has the right time.
pub(super) async fn ask_for_a_time(scene: &Scene) {
    let world = &scene.world;
    audit(scene).await;
    let present: Vec<KnownPoint> = scene.points.lock().present().cloned().collect();
    let is_trusted = scene.points.lock().newest().is_some_and(|newest| !newest.is_misdated());
    let Some(near) = world.pick(present.iter().filter(|point| !point.is_misdated())).filter(|_| is_trusted) else {
        return;
    };
    if scene.bucket.lock().has_lost_something {
        return;
    }
    let wanted_ms = near.time_ms + world.between(0, 2_000);
    let is_candidate = |point: &&KnownPoint| (wanted_ms - GAP_MS..=wanted_ms).contains(&point.time_ms);
    let has_rivals = present.iter().filter(is_candidate).any(KnownPoint::is_misdated);
    let opened = Backup::open(bucket::frozen(&scene.bucket, &scene.plan)).await;
    let chosen = async { opened?.at(Some(wanted_ms), &super::silent::Silent).await }.await;
    if has_rivals {
        world.count(Moment::TimeChosenAmongMisdated);
    }
    let is_near =
        |point: &KnownPoint| point.snapshot.true_ms.abs_diff(near.snapshot.true_ms) <= 2_000 + 2 * CLOCK_TOLERANCE_MS;
    let is_right = match &chosen {
        Ok(source) => present.iter().any(|point| Some(point.time_ms) == source.time_ms() && is_near(point)),
        // If the archive can't tell which calendar was right, the operator must be able to choose.
        Err(error) => {
            (has_rivals || is_order_lost(scene, wanted_ms).await)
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

/// Whether the points before that time are out of their true order. P43 (true times) allows that only after a wrong calendar.
async fn is_order_lost(scene: &Scene, wanted_ms: u64) -> bool {
    let Ok(reader) = archive::Reader::open(bucket::frozen(&scene.bucket, &scene.plan)).await else { return false };
    let points = scene.points.lock();
    let moments = reader.moments();
    let near = moments.iter().filter(|moment| (wanted_ms - GAP_MS..=wanted_ms).contains(&moment.time_ms));
    let true_times_ms = near.filter_map(|moment| Some(points.known.get(&moment.time_ms)?.snapshot.true_ms));
    let is_in_order = true_times_ms.is_sorted_by(|before, after| *before <= after + CLOCK_TOLERANCE_MS);
    !is_in_order && points.known.values().any(KnownPoint::is_misdated)
}
