//! Two archivers keep one continuous backup, and are killed and paused on top of all other faults. Clients create and delete pairs of
//! keys in transactions. In the end, some points are restored. Each must have every write that was acknowledged before it, none that
//! began after it, and no half of a pair.

use super::timed_request::timed;
use super::{Workload, WorkloadClient};
use crate::error::Error;
use crate::random::Random;
use archive::{Archiver, Reader, Target};
use check::Outcome;
use check::report::{Verdict, WorkloadResult};
use client::{Client, Leaders, Options};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use types::PartitionId;

/// In half an hour, packs are merged, bases renewed and old points deleted.
const KEEP: Duration = Duration::from_secs(20 * 60);
const EVERY: Duration = Duration::from_secs(2);
const LIFE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(40));
/// The longer ones outlast the lock, so that both archivers write.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));
const CATCH_UP: Duration = Duration::from_secs(120);
const POINTS_RESTORED: usize = 20;
/// A transaction deletes the pair that its client has created this many steps before.
const PAIR_LIFE_STEPS: u64 = 200;

/// The client, and the step that creates it.
type Pair = (u64, u64);

#[derive(Clone, Copy)]
struct Write {
    called: Instant,
    answered: Instant,
    outcome: Outcome,
}

impl Write {
    fn must_show(self, at: Instant) -> bool {
        self.outcome == Outcome::Done && self.answered < at
    }

    fn may_show(self, at: Instant) -> bool {
        self.outcome != Outcome::NotDone && self.called <= at
    }
}

#[derive(Default)]
struct Records {
    created: BTreeMap<Pair, Write>,
    deleted: HashMap<Pair, Write>,
    /// By their time in the archive.
    points: BTreeMap<u64, Instant>,
    faults: usize,
    violation: Option<String>,
    is_calm: bool,
    is_stopped: bool,
}

impl Records {
    /// `halves` counts the keys that a point has of each pair.
    fn judge(&self, at: Instant, halves: &HashMap<Pair, u8>) -> Result<(), String> {
        for (pair, created) in &self.created {
            let deleted = self.deleted.get(pair);
            let why = match halves.get(pair) {
                None if created.must_show(at) && !deleted.is_some_and(|it| it.may_show(at)) => "lacks the acknowledged",
                Some(2) if !created.may_show(at) => "has the later or refused",
                Some(2) if deleted.is_some_and(|it| it.must_show(at)) => "has the deleted",
                None | Some(2) => continue,
                Some(_) => "has half of the",
            };
            return Err(format!("{why} pair {pair:?}"));
        }
        Ok(())
    }
}

struct BackupWorkload {
    prefix: String,
    /// With the seed that chooses the points.
    archive: OnceLock<(TempDir, u64)>,
    records: Mutex<Records>,
}

pub(super) fn make(prefix: &str) -> Arc<dyn Workload> {
    Arc::new(BackupWorkload { prefix: prefix.to_owned(), archive: OnceLock::new(), records: Mutex::default() })
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime starts")
}

impl Workload for BackupWorkload {
    fn client(self: Arc<Self>, mut worker: WorkloadClient) -> BoxFuture<'static, ()> {
        self.archive.get_or_init(|| {
            for _ in 0..2 {
                let (this, random) = (self.clone(), Random::new(worker.random.next()));
                let worker = WorkloadClient { random, ..worker.clone() };
                std::thread::spawn(move || this.follow_and_die(worker));
            }
            (
                TempDir::with_prefix_in("backup-", &worker.directory).expect("a directory can be made"),
                worker.random.next(),
            )
        });
        Box::pin(async move {
            let mut step = PAIR_LIFE_STEPS;
            while worker.next().await {
                step += 1;
                self.write(&worker, step).await;
            }
        })
    }

    fn read_back<'a>(&'a self, _client: &'a Client) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async {
            self.records.lock().is_calm = true;
            let (began, last) = (Instant::now(), self.records.lock().created.values().map(|it| it.answered).max());
            while self.records.lock().points.values().max() < last.as_ref() {
                if began.elapsed() > CATCH_UP {
                    self.records.lock().violation.get_or_insert("the backup did not catch up".to_owned());
                    break;
                }
                tokio::time::sleep(EVERY / 10).await;
            }
            self.records.lock().is_stopped = true;
            Ok(())
        })
    }

    fn verdict(&self, name: &str) -> WorkloadResult {
        self.records.lock().is_stopped = true;
        let (verdict, sentence) = match runtime().block_on(self.restore_points()) {
            Ok(sentence) => (Verdict::Held, sentence),
            Err(sentence) => (Verdict::Violated, sentence),
        };
        let operations = self.records.lock().created.len() as u64;
        WorkloadResult { name: name.to_owned(), operations, verdict, sentence, violation: None }
    }

    fn effects(&self) -> usize {
        self.records.lock().created.values().filter(|write| write.outcome == Outcome::Done).count()
    }
}

