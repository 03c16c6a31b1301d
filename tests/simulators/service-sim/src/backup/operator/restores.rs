//! Restores into another cluster, while the archiver and the faults go on. The operator interrupts them, and does what their errors say.

use super::silent::Silent;
use super::times;
use crate::backup::bucket;
use crate::backup::clients::{PREFIXES, namespace_names};
use crate::backup::judge::{KnownPoint, Restored, Scene, audit, difference};
use crate::store::{Cluster, Entry, Keys, connect};
use crate::world::{Moment, Shared, seconds};
use archive::{Reader, time_text};
use bytes::Bytes;
use etcd_front::{Name, Namespaces, Recipient};
use restore::{Backup, Error, Restore};
use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use types::{Lifetime, namespaces};

const PAUSE_MAX: Duration = Duration::from_secs(90);
/// Only the first runs of a restore meet faults of their own.
const DISTURBED_RUNS: usize = 3;
/// A restore must end within this many runs that meet no fault at all.
const CALM_RUNS_MAX: usize = 12;
/// After the last fault. It is more than all those runs and their pauses take.
const FINISHING_MAX: Duration = Duration::from_secs(1_800);
const FINISHES: &str = "P45: a restore comes to an end";

#[derive(Clone, Debug)]
enum What {
    Prefix { prefix: &'static str, deletes: bool },
    Namespace(Name),
    Cluster,
}

#[derive(Clone, Copy, Debug)]
enum At {
    Last,
    Ago(u64),
    Exactly(u64),
}

/// One restore, with all runs that it takes.
struct Job<'a> {
    scene: &'a Scene,
    what: What,
    destination: Shared<Cluster>,
    before: Keys,
    /// What the latest run has printed as its point.
    printed_ms: Cell<Option<u64>>,
}

