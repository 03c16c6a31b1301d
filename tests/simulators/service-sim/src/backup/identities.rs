//! Clusters and targets that look like others: P69 (names are not identity).

use crate::backup::bucket::{self, Bucket};
use crate::backup::clients;
use crate::backup::judge::{KnownPoint, audit};
use crate::backup::operator::{Attentive, archiver, until_point};
use crate::backup::story::{POINT_WAIT_MAX, STATUS_WAIT_MAX, Story, until};
use crate::process::Process;
use crate::store::{Cluster, connect};
use crate::world::{Moment, Shared, seconds};
use archive::{Archiver, Error, GAP_MS, Target};
use restore::Backup;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use types::health::{Severity, Task};

/// An archiver lists its target once a minute, and has another minute to notice. The clone needs a moment for its first point.
const NOTICING_MAX: Duration = Duration::from_secs(140);
const CLONE: &str = "probably a clone";

fn backups(cluster: &Shared<Cluster>) -> Vec<Task> {
    cluster.lock().tasks().into_iter().filter(|task| task.kind == Task::BACKUP).collect()
}

fn is_warning(task: &Task, words: &str) -> bool {
    task.trouble.as_ref().is_some_and(|trouble| trouble.severity >= Severity::Warning && trouble.what.contains(words))
}

