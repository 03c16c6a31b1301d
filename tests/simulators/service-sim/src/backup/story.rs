//! One seed: a quiet beginning, a storm of faults, and then one lasting trouble after the other.
//!
//! During the storm, the judge checks only what must never happen. Afterwards it also knows what must happen soon.

use crate::backup::bucket::{self, Verb};
use crate::backup::clients;
use crate::backup::faults::Faults;
use crate::backup::judge::{self, Scene, audit};
use crate::backup::operator::{self, Archivers, until_point};
use crate::backup::plan::{LONG_KEEP, Plan};
use crate::logs;
use crate::store::Cluster;
use crate::world::{Moment, World, seconds};
use check::random::Random;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::sleep;
use types::health::{Program, Severity};

/// An idle cluster gets a point each minute.
pub(super) const POINT_WAIT_MAX: Duration = Duration::from_secs(150);
pub(super) const STATUS_WAIT_MAX: Duration = Duration::from_secs(240);
/// Packs are merged after five minutes, and the next upkeep deletes the parts.
const DELETE_WAIT_MAX: Duration = Duration::from_secs(480);
/// P46 (trouble is seen) allows 30 seconds, and the report takes a few more.
const REFUSAL_NAMED_WITHIN: Duration = Duration::from_secs(60);

pub(crate) async fn run(mut random: Random) -> World {
    let plan = Plan::new(&mut random);
    let world = World::new(random);
    Box::pin(run_main_story(&Scene::new(world.clone(), plan.clone()))).await;
    run_short_stories(&world, plan).await;
    world
}

/// Only the stories that follow the main one. They are quick.
pub(crate) async fn run_short(mut random: Random) -> World {
    let plan = Plan::new(&mut random);
    let world = World::new(random);
    run_short_stories(&world, plan).await;
    world
}

/// Each has a cluster and a bucket of its own.
async fn run_short_stories(world: &World, plan: Plan) {
    if world.chance(300) {
        Box::pin(operator::fill_a_small_target(world, &plan)).await;
    }
    Box::pin(operator::restore_twice_at_once(&Scene::new(world.clone(), plan))).await;
}

async fn run_main_story(scene: &Scene) {
    scene.world.trace(format_args!("{:?}", scene.plan));
    clients::write_cold_keys(scene);
    let archivers = &Archivers::new(scene);
    let story = Story { scene, archivers, faults: Faults { scene, archivers } };
    tokio::select! {
        biased;
        () = Box::pin(story.tell()) => {}
        never = Box::pin(archivers.keep_running()) => match never {},
        never = Box::pin(clients::keep_writing(scene)) => match never {},
        never = Box::pin(clients::keep_changing_namespaces(scene)) => match never {},
        never = Box::pin(judge::keep_judging(scene)) => match never {},
    }
}

pub(super) struct Story<'a> {
    pub(super) scene: &'a Scene,
    pub(super) archivers: &'a Archivers<'a>,
    pub(super) faults: Faults<'a>,
}