impl Job<'_> {
    async fn run(&self, at: At) -> Result<(), Error> {
        let Scene { world, plan, bucket, .. } = self.scene;
        let began_ms = world.now_ms();
        let backup = Backup::open(bucket::target(world, bucket, plan, false)).await?;
        let source = match at {
            At::Last => backup.at(None, &Silent).await?,
            At::Ago(age_ms) => backup.at(Some(began_ms - age_ms), &Silent).await?,
            At::Exactly(time_ms) => backup.exactly(time_ms, &Silent).await?,
        };
        self.printed_ms.set(source.time_ms());
        audit(self.scene).await;
        let store = connect(world, &self.destination, &Shared::default());
        let restore = Restore { store, source: &source, operator: &Silent, allows_anyone: false };
        match &self.what {
            What::Prefix { prefix, deletes } => restore.prefix(prefix, *deletes).await.map(drop),
            What::Namespace(name) => restore.namespace(name, name, Recipient::AnyTenant).await.map(drop),
            What::Cluster => restore.whole(false).await.map(drop),
        }
    }

    /// `None` if the run was killed.
    async fn run_disturbed(&self, at: At) -> Option<Result<(), Error>> {
        let world = &self.scene.world;
        let disturb = async {
            self.destination.lock().delays = world.chance(300).into();
            self.destination.lock().flakiness = world.chance(300).into();
            // The window in which a run writes is short, so most faults wait for it.
            let untouched = self.destination.lock().keys();
            sleep(world.time_up_to(Duration::from_secs(2))).await;
            while self.destination.lock().keys() == untouched && !world.chance(5) {
                world.wait_up_to(Duration::from_millis(60)).await;
            }
            match world.between(0, 2) {
                0 => return,
                1 => self.destination.lock().outages = 1,
                _ => {}
            }
            std::future::pending::<()>().await;
        };
        let outcome = tokio::select! {
            biased;
            () = disturb => None,
            outcome = Box::pin(self.run(at)) => Some(outcome),
        };
        let mut destination = self.destination.lock();
        destination.outages = 0;
        destination.delays = 0;
        destination.flakiness = 0;
        outcome
    }

    fn known(&self, time_ms: Option<u64>) -> Option<KnownPoint> {
        self.scene.points.lock().known.get(&time_ms?).cloned()
    }

    /// Repeats the restore until it is complete, or until the operator has a reason to give up.
    async fn finish(&self, mut at: At) {
        let world = &self.scene.world;
        // The point of the first run that has changed a key.
        let mut begun_ms = None;
        let mut calm_runs = 0;
        for number in 0.. {
            let troubled_reads = self.scene.bucket.lock().troubled_reads;
            let before_run = self.destination.lock().keys();
            self.printed_ms.set(None);
            let outcome =
                if number < DISTURBED_RUNS { self.run_disturbed(at).await } else { Some(Box::pin(self.run(at)).await) };
            let has_changed = self.destination.lock().keys() != before_run;
            let has_met_fault = self.scene.bucket.lock().troubled_reads != troubled_reads;
            let printed_ms = self.printed_ms.get();
            let text = outcome.as_ref().map(|outcome| outcome.as_ref().copied().map_err(Error::to_string));
            world.trace(format_args!("restore {:?} {at:?} of {:?}: {text:?}", self.what, printed_ms.map(seconds)));
            begun_ms = begun_ms.or(printed_ms.filter(|_| has_changed));
            match outcome {
                Some(Ok(())) => {
                    if begun_ms.is_some() && number > 0 {
                        world.count(Moment::RestoreContinued);
                    }
                    return self.judge_result(begun_ms.or(printed_ms)).await;
                }
                // A whole restore tells its point when it is run again. For the others, the operator reads it from her terminal.
                None if matches!(self.what, What::Cluster) => {}
                None => at = printed_ms.map_or(at, At::Exactly),
                Some(Err(Error::Unfinished { point_ms, cause, .. })) => {
                    if let Error::Archive {
                        error: archive::Error::Incomplete(_) | archive::Error::Missing(_), ..
                    } = *cause
                    {
                        world.violate("P45: expiry doesn't break a running restore", cause);
                    }
                    at = point_ms.map_or(at, At::Exactly);
                }
                Some(Err(Error::OtherPointUnfinished { point_ms })) => at = At::Exactly(point_ms),
                Some(Err(error)) if has_changed => return world.violate("P45: an error tells the way on", error),
                Some(Err(error)) if is_passing(&error) => {}
                // The error may name a lost object first, although a passing fault is the cause. A run without a fault will tell.
                Some(Err(_)) if has_met_fault && self.scene.bucket.lock().has_lost_something() => {}
                // A whole restore that has begun names its own point when it is given another.
                Some(Err(error)) if begun_ms.is_some() && matches!(at, At::Last) && asks_to_choose(&error) => {
                    audit(self.scene).await;
                    let is_named = |point: &&KnownPoint| error.to_string().contains(&time_text(point.time_ms));
                    let named_ms = self.scene.points.lock().present().find(is_named).map(|point| point.time_ms);
                    if named_ms.is_none() && self.scene.points.lock().show_a_loss {
                        return;
                    }
                    at = named_ms.map_or(at, At::Exactly);
                }
                Some(Err(error)) => return self.judge_refusal(&error, at, begun_ms).await,
            }
            if number >= DISTURBED_RUNS && !has_met_fault {
                calm_runs += 1;
            }
            if calm_runs == CALM_RUNS_MAX {
                let what = format!("{:?} has failed {calm_runs} times without a fault, last with {text:?}", self.what);
                return world.violate(FINISHES, what);
            }
            sleep(world.time_up_to(PAUSE_MAX)).await;
        }
    }

    async fn judge_refusal(&self, error: &Error, at: At, begun_ms: Option<u64>) {
        let world = &self.scene.world;
        audit(self.scene).await;
        let is_kept = |time_ms| {
            self.known(time_ms).is_some_and(|it| !it.is_gone && !self.scene.points.lock().broken.contains(&it.time_ms))
        };
        let is_reachable = self.scene.bucket.lock().other_disk.is_none();
        let text = error.to_string();
        // The run that has found all keys in place can't know that the one before had ended its work.
        if begun_ms.is_some() && text.contains("has keys already") {
            return self.judge_result(begun_ms).await;
        }
        let lacks_point = ["no backup", "no point", "two points"].iter().any(|words| text.contains(words));
        let may_lack_point = lacks_point && (!matches!(at, At::Exactly(_)) || begun_ms.is_none());
        let was_hidden = text.contains("no backup");
        // Any other time may mean a point that a loss has broken.
        let names_its_point = matches!(at, At::Exactly(time_ms) if Some(time_ms) == begun_ms);
        let may_meet_loss = !names_its_point && self.scene.bucket.lock().has_lost_something();
        if is_kept(begun_ms) && is_reachable && !may_lack_point && !was_hidden && !may_meet_loss {
            world.violate("P45: a restore can be finished while its point is kept", error);
        } else if is_kept(self.printed_ms.get())
            && is_reachable
            && !text.contains("no namespace")
            && !text.contains("unfinished")
        {
            world.violate("P45: a kept point can be restored", error);
        }
    }

    async fn judge_result(&self, time_ms: Option<u64>) {
        let Some(KnownPoint { snapshot, .. }) = self.known(time_ms) else { return };
        let world = &self.scene.world;
        let keys = self.destination.lock().keys();
        let shown = |(key, entry): (&Bytes, &Entry)| {
            (key.clone(), (entry.value.clone(), entry.lifetime.map(|it| it.left_at(entry.written_ms))))
        };
        let restored: Restored = keys.iter().map(shown).collect();
        let has_lease =
            |entry: Option<&Entry>| entry.is_some_and(|entry| matches!(entry.lifetime, Some(Lifetime::Lease(_))));
        // A key whose TTL was about to end may count as absent.
        let is_ending = |entry: Option<&Entry>| {
            entry
                .and_then(Entry::deadline_ms)
                .is_some_and(|ms| ms <= snapshot.agreed_ms + crate::backup::judge::CLOCK_TOLERANCE_MS)
        };
        let mut names = Vec::new();
        let (moment, why) = match &self.what {
            What::Prefix { prefix, deletes } => {
                let is_inside = |key: &Bytes| key.starts_with(prefix.as_bytes()) && !namespaces::contains(key);
                let is_meant = |key: &Bytes, entry: Option<&Entry>| {
                    is_inside(key) && !has_lease(entry) && !is_ending(entry) && (*deletes || entry.is_some())
                };
                let touched = self.before.iter().find(|(key, entry)| {
                    keys.get(*key) != Some(entry) && (!is_inside(key) || (!deletes && !keys.contains_key(*key)))
                });
                let touched = touched.map(|(key, _)| format!("{key:?} had to stay"));
                (Moment::PrefixRestored, difference(&restored, &snapshot, is_meant).or(touched))
            }
            What::Namespace(name) => {
                names.push(name.clone());
                (Moment::NamespaceRestored, None)
            }
            What::Cluster => {
                names.extend(namespace_names());
                let is_meant = |key: &Bytes, entry: Option<&Entry>| !namespaces::contains(key) && !has_lease(entry);
                (Moment::ClusterRestored, difference(&restored, &snapshot, is_meant))
            }
        };
        world.count(moment);
        if let Some(why) = why {
            let promise = if why.contains("lifetime") {
                "P45: a key gets the TTL that it had left"
            } else {
                "P45: a restore gives the keys of its point"
            };
            world.violate(promise, format_args!("{:?} of {:?}: {why}", self.what, time_ms.map(seconds)));
        }
        let namespaces = Namespaces::new(connect(world, &self.destination, &Shared::default()));
        for name in names {
            let head = format!("{}head", name.prefix());
            let old = snapshot
                .keys()
                .find(|(key, _)| **key == head)
                .map(|(_, entry)| String::from_utf8_lossy(&entry.value).into_owned());
            let quota =
                namespaces.summary(&name).await.ok().map(|it| format!("\"quota_bytes\":{},", it.settings.quota_bytes));
            let is_right = match (old.filter(|head| head.contains("\"is_removed\":false")), quota) {
                (Some(head), Some(quota)) => head.contains(&quota),
                (old, quota) => old.is_none() && quota.is_none(),
            };
            if !is_right {
                world.violate(
                    "P45: a namespace comes back with its settings",
                    format_args!("{name} of {:?}", time_ms.map(seconds)),
                );
            }
        }
    }
}

