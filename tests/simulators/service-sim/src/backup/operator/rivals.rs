//! Two operators restore into one cluster at the same time: P70 (one restore at a time).

use super::archivers::archiver;
use super::silent::Silent;
use crate::backup::bucket;
use crate::backup::judge::Scene;
use crate::process::{Machine, Process};
use crate::store::{Cluster, connect};
use crate::world::{Moment, Shared};
use bytes::Bytes;
use restore::{Backup, Error, Restore};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::{Transaction, TransactionOperation};

const ROUNDS: usize = 3;
const PREFIXES: [&str; 3] = ["a/", "a/b/", "c/"];
const KEYS_PER_PREFIX: usize = 6;
/// Longer than the lease of a restore.
const PAUSE: Duration = Duration::from_secs(12);

/// A point, and the value that all keys have at it.
#[derive(Clone, Copy, Debug)]
struct Point {
    time_ms: u64,
    value: &'static str,
}

#[derive(Clone, Copy, Debug)]
struct Run {
    point: Point,
    /// `None` for the whole cluster.
    prefix: Option<&'static str>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Course {
    Together,
    WithoutLocks,
    FirstIsPaused,
    FirstIsKilled,
}

fn set_all(cluster: &Shared<Cluster>, value: &'static str) {
    let keys = PREFIXES.iter().flat_map(|prefix| (0..KEYS_PER_PREFIX).map(move |number| format!("{prefix}{number}")));
    let then = keys.map(|key| TransactionOperation::Put { key: key.into(), value: value.into() }).collect();
    cluster.lock().transact(Transaction { then, ..Transaction::default() });
}

async fn make_points(scene: &Scene) -> Vec<Point> {
    let Scene { world, plan, cluster, bucket, .. } = scene;
    let archiver =
        archiver(connect(world, cluster, &Shared::default()), bucket::target(world, bucket, plan, true), plan);
    let mut progress = archiver.progress.subscribe();
    let mut points = Vec::new();
    let write = async {
        for value in ["first", "second"] {
            set_all(cluster, value);
            let written = Instant::now();
            let seen = progress.wait_for(|progress| progress.point.is_some_and(|(_, at)| at > written)).await;
            points.extend(seen.ok().and_then(|progress| progress.point).map(|(time_ms, _)| Point { time_ms, value }));
        }
    };
    Box::pin(archiver.follow(write)).await.expect("nothing fails here");
    points
}

struct Round<'a> {
    scene: &'a Scene,
    destination: Shared<Cluster>,
}