impl BackupWorkload {
    fn target(&self) -> Target {
        Target::new(self.archive.wait().0.path(), None).expect("it is a directory")
    }

    fn keys(&self, (client, step): Pair) -> [String; 2] {
        ["a", "b"].map(|half| format!("{}pair-{client}-{step}-{half}", self.prefix))
    }

    fn pair_of(&self, key: &[u8]) -> Option<Pair> {
        let mut parts = str::from_utf8(key).ok()?.strip_prefix(&self.prefix)?.strip_prefix("pair-")?.split('-');
        Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
    }

    async fn write(&self, worker: &WorkloadClient, step: u64) {
        let (new, old) = ((worker.number, step), (worker.number, step - PAIR_LIFE_STEPS));
        // A pair whose outcome is unknown could appear after its deletion.
        let old =
            Some(old).filter(|old| self.records.lock().created.get(old).is_some_and(|it| it.outcome == Outcome::Done));
        let transaction = self.keys(new).into_iter().fold(worker.client.transaction(), |it, key| it.put(key, "x"));
        let transaction = old.into_iter().flat_map(|old| self.keys(old)).fold(transaction, |it, key| it.delete(key));
        let keys: Vec<String> = old.into_iter().chain([new]).flat_map(|pair| self.keys(pair)).collect();
        let needs = worker.needs(&keys);
        let (called, outcome) = (Instant::now(), timed(worker, needs, transaction.commit()).await.outcome.checked());
        let (write, records) = (Write { called, answered: Instant::now(), outcome }, &mut *self.records.lock());
        records.created.insert(new, write);
        records.deleted.extend(old.map(|old| (old, write)));
    }

    /// An archiver has no disk, so dropping its runtime kills it, and blocking its thread pauses it.
    fn follow_and_die(&self, mut worker: WorkloadClient) {
        while !self.records.lock().is_stopped {
            let (runtime, mut random) = (runtime(), Random::new(worker.random.next()));
            runtime.block_on(async {
                tokio::select! {
                    () = self.disturb(&mut random) => {}
                    outcome = self.follow(&worker) => {
                        if let Err(error @ (archive::Error::Foreign(_) | archive::Error::Usage(_))) = outcome {
                            self.records.lock().violation.get_or_insert(format!("an archiver gave up: {error}"));
                        }
                        tokio::time::sleep(EVERY / 10).await;
                    }
                }
            });
            runtime.shutdown_background();
        }
    }

    /// Returns when the archiver is to be killed.
    async fn disturb(&self, random: &mut Random) {
        let mut due = Instant::now() + random.between(LIFE.0, LIFE.1);
        while !self.records.lock().is_stopped {
            tokio::time::sleep(random.between(Duration::ZERO, EVERY / 10)).await;
            if Instant::now() > due && !self.records.lock().is_calm {
                self.records.lock().faults += 1;
                if random.percent(60) {
                    return;
                }
                std::thread::sleep(random.between(PAUSE.0, PAUSE.1));
                due = Instant::now() + random.between(LIFE.0, LIFE.1);
            }
        }
    }