/// Whether an operator would simply try again.
fn is_passing(error: &Error) -> bool {
    matches!(
        error,
        Error::Store(_)
            | Error::Namespace(etcd_front::Error::Store(_))
            | Error::Archive { error: archive::Error::Target(_) | archive::Error::Silent(_), .. }
    ) || error.to_string().contains("because can't read")
}

fn asks_to_choose(error: &Error) -> bool {
    error.to_string().contains("several points may be the newest")
}

async fn restore(scene: &Scene) {
    let world = &scene.world;
    let what = match world.between(0, 6) {
        0..=2 => What::Prefix {
            prefix: world.pick(PREFIXES.into_iter().chain([""])).unwrap_or_default(),
            deletes: world.chance(500),
        },
        3 => What::Namespace(namespace_names()[world.between(0, 1) as usize].clone()),
        _ => What::Cluster,
    };
    let mut destination = match what {
        What::Prefix { .. } => scene.cluster.lock().copy(),
        What::Namespace(_) | What::Cluster => Cluster::new(world, 1 << world.between(0, 3), 1),
    };
    destination.expires_keys = false;
    // Points that are about to expire are the most interesting ones.
    let keep_ms = scene.points.lock().keep.as_millis() as u64;
    let at = match world.between(0, 3) {
        0 => At::Last,
        1 => At::Ago(keep_ms + world.between(0, 40_000)),
        _ => At::Ago(world.between(0, keep_ms)),
    };
    let before = destination.keys();
    Job { scene, what, before, destination: Shared::new(destination), printed_ms: Cell::new(None) }.finish(at).await;
}