impl Round<'_> {
    fn start(&self, run: Run, machine: &Shared<Machine>) -> Process<Result<(), Error>> {
        let Scene { world, plan, bucket, .. } = self.scene;
        let (target, store) = (bucket::target(world, bucket, plan, false), connect(world, &self.destination, machine));
        Process::start(machine, async move {
            let source = Backup::open(target).await?.at(Some(run.point.time_ms), &Silent).await?;
            let restore = Restore { store, source: &source, operator: &Silent, allows_anyone: false };
            match run.prefix {
                Some(prefix) => Box::pin(restore.prefix(prefix, true)).await.map(drop),
                None => Box::pin(restore.whole(false)).await.map(drop),
            }
        })
    }

    fn values(&self, prefix: Option<&str>) -> BTreeSet<Bytes> {
        self.destination.lock().values_with(prefix.unwrap_or_default()).into_values().collect()
    }

    fn has_only(&self, run: Run) -> bool {
        self.values(run.prefix) == BTreeSet::from([run.point.value.into()])
    }

    async fn together(&self, runs: [Run; 2], has_locks: bool) {
        let world = &self.scene.world;
        self.destination.lock().restore_locks.lock().are_unavailable = !has_locks;
        let first = self.start(runs[0], &Shared::default());
        sleep(world.time_up_to(Duration::from_millis(200))).await;
        let second = self.start(runs[1], &Shared::default());
        let outcomes = [first.outcome().await, second.outcome().await];
        let successes = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
        let [wide, narrow] = {
            let mut prefixes = runs.map(|run| run.prefix.unwrap_or_default());
            prefixes.sort_by_key(|prefix| prefix.len());
            prefixes
        };
        let what = format!("{runs:?}: {outcomes:?}");
        if !narrow.starts_with(wide) {
            if successes < 2 || !runs.iter().all(|run| self.has_only(*run)) {
                world.violate("P70: restores of different keys don't hinder each other", what);
            }
        } else if (successes == 2 || has_locks) && self.values(Some(narrow)).len() != 1 {
            world.violate("P70: two restores never mix their points", what);
        } else if has_locks && successes == 0 {
            world.violate("P70: of two restores, one succeeds", what);
        } else if has_locks && successes == 1 {
            world.count(Moment::RivalRefused);
        }
    }

    /// Starts a run, and pauses it soon after its first write. Its requests that are under way wait, too.
    async fn start_and_pause(&self, run: Run, machine: &Shared<Machine>) -> Process<Result<(), Error>> {
        let process = self.start(run, machine);
        while !self.values(None).contains(run.point.value.as_bytes()) && !process.has_ended() {
            sleep(Duration::from_millis(10)).await;
        }
        self.scene.world.wait_up_to(Duration::from_millis(10)).await;
        machine.lock().set_paused(true);
        machine.lock().holds_back_requests = true;
        process
    }

    async fn pause_the_first(&self, [first, second]: [Run; 2]) {
        let (world, machine) = (&self.scene.world, &Shared::default());
        let paused = self.start_and_pause(first, machine).await;
        if world.chance(700) {
            sleep(PAUSE).await;
        }
        let later = self.start(second, &Shared::default()).outcome().await;
        machine.lock().holds_back_requests = false;
        machine.lock().set_paused(false);
        let earlier = paused.outcome().await;
        // Its last requests may still be under way.
        sleep(PAUSE).await;
        if later.is_ok() && !self.has_only(second) {
            world.violate("P70: a paused restore doesn't undo a later one", format_args!("{first:?}, {second:?}"));
        } else if later.is_ok() && earlier.is_err() {
            world.count(Moment::PausedRestoreStopped);
        }
    }

    async fn kill_and_repeat(&self, run: Run) {
        drop(self.start_and_pause(run, &Shared::default()).await);
        let was_complete = self.destination.lock().keys().len() == PREFIXES.len() * KEYS_PER_PREFIX;
        let outcome = self.start(run, &Shared::default()).outcome().await;
        let may_refuse = run.prefix.is_none() && was_complete;
        if (outcome.is_err() && !may_refuse) || !self.has_only(run) {
            self.scene.world.violate("P70: a killed restore can be repeated", format_args!("{run:?}: {outcome:?}"));
        }
    }
}

/// `scene` must be new.
pub(crate) async fn restore_twice_at_once(scene: &Scene) {
    use Course::*;
    let world = &scene.world;
    let points = make_points(scene).await;
    for _ in 0..ROUNDS {
        let is_whole = world.chance(300);
        let prefix = || world.pick(PREFIXES.into_iter().chain([""])).filter(|_| !is_whole);
        let runs = [0, 1].map(|index| Run { point: points[index], prefix: prefix() });
        let round = Round { scene, destination: Shared::new(Cluster::new(world, 1 << world.between(1, 3), 1)) };
        round.destination.lock().restore_locks.lock().take_time = true;
        round.destination.lock().delays = world.chance(500).into();
        if !is_whole {
            set_all(&round.destination, "mistake");
        }
        let course = world.pick([Together, Together, WithoutLocks, FirstIsPaused, FirstIsKilled]).unwrap_or(Together);
        world.trace(format_args!("two restores, {course:?}: {runs:?}"));
        match course {
            Together | WithoutLocks => round.together(runs, course == Together).await,
            FirstIsPaused => round.pause_the_first(runs).await,
            FirstIsKilled => round.kill_and_repeat(runs[0]).await,
        }
    }
}