impl Story<'_> {
    async fn tell(&self) {
        let world = &self.scene.world;
        if !self.archivers.until_keep_is_stored().await {
            return world.violate("P41: points come", "there is no first one");
        }
        operator::restore_during(self.scene, Box::pin(self.faults.storm())).await;
        world.trace("the storm is over");
        if self.scene.bucket.lock().has_lost_something() {
            // Damage may go unnoticed for this long.
            sleep(self.scene.plan.read_back_every).await;
        }
        if !self.recovers().await {
            return;
        }
        // The others need points that expire.
        let first = if self.archivers.keep() == LONG_KEEP { 6 } else { 0 };
        match world.between(first, 12) {
            0 => self.refuse_deletes().await,
            1 => self.fill_the_target().await,
            2 => self.unmount_the_volume().await,
            3 => self.lose_the_archive().await,
            4 => self.stop_the_archiver().await,
            5 => return self.replace_the_cluster().await,
            6 | 7 => {
                // Most damage is in keys that are soon copied again anyway.
                for _ in 0..3 {
                    Box::pin(self.damage_what_is_needed()).await;
                }
            }
            8 => Box::pin(self.make_an_object_unreadable()).await,
            9 => self.silence_the_bucket().await,
            10 => return Box::pin(self.clone_the_machine()).await,
            11 => self.move_the_cluster().await,
            _ => return self.add_a_namesake().await,
        }
        self.recovers().await;
    }

    /// Waits for a new point, and for a status without an alarm.
    async fn recovers(&self) -> bool {
        let world = &self.scene.world;
        if let Some(error) = self.archivers.refusal.take() {
            world.violate("P41: an archiver goes on after any failure", error);
            return false;
        }
        // A loss that takes the whole archive leaves the choice to the operator.
        if self.scene.bucket.lock().has_lost_something()
            && !until_point(self.scene, POINT_WAIT_MAX).await
            && self.is_said("--forget")
        {
            self.forget_the_backup();
        }
        if !until_point(self.scene, POINT_WAIT_MAX).await {
            world.violate("P41: points come", format_args!("status says {:?}", self.scene.trouble()));
            return false;
        }
        let is_calm = || self.scene.trouble().is_none_or(|trouble| trouble.severity == Severity::Notice);
        if !until(is_calm).await {
            world.violate("P46: no alarm stays", format_args!("status says {:?}", self.scene.trouble()));
        }
        true
    }

    pub(super) fn is_said(&self, words: &str) -> bool {
        self.scene
            .trouble()
            .is_some_and(|trouble| trouble.severity >= Severity::Warning && trouble.what.contains(words))
    }

    pub(super) async fn expect_in_status(&self, words: &str) {
        self.expect_in_status_within(STATUS_WAIT_MAX, words).await;
    }

    async fn expect_in_status_within(&self, limit: Duration, words: &str) {
        if within(limit, || self.is_said(words)).await {
            self.scene.world.count(Moment::TroubleNamed);
        } else {
            let what = format!("instead of {words:?}, it says {:?}", self.scene.trouble());
            self.scene.world.violate("P46: status names the cause", what);
        }
    }

    pub(super) fn forget_the_backup(&self) {
        self.scene.world.trace("operator: backup --forget");
        let tasks = archive::forgetting(&self.scene.cluster.lock().tasks(), bucket::NAME);
        let program = Program { id: self.scene.world.number(), tasks, is_leaving: true, ..Program::default() };
        self.scene.cluster.lock().report(program);
    }

    /// The trouble begins with the first delete. In a quiet archive, none may be due for minutes.
    async fn refuse_deletes(&self) {
        let refused = || self.scene.bucket.lock().refused_deletes;
        let (before, is_judged) = (refused(), Cell::new(false));
        let refuse = async {
            while !is_judged.get() {
                self.faults.refuse(&[Verb::Delete], 2 * STATUS_WAIT_MAX).await;
            }
        };
        let judge = async {
            within(DELETE_WAIT_MAX, || refused() > before).await;
            self.expect_in_status_within(REFUSAL_NAMED_WITHIN, bucket::REFUSED).await;
            is_judged.set(true);
        };
        tokio::join!(biased; refuse, judge);
    }

    /// The operator makes room with a shorter `--keep`.
    async fn fill_the_target(&self) {
        let Scene { world, bucket, points, .. } = self.scene;
        let keep = Duration::from_secs(400);
        self.archivers.change_keep(keep).await;
        sleep(keep).await;
        world.trace("the target is full");
        // Another program takes all room that the upkeep frees, until no pack fits.
        let crowd = async {
            loop {
                let bytes = bucket.lock().bytes();
                bucket.lock().capacity_bytes = Some(bytes);
                sleep(Duration::from_millis(1_500)).await;
            }
        };
        tokio::select! {
            biased;
            () = self.expect_in_status(bucket::FULL) => {}
            () = crowd => {}
        }
        world.trace(format_args!("the target has room for {} bytes", bucket.lock().capacity_bytes.unwrap_or_default()));
        let position = logs::position();
        let short = Duration::from_secs(40);
        let has_history = points.lock().present().count() > 20 && !bucket.lock().has_lost_something();
        let began_ms = world.now_ms();
        let old_points = || points.lock().present().filter(|point| point.snapshot.true_ms < began_ms).count();
        let (count, goes_on) = (old_points(), self.archivers.change_keep(short).await);
        // The target may be too small for the shorter time, too. It is then full again after a few points. And if clients have
        // written more than the old points took, not even one fits. Then all must be gone but the last, which never expires.
        let may_stay = if points.lock().has_point_since(began_ms) { count / 2 } else { 1 };
        if goes_on || old_points() <= may_stay {
            world.count(Moment::FullTargetFreed);
        } else if has_history {
            world.violate(
                "P44: a shorter --keep works on a full target",
                format_args!("{} of {count} points are left, and status says {:?}", old_points(), self.scene.trouble()),
            );
        }
        if has_history && !logs::has_since(position, "will be deleted") {
            world.violate("P44: a shorter --keep says what it will delete", "its log has no such line");
        }
        bucket.lock().capacity_bytes = None;
    }

    async fn unmount_the_volume(&self) {
        let meanwhile = async {
            self.expect_in_status("volume").await;
            self.archivers.kill(0);
            sleep(STATUS_WAIT_MAX).await;
            self.expect_in_status("volume").await;
        };
        self.faults.unmount(meanwhile).await;
    }

    /// The archive is gone for good, and the operator does what `status` says.
    async fn lose_the_archive(&self) {
        let Scene { world, bucket, .. } = self.scene;
        world.trace("the bucket is emptied");
        let objects = std::mem::take(&mut bucket.lock().objects);
        bucket.lock().losses.add(objects, world.now_ms());
        audit(self.scene).await;
        self.expect_in_status("--forget").await;
        self.forget_the_backup();
        world.count(Moment::BegunAnew);
    }

    /// Old points have expired by then, and status soon complains.
    async fn stop_the_archiver(&self) {
        let Scene { world, points, .. } = self.scene;
        let keep = self.archivers.keep();
        self.archivers.change_keep(keep).await;
        sleep(keep + STATUS_WAIT_MAX).await;
        audit(self.scene).await;
        let oldest_ms = points.lock().present().map(|point| point.snapshot.true_ms).min().unwrap_or_default();
        if oldest_ms + ((keep + STATUS_WAIT_MAX).as_millis() as u64) < world.now_ms() && !points.lock().show_a_loss {
            world.violate("P44: old points expire", format_args!("the instant {} is still there", seconds(oldest_ms)));
        }
        for host in [world.between(0, 1) as usize, 0, 1] {
            if self.archivers.stop(host).await == Some(false) {
                world.violate(
                    "P47: an archiver that is stopped writes a last point",
                    "it could not, although all is well",
                );
            }
            self.archivers.set_enabled(host, false);
        }
        self.expect_in_status("was last current").await;
        self.archivers.set_enabled(0, true);
    }

    /// A restored cluster has the addresses of the old one, and the archivers are still running.
    async fn replace_the_cluster(&self) {
        let Scene { world, cluster, plan, .. } = self.scene;
        world.trace("another cluster takes the place");
        audit(self.scene).await;
        let mut other = Cluster::new(world, plan.partitions, plan.viewleaders);
        other.snapshots = std::mem::take(&mut cluster.lock().snapshots);
        *cluster.lock() = other;
        clients::write(self.scene, 2_000);
        if until(|| self.archivers.refusal.borrow().is_some()).await {
            world.count(Moment::OtherClusterRefused);
        } else {
            world.violate("P42: an archive belongs to one cluster", "the archiver goes on");
        }
        audit(self.scene).await;
    }
}

/// Returns whether it has come to hold in time.
pub(super) async fn until(holds: impl Fn() -> bool) -> bool {
    within(STATUS_WAIT_MAX, holds).await
}

async fn within(limit: Duration, holds: impl Fn() -> bool) -> bool {
    for _ in 0..limit.as_secs() {
        if holds() {
            return true;
        }
        sleep(Duration::from_secs(1)).await;
    }
    false
}
