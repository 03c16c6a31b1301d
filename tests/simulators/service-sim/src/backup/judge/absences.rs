//! Judges the points that are gone, or lack a block. A loss excuses those that would be whole without it, and no others.

use super::known::Points;
use super::scene::Scene;
use super::states::CLOCK_TOLERANCE_MS;
use crate::backup::bucket;
use crate::world::{Moment, seconds};
use archive::{Error, Reader};
use std::collections::BTreeMap;

/// The dates of an archive's points in the order of their stamps, and whether each is whole.
pub(super) type Listed = Vec<(u64, bool)>;

pub(super) async fn list(reader: &Reader) -> Result<Listed, Error> {
    Ok(reader.restorable().await?.into_iter().map(|(moment, is_whole)| (moment.time_ms, is_whole)).collect())
}

/// Adds to [`Points::broken`]. Those stay excused, because the upkeep may delete the rest of what they need.
async fn find_broken(scene: &Scene, listed: &Listed, is_whole: &BTreeMap<u64, bool>) -> Result<(), Error> {
    let gone: Vec<u64> =
        scene.points.lock().present().map(|it| it.time_ms).filter(|it| is_whole.get(it) != Some(&true)).collect();
    let has_news = listed.iter().any(|(time_ms, is_whole)| !is_whole && !scene.points.lock().broken.contains(time_ms));
    if gone.is_empty() && !has_news {
        return Ok(());
    }
    let repaired = Reader::open(bucket::repaired(&scene.bucket, &scene.plan)).await?;
    let repaired = BTreeMap::from_iter(list(&repaired).await?);
    let may_lack = scene.bucket.lock().may_lack_objects(scene.world.now_ms());
    let broken = &mut scene.points.lock().broken;
    broken.extend(gone.into_iter().filter(|time_ms| repaired.get(time_ms) == Some(&true)));
    let mut follows_broken = false;
    for (time_ms, is_whole) in listed {
        // A point that the repaired archive doesn't list has expired, and only a lost pack said so. One that follows a broken point
        // may have lost more blocks to the upkeep before this audit.
        if !is_whole && (repaired.get(time_ms) != Some(&false) || follows_broken || may_lack) {
            broken.insert(*time_ms);
        }
        follows_broken = !is_whole && broken.contains(time_ms);
    }
    Ok(())
}

pub(super) async fn judge_absences(scene: &Scene, listed: &Listed) -> Result<(), Error> {
    let (world, has_lost) = (&scene.world, scene.bucket.lock().has_lost_something());
    let is_whole: BTreeMap<u64, bool> = listed.iter().copied().collect();
    if has_lost {
        find_broken(scene, listed, &is_whole).await?;
    }
    let Points { known, broken, keep_min, .. } = &mut *scene.points.lock();
    for point in known.values_mut() {
        let is_gone = is_whole.get(&point.time_ms) != Some(&true);
        if is_gone && !point.is_gone && !broken.contains(&point.time_ms) {
            world.count(Moment::PointExpired);
            let until_ms =
                if has_lost { point.snapshot.true_ms + keep_min.as_millis() as u64 } else { point.kept_until_ms };
            if world.now_ms() + CLOCK_TOLERANCE_MS < until_ms {
                let what = format!("the point {} had to stay until {}", seconds(point.time_ms), seconds(until_ms));
                world.violate("P44: no point expires early", what);
            }
        }
        point.is_gone = is_gone;
    }
    let may_lack = scene.bucket.lock().may_lack_objects(world.now_ms());
    let lacking = listed.iter().find(|(time_ms, is_whole)| !is_whole && !broken.contains(time_ms));
    if let Some((time_ms, _)) = lacking.filter(|_| !may_lack) {
        let what = format!("the point {} lacks a block", seconds(*time_ms));
        world.violate("P41: a point has all that it needs", what);
    }
    Ok(())
}

/// See [`Points::show_a_loss`]. The judge must know all whole points.
pub(super) fn shows_a_loss(scene: &Scene, reader: &Reader, listed: &Listed) -> bool {
    let Some(lost_ms) = scene.bucket.lock().losses.last_ms else { return false };
    let points = scene.points.lock();
    let is_later = |time_ms| points.known.get(time_ms).is_some_and(|point| point.snapshot.true_ms > lost_ms);
    let are_all_new = listed.iter().all(|(time_ms, is_whole)| *is_whole && is_later(time_ms));
    listed.is_empty() || !are_all_new || reader.findings().text().is_some()
}
