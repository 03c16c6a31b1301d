//! Lasting troubles that the archiver must get over by itself: P67 (damage is healed), P68 (a local trouble stays local).

use crate::backup::bucket;
use crate::backup::clients;
use crate::backup::judge::{audit, keys_at};
use crate::backup::operator::until_point;
use crate::backup::story::{POINT_WAIT_MAX, Story};
use crate::logs;
use crate::world::Moment;
use archive::{Error, Reader, Target};
use std::time::Duration;
use tokio::time::sleep;

/// From a start, or from the time at which it is due, until a pass of reading back has ended and the keys are copied again.
const HEALING_MAX: Duration = Duration::from_secs(90);
const AFTER_SILENCE_MAX_MS: u64 = 60_000;
/// An archiver has given up on a request after a silence of this length.
const NAMED_SILENCE_MIN: Duration = Duration::from_secs(110);
/// P43 (true times): for this long after all viewleaders have restarted, a restore may name several points as the newest.
const DOUBT_MAX: Duration = Duration::from_secs(200);

async fn restore_the_newest(target: Target) -> Result<(), Error> {
    let reader = Reader::open(target).await?;
    keys_at(&reader, reader.choose(None).await?.point.time_ms).await.map(drop)
}

impl Story<'_> {
    async fn has_a_newest_point(&self) -> bool {
        restore_the_newest(bucket::frozen(&self.scene.bucket, &self.scene.plan)).await.is_ok()
    }

    /// The doubt that the storm has left must not be taken for the effect of a later trouble.
    async fn outlast_doubt(&self) {
        let outcome = restore_the_newest(bucket::frozen(&self.scene.bucket, &self.scene.plan)).await;
        if matches!(outcome, Err(Error::Usage(_))) {
            sleep(DOUBT_MAX).await;
        }
    }

    /// Waits for the next reading back, or restarts the archivers. The operator runs no check.
    async fn let_it_heal(&self) {
        if self.scene.world.chance(500) {
            sleep(self.scene.plan.read_back_every).await;
        } else {
            self.archivers.kill(0);
            self.archivers.kill(1);
        }
        sleep(HEALING_MAX).await;
    }

    /// One bit flips, in a place that the newest point needs.
    pub(super) async fn damage_what_is_needed(&self) {
        let (world, bucket) = (&self.scene.world, &self.scene.bucket);
        self.outlast_doubt().await;
        let position = logs::position();
        for attempt in 0..40 {
            // Old packs come first, because they have the keys that never change.
            let picks = if attempt < 20 { 20 } else { 1 };
            let Some(name) = (0..picks).filter_map(|_| self.faults.pick_a_pack()).min() else { return };
            let whole = bucket.lock().objects[&name].clone();
            self.faults.spoil(&name, false);
            if !self.has_a_newest_point().await {
                break;
            }
            bucket.lock().objects.insert(name, whole);
        }
        audit(self.scene).await;
        self.let_it_heal().await;
        if !self.has_a_newest_point().await {
            world.violate("P67: damage is healed", format_args!("status says {:?}", self.scene.trouble()));
        } else if logs::has_since(position, "so those keys are copied again") {
            world.count(Moment::DamageHealed);
        }
    }

    pub(super) async fn make_an_object_unreadable(&self) {
        let scene = self.scene;
        self.outlast_doubt().await;
        let Some(name) = self.faults.pick_a_pack() else { return };
        scene.world.trace(format_args!("{name} is unreadable for good"));
        scene.bucket.lock().unreadable.push(name);
        self.let_it_heal().await;
        let has_point = until_point(scene, POINT_WAIT_MAX).await;
        match restore_the_newest(bucket::target(&scene.world, &scene.bucket, &scene.plan, false)).await {
            Ok(()) if has_point => scene.world.count(Moment::UnreadableOutlived),
            outcome => {
                let what = format!("a restore gives {outcome:?}, and status says {:?}", scene.trouble());
                scene.world.violate("P68: an unreadable object costs only the points that need it", what);
            }
        }
    }

    pub(super) async fn silence_the_bucket(&self) {
        let (scene, world) = (self.scene, &self.scene.world);
        let (position, length) = (logs::position(), Duration::from_secs(world.between(1, 400)));
        world.trace(format_args!("the bucket is silent for {length:?}"));
        scene.bucket.lock().silences += 1;
        if world.chance(500) {
            self.archivers.kill(0);
            self.archivers.kill(1);
        }
        sleep(length).await;
        scene.bucket.lock().silences -= 1;
        if length >= NAMED_SILENCE_MIN && !logs::has_since(position, "no answer within") {
            world.violate("P68: the log names a silence", "it has no such line");
        }
        let end_ms = world.now_ms();
        while !scene.points.lock().has_point_since(end_ms) {
            if world.now_ms() > end_ms + AFTER_SILENCE_MAX_MS {
                return world
                    .violate("P68: points go on after a silence", format_args!("status says {:?}", scene.trouble()));
            }
            clients::write(scene, 3);
            sleep(Duration::from_secs(4)).await;
            audit(scene).await;
        }
        world.count(Moment::SilenceOutlived);
    }
}
