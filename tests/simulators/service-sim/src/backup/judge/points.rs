//! Reads the archive behind the back of all faults, and judges each of its points.

use super::absences::{self, judge_absences};
use super::known::KnownPoint;
use super::scene::Scene;
use super::states::{CLOCK_TOLERANCE_MS, Restored, difference};
use crate::backup::bucket;
use crate::store::Snapshot;
use crate::world::{Moment, seconds};
use archive::{Error, Expiry, Reader};
use types::{LeaseId, Lifetime, PartitionId};

/// Old points that each audit reads again, because merges rewrite their blocks.
const REREAD_POINTS: usize = 2;

pub(crate) async fn keys_at(reader: &Reader, time_ms: u64) -> Result<Restored, Error> {
    let point = reader.point(time_ms).await?;
    let mut keys = Restored::new();
    let fetched = reader.fetch(&point, b"", |_| drop).await?;
    for records in (0..point.partitions() as u32).flat_map(|partition| fetched.records(PartitionId(partition))) {
        for record in records? {
            let lifetime = match record.expiry {
                Expiry::Never => None,
                Expiry::At(deadline_ms) => Some(Lifetime::Milliseconds(deadline_ms.saturating_sub(time_ms))),
                Expiry::WithLease(lease) => Some(Lifetime::Lease(LeaseId(lease))),
            };
            keys.insert(record.key, (record.value.unwrap_or_default(), lifetime));
        }
    }
    Ok(keys)
}

/// The instant that a new point shows.
fn identify(scene: &Scene, time_ms: u64, keys: &Restored) -> Option<Snapshot> {
    let cluster = scene.cluster.lock();
    let of_clone = scene.clone.lock().as_ref().map(|clone| clone.lock().snapshots.clone()).unwrap_or_default();
    let distance = |snapshot: &&Snapshot| snapshot.agreed_ms.abs_diff(time_ms);
    let is_shown = |snapshot: &&Snapshot| difference(keys, snapshot, |_, _| true).is_none();
    let of_its_time =
        || cluster.snapshots.iter().chain(&of_clone).filter(|snapshot| distance(snapshot) <= CLOCK_TOLERANCE_MS);
    if let Some(snapshot) = of_its_time().filter(is_shown).min_by_key(distance) {
        return Some(snapshot.clone());
    }
    let has_its_values = |snapshot: &&Snapshot| {
        snapshot.keys().count() == keys.len()
            && snapshot.keys().all(|(key, entry)| keys.get(key).is_some_and(|it| it.0 == entry.value))
    };
    let at = seconds(time_ms);
    match (cluster.snapshots.iter().rfind(has_its_values), of_its_time().min_by_key(distance)) {
        (Some(shown), _) if distance(&shown) > CLOCK_TOLERANCE_MS => {
            let what = format!("the point {at} shows the instant that the cluster dated {}", seconds(shown.agreed_ms));
            scene.world.violate("P43: a point has the cluster's time", what);
        }
        (Some(shown), _) => {
            let why = difference(keys, shown, |_, _| true).unwrap_or_default();
            scene.world.violate("P45: a key has the TTL that it had left", format_args!("at the point {at}, {why}"));
        }
        (None, nearest) => {
            let why = nearest.and_then(|snapshot| difference(keys, snapshot, |_, _| true)).unwrap_or_default();
            scene
                .world
                .violate("P42: a point is a state that the cluster had", format_args!("at the point {at}, {why}"));
        }
    }
    None
}

async fn judge_new_point(scene: &Scene, reader: &Reader, time_ms: u64) {
    let keys = match keys_at(reader, time_ms).await {
        Ok(keys) => keys,
        Err(error) => return scene.hear(&error.to_string()),
    };
    let Some(snapshot) = identify(scene, time_ms, &keys) else { return };
    let mut points = scene.points.lock();
    let kept_until_ms = snapshot.true_ms + points.keep.as_millis() as u64;
    let point = KnownPoint { time_ms, snapshot, kept_until_ms, is_gone: false };
    scene.world.count(Moment::PointJudged);
    if point.is_misdated() {
        scene.world.count(Moment::MisdatedPoint);
    }
    if points.newest().is_some_and(|newest| newest.snapshot.losses < point.snapshot.losses) {
        scene.world.count(Moment::PointAfterLostWrites);
    }
    points.known.insert(time_ms, point);
}

async fn judge_again(scene: &Scene, reader: &Reader, point: &KnownPoint) {
    match keys_at(reader, point.time_ms).await {
        Ok(keys) => {
            let Some(why) = difference(&keys, &point.snapshot, |_, _| true) else { return };
            // Two clusters may date a point by the same millisecond. The archive then shows either.
            let is_of_the_other = |snapshot: Snapshot| snapshot.is_of_clone != point.snapshot.is_of_clone;
            let has_clone = scene.clone.lock().is_some();
            if !(has_clone && identify(scene, point.time_ms, &keys).is_some_and(is_of_the_other)) {
                let what = format!("the point {} has changed: {why}", seconds(point.time_ms));
                scene.world.violate("P42: a point is a state that the cluster had", what);
            }
        }
        Err(error) => scene.hear(&error.to_string()),
    }
}

/// It takes no time. Afterwards, the judge knows all points of the archive.
pub(crate) async fn audit(scene: &Scene) {
    // Otherwise tokio would let other tasks run in between.
    tokio::task::coop::unconstrained(Box::pin(async {
        let opened = async {
            let reader = Reader::open(bucket::frozen(&scene.bucket, &scene.plan)).await?;
            if scene.bucket.lock().has_damaged_object() {
                // The indexes alone don't show which points are broken.
                reader.check().await?;
            }
            let listed = absences::list(&reader).await?;
            judge_absences(scene, &listed).await?;
            Ok::<_, Error>((reader, listed))
        };
        let (reader, listed) = match opened.await {
            Ok(opened) => opened,
            Err(error) => return scene.world.violate("P41: the archive can be read", error),
        };
        if let Some(findings) = reader.findings().text() {
            scene.hear(&findings);
        }
        for _ in 0..REREAD_POINTS {
            let point = scene.world.pick(scene.points.lock().present()).cloned();
            if let Some(point) = point {
                judge_again(scene, &reader, &point).await;
            }
        }
        for (time_ms, _) in listed.iter().filter(|(_, is_whole)| *is_whole) {
            if !scene.points.lock().known.contains_key(time_ms) {
                judge_new_point(scene, &reader, *time_ms).await;
            }
        }
        let shows_a_loss = absences::shows_a_loss(scene, &reader, &listed);
        scene.points.lock().show_a_loss = shows_a_loss;
    }))
    .await;
}