impl Story<'_> {
    /// Nothing restarts it.
    fn start_archiver(&self, cluster: &Shared<Cluster>, target: Target) -> Process<Result<(), Error>> {
        let machine = Shared::default();
        let store = connect(&self.scene.world, cluster, &machine);
        let archiver = Archiver { keep: Some(self.archivers.keep()), ..archiver(store, target, &self.scene.plan) };
        Process::start(&machine, async move { archiver.follow(std::future::pending()).await })
    }

    /// The clone has the same ID and addresses, and reaches the same bucket. A test writes to it.
    pub(super) async fn clone_the_machine(&self) {
        let (scene, world) = (self.scene, &self.scene.world);
        world.trace("the machine is cloned");
        let clone = Shared::new(scene.cluster.lock().clone_machine());
        scene.clone.lock().replace(clone.clone());
        clients::write_to(scene, &mut clone.lock(), 20);
        let began_ms = world.now_ms();
        let process = self.start_archiver(&clone, bucket::target(world, &scene.bucket, &scene.plan, true));
        let is_idle = world.chance(500);
        let both_notice = async {
            while ![&clone, &scene.cluster].iter().all(|it| backups(it).iter().any(|task| is_warning(task, CLONE))) {
                clients::write_to(scene, &mut clone.lock(), (!is_idle).into());
                sleep(Duration::from_secs(2)).await;
            }
        };
        if timeout(NOTICING_MAX, both_notice).await.is_ok() {
            world.count(Moment::CloneNoticed);
        } else {
            let what = format!("the original says {:?}, and the clone {:?}", scene.trouble(), backups(&clone));
            world.violate("P69: each archiver notices a clone", what);
        }
        for _ in 0..5 {
            self.restore_beside_the_clone(Some(world.between(began_ms, world.now_ms()))).await;
            self.restore_beside_the_clone(None).await;
            sleep(world.time_up_to(Duration::from_secs(10))).await;
        }
        drop(process);
        if !until(|| !self.is_said(CLONE)).await {
            world.violate("P46: no alarm stays", format_args!("status says {:?}", scene.trouble()));
        }
    }

    async fn restore_beside_the_clone(&self, wanted_ms: Option<u64>) {
        let (scene, operator) = (self.scene, Attentive::default());
        audit(scene).await;
        let opened = Backup::open(bucket::frozen(&scene.bucket, &scene.plan)).await;
        let chosen = async { opened?.at(wanted_ms, &operator).await }.await;
        let message = chosen.as_ref().map_or_else(ToString::to_string, |_| operator.0.take());
        let time_ms = chosen.ok().and_then(|source| source.time_ms());
        let is_of_clone = |point: &KnownPoint| point.snapshot.is_of_clone;
        if message.contains("with the same ID") || message.contains("because of a clone") {
            scene.world.count(Moment::CloneNotRestored);
        } else if time_ms.is_some_and(|time_ms| scene.points.lock().known.get(&time_ms).is_some_and(is_of_clone)) {
            let what = format!("{:?} gives the point {:?}", wanted_ms.map(seconds), time_ms.map(seconds));
            scene.world.violate("P69: no restore gives a clone's keys silently", what);
        }
    }

    /// All addresses change. The operator does what the archiver's error says.
    pub(super) async fn move_the_cluster(&self) {
        let (scene, world) = (self.scene, &self.scene.world);
        world.trace("the cluster moves");
        self.archivers.kill(0);
        self.archivers.kill(1);
        scene.cluster.lock().address = "elsewhere:39000";
        scene.cluster.lock().restart_everything();
        let moved_ms = world.now_ms();
        until(|| self.archivers.refusal.borrow().is_some()).await;
        world.wait_up_to(STATUS_WAIT_MAX).await;
        audit(scene).await;
        let refusal = self.archivers.refusal.take().map(|error| error.to_string()).unwrap_or_default();
        if !refusal.contains(&format!("--forget {}", bucket::NAME)) || scene.points.lock().has_point_since(moved_ms + 1)
        {
            return world.violate("P69: a copy is refused, with the step for a move", refusal);
        }
        self.forget_the_backup();
        // An archiver may have asked just before.
        sleep(Duration::from_secs(20)).await;
        self.archivers.refusal.take();
        if until_point(scene, POINT_WAIT_MAX + Duration::from_millis(GAP_MS)).await {
            world.count(Moment::MovedClusterContinued);
        } else {
            world.violate("P69: a cluster that has moved continues", format_args!("status says {:?}", scene.trouble()));
        }
    }

    /// Another server has a bucket with the same name. Its archiver dies later.
    pub(super) async fn add_a_namesake(&self) {
        let (scene, world) = (self.scene, &self.scene.world);
        world.trace("a second target has the same name");
        let target = bucket::target(world, &Shared::<Bucket>::default(), &scene.plan, true).at("elsewhere".to_owned());
        let process = self.start_archiver(&scene.cluster, target);
        sleep(Duration::from_secs(90)).await;
        let before = backups(&scene.cluster);
        drop(process);
        sleep(Duration::from_secs(150)).await;
        let after = backups(&scene.cluster);
        let is_behind = |task: &&Task| is_warning(task, "was last current");
        let are_current = before.len() == 2 && before.iter().all(|task| task.age_ms.is_some() && !is_behind(&task));
        if are_current && after.len() == 2 && after.iter().filter(is_behind).count() == 1 {
            world.count(Moment::NamesakesToldApart);
        } else {
            world.violate("P69: each archive has its own age", format_args!("first {before:?}, then {after:?}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::judge::Scene;
    use crate::backup::plan::Plan;
    use crate::world::World;
    use check::random::Random;

    /// Guards against a backup that `dhtctl status` never misses, because its archiver has died before it had a name of its own.
    #[tokio::test(start_paused = true)]
    async fn an_archiver_that_dies_after_its_first_point_is_missed() {
        for seed in 0..8 {
            tokio::task::LocalSet::new().run_until(Box::pin(start_two_namesakes(seed))).await;
        }
    }

    async fn start_two_namesakes(seed: u64) {
        let mut random = Random::new(seed);
        let plan = Plan::new(&mut random);
        let Scene { world, plan, cluster, .. } = &Scene::new(World::new(random), plan);
        let start = |place: &str| {
            let target = bucket::target(world, &Shared::<Bucket>::default(), plan, true).at(place.to_owned());
            let machine = Shared::default();
            let archiver = archiver(connect(world, cluster, &machine), target, plan);
            let progress = archiver.progress.subscribe();
            (progress, Process::start(&machine, async move { archiver.follow(std::future::pending()).await }))
        };
        let mut both = vec![start("here"), start("elsewhere")];
        let (mut progress, dying) = both.remove(seed as usize % 2);
        progress.wait_for(|progress| progress.point.is_some()).await.unwrap();
        drop(dying);
        sleep(Duration::from_secs(150)).await;
        let after = backups(cluster);
        let missed = after.iter().filter(|task| is_warning(task, "start `dhtctl backup --follow")).count();
        assert_eq!((after.len(), missed), (2, 1), "seed {seed}: {after:?}");
    }
}