/// `restore --check`.
async fn check(scene: &Scene) {
    let Scene { world, plan, bucket, .. } = scene;
    let checked = async {
        let reader = Reader::open(bucket::target(world, bucket, plan, false)).await?;
        let findings = reader.check().await?.text();
        let lacking = reader.restorable().await?.iter().any(|(_, is_whole)| !is_whole);
        let findings = findings.or_else(|| reader.findings().text());
        Ok::<_, archive::Error>(findings.or(lacking.then(|| "a block of a point is missing".to_owned())))
    };
    if let Some(message) = checked.await.unwrap_or_else(|error| Some(error.to_string())) {
        world.trace(format_args!("restore --check: {message}"));
        scene.hear(&format!("restore --check: {message}"));
    }
}

async fn keep_restoring(scene: &Scene, is_busy: &Cell<bool>) -> Infallible {
    loop {
        scene.world.wait_up_to(PAUSE_MAX).await;
        is_busy.set(true);
        times::ask_for_a_time(scene).await;
        if scene.world.chance(300) {
            Box::pin(check(scene)).await;
        } else {
            Box::pin(restore(scene)).await;
        }
        is_busy.set(false);
    }
}

/// Restores again and again while the faults last. The last restore must then come to its end.
pub(crate) async fn restore_during(scene: &Scene, faults: impl Future<Output = ()>) {
    let is_busy = Cell::new(false);
    let until_idle = async {
        while is_busy.get() {
            sleep(Duration::from_secs(1)).await;
        }
    };
    let outlast = async {
        faults.await;
        if timeout(FINISHING_MAX, until_idle).await.is_err() {
            scene.world.violate(FINISHES, format_args!("one still runs {FINISHING_MAX:?} after the last fault"));
        }
    };
    tokio::select! {
        biased;
        () = outlast => {}
        never = Box::pin(keep_restoring(scene, &is_busy)) => match never {},
    }
}