    async fn follow(&self, worker: &WorkloadClient) -> Result<(), archive::Error> {
        let leaders = Leaders::through(worker.connector.clone(), &worker.viewleaders)?;
        let archiver = Archiver {
            store: Client::connect_through(leaders, Options::default()).await?.into(),
            target: self.target(),
            setup: |_| async { Ok(String::new()) }.boxed_local(),
            keep: None,
            keep_by_default: KEEP,
            every: EVERY,
            read_back_every: Some(Duration::from_secs(20)),
            progress: Default::default(),
        };
        let mut progress = archiver.progress.subscribe();
        let note_points = async {
            while progress.changed().await.is_ok() {
                self.records
                    .lock()
                    .points
                    .extend(progress.borrow().point.map(|(time_ms, at)| (time_ms, at.into_std())));
            }
        };
        Box::pin(archiver.follow(note_points)).await
    }

    /// The last point, and others at random.
    async fn restore_points(&self) -> Result<String, String> {
        self.records.lock().violation.clone().map_or(Ok(()), Err)?;
        let failed = |error: archive::Error| format!("the backup can't be read: {error}");
        // Before the listing, because an archiver that is told to stop may write one more point.
        let mut points = Vec::from_iter(self.records.lock().points.clone());
        let reader = Reader::open(self.target()).await.map_err(failed)?;
        reader.check().await.map_err(failed)?.text().map_or(Ok(()), Err)?;
        let (last, restorable) = (points.pop(), reader.restorable().await.map_err(failed)?);
        let restorable: BTreeMap<u64, bool> =
            restorable.into_iter().map(|(moment, is_whole)| (moment.time_ms, is_whole)).collect();
        let newest_ms = restorable.keys().next_back().copied().unwrap_or_default();
        points.retain(|(time_ms, _)| time_ms + KEEP.as_millis() as u64 >= newest_ms);
        if let Some((time_ms, _)) = points.iter().find(|(time_ms, _)| restorable.get(time_ms) != Some(&true)) {
            return Err(format!("the point {time_ms} was written, but can't be restored"));
        }
        Random::new(self.archive.wait().1).shuffle(&mut points);
        let chosen = Vec::from_iter(last.iter().chain(&points).take(POINTS_RESTORED));
        for (time_ms, at) in &chosen {
            let (point, mut halves) = (reader.point(*time_ms).await.map_err(failed)?, HashMap::new());
            let fetched = reader.fetch(&point, self.prefix.as_bytes(), |_| drop).await.map_err(failed)?;
            for records in (0..point.partitions() as u32).flat_map(|partition| fetched.records(PartitionId(partition)))
            {
                for pair in records.map_err(failed)?.iter().filter_map(|record| self.pair_of(&record.key)) {
                    *halves.entry(pair).or_default() += 1;
                }
            }
            self.records.lock().judge(*at, &halves).map_err(|why| format!("the point {time_ms} {why}"))?;
        }
        let (restored, all, faults) = (chosen.len(), points.len() + 1, self.records.lock().faults);
        Ok(format!("{restored} of {all} points restored, and right; {faults} archivers killed or paused"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a check that accepts a wrong point, or refuses a write that overlaps it.
    #[test]
    fn a_point_has_what_was_acknowledged_and_nothing_later() {
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let write = |called| Write { called: at(called), answered: at(called + 2), outcome: Outcome::Done };
        let (created, deleted) = ([((0, 1), write(1))].into(), [((0, 1), write(5))].into());
        let records = Records { created, deleted, ..Records::default() };
        let allows = |seconds, halves: Option<u8>| {
            records.judge(at(seconds), &halves.into_iter().map(|halves| ((0, 1), halves)).collect()).is_ok()
        };
        let times = [0, 2, 4, 6, 8];
        assert_eq!(times.map(|seconds| allows(seconds, None)), [true, true, false, true, true]);
        assert_eq!(times.map(|seconds| allows(seconds, Some(2))), [false, true, true, true, false]);
        assert_eq!(times.map(|seconds| allows(seconds, Some(1))), [false; 5]);
    }
}
