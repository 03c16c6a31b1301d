//! The archiver keeps an archive current. It waits for the archive's lock, runs a session, and begins again when the session ends.

use crate::error::Error;
use crate::moment::time_text;
use crate::pack::{self, Label, Origin};
use crate::progress::{Activity, Progress};
use crate::reader::Reader;
use crate::retention::Retention;
use crate::session::{Context, Session, Stop, check_origin};
use crate::target::Target;
use futures::future::LocalBoxFuture;
use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;
use store::Store;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use types::health::Task;

/// Another archiver takes over this long after a crash.
const LEASE_TTL: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// A single backup gives up when it has been held up for this long.
const STALL_MAX: Duration = Duration::from_secs(20);
/// Kubernetes kills a process 30 seconds after it has asked it to stop.
const LAST_POINT_WAIT_MAX: Duration = Duration::from_secs(20);
/// This many packs may be in flight when a volume is unmounted. They land on the disk below it.
const STRAY_PACKS_MAX: usize = 3;

/// Reads what a point stores besides the keys.
pub type Setup = fn(Store) -> LocalBoxFuture<'static, Result<String, Error>>;

pub struct Archiver {
    pub store: Store,
    pub target: Target,
    pub setup: Setup,
    /// How far back points are kept. With `None`, the time that the archive remembers applies.
    pub keep: Option<Duration>,
    /// Applies if `keep` is `None` and the archive remembers no time.
    pub keep_by_default: Duration,
    /// The time between two points.
    pub every: Duration,
    pub progress: watch::Sender<Progress>,
}

impl Archiver {
    /// Archives the cluster's changes until `stop` resolves, and then writes a last point.
    ///
    /// # Errors
    /// If the target can't be used at the start, if an error is [final](Error::is_final), or if the last point can't be written.
    pub async fn follow(&self, stop: impl Future<Output = ()>) -> Result<(), Error> {
        let stopping = Stop::default();
        let is_announced = Cell::new(false);
        let work = async {
            let reader = Reader::open(self.target.clone()).await?;
            // Check the target before the first report: an unusable target must not appear in `dhtctl status`.
            match self.claim_unless_vanished(&reader).await {
                Ok(_) | Err(Error::Cluster(_) | Error::Vanished(_)) => is_announced.set(true),
                Err(error) => return Err(error),
            }
            tokio::select! {
                biased;
                error = self.run_sessions(&reader, &stopping) => Err(error),
                never = self.keep_reporting() => match never {},
            }
        };
        let last_point = async {
            stop.await;
            let stopped_at = stopping.request();
            self.until_last_point(stopped_at).await
        };
        let outcome = tokio::select! {
            biased;
            outcome = last_point => outcome,
            outcome = Box::pin(work) => outcome,
        };
        if is_announced.get() {
            // If this fails, the viewleaders notice that the reports have stopped.
            let _ = timeout(REPORT_EVERY, self.store.leave(self.task())).await;
        }
        outcome
    }

    /// P47 (a last point).
    async fn until_last_point(&self, stopped_at: Instant) -> Result<(), Error> {
        let mut progress = self.progress.subscribe();
        let written = progress.wait_for(|progress| progress.point.is_some_and(|(_, at)| at >= stopped_at));
        let is_written = matches!(timeout(LAST_POINT_WAIT_MAX, written).await, Ok(Ok(_)));
        let progress = self.progress.borrow();
        let last = progress.point.map(|(time_ms, _)| time_text(time_ms));
        if is_written {
            tracing::info!("the last point is {}", last.unwrap_or_default());
            return Ok(());
        }
        let lacks = match last {
            Some(last) => format!("the writes after {last}"),
            None => "the latest writes".to_owned(),
        };
        let why = progress
            .trouble()
            .unwrap_or("it had not caught up; start it again, and wait until dhtctl status calls it current");
        Err(Error::Interrupted(format!(
            "the archiver could not write a last point, so the backup may lack {lacks}: {why}"
        )))
    }

    /// Writes one point into an empty target. Returns its time.
    ///
    /// # Errors
    /// If the target is not empty, or the cluster or the target fails.
    pub async fn once(&self) -> Result<u64, Error> {
        let reader = Reader::open(self.target.clone()).await?;
        if reader.cluster().is_some() {
            return Err(Error::Usage("it is not empty; choose another target".to_owned()));
        }
        let origin = self.claim(&reader).await?;
        let stop = Stop::default();
        tokio::select! {
            biased;
            written = self.until_first_point() => written,
            error = self.run_session(&reader, origin, &stop, false) => Err(error),
        }
    }

    async fn until_first_point(&self) -> Result<u64, Error> {
        let mut progress = self.progress.subscribe();
        loop {
            // Neither wait can fail, because `self` has the sender.
            let _ = progress.wait_for(|now| now.point.is_some() || now.trouble().is_some()).await;
            let recovered = progress.wait_for(|now| now.point.is_some() || now.trouble().is_none());
            let is_stuck = timeout(STALL_MAX, recovered).await.is_err();
            let progress = self.progress.borrow();
            if let Some((time_ms, _)) = progress.point {
                return Ok(time_ms);
            }
            if is_stuck {
                return Err(Error::Interrupted(progress.trouble().unwrap_or_default().to_owned()));
            }
        }
    }

    fn task(&self) -> Task {
        self.progress.borrow().task(self.target.name())
    }

    async fn keep_reporting(&self) -> Infallible {
        loop {
            if let Err(error) = self.store.report(self.task()).await {
                tracing::debug!(%error, "no viewleader has taken a report");
            }
            sleep(REPORT_EVERY).await;
        }
    }

    /// Runs one session after the other, until one ends with a final error.
    async fn run_sessions(&self, reader: &Reader, stop: &Stop) -> Error {
        loop {
            let Err(error) = self.lock_and_run_session(reader, stop).await;
            if error.is_final() {
                return error;
            }
            self.progress.send_modify(|progress| {
                progress.end_session();
                progress.note_failure(Activity::Beginning, &error);
            });
            sleep(RETRY_PAUSE).await;
        }
    }

    /// The lock only saves work: two sessions at a time do no harm. So an archiver that was told to stop doesn't wait for the lock.
    async fn lock_and_run_session(&self, reader: &Reader, stop: &Stop) -> Result<Infallible, Error> {
        reader.refresh().await?;
        let origin = self.claim_unless_vanished(reader).await?;
        let lock_name = format!("_backup/{:016x}", origin.archive);
        self.progress.send_modify(|progress| progress.note_success(Activity::Beginning));
        let lock = tokio::select! {
            biased;
            () = stop.requested() => None,
            lock = self.store.lock(&lock_name, LEASE_TTL) => Some(lock?),
        };
        let has_lock = lock.is_some();
        let session = async {
            // The wait for the lock may have taken days.
            reader.refresh().await?;
            let origin = self.claim_unless_vanished(reader).await?;
            Err(self.run_session(reader, origin, stop, has_lock).await)
        };
        let lock_lost = async {
            match lock {
                Some(lock) => lock.await,
                None => std::future::pending().await,
            }
        };
        // The lock is polled first. After a pause of this process, the session must not go on with what it has read before.
        tokio::select! {
            biased;
            () = lock_lost => Err(Error::Interrupted("it has lost its lock; see dhtctl status".to_owned())),
            error = session => error,
        }
    }

    /// Only the holder of the lock decides what is deleted.
    async fn run_session(&self, reader: &Reader, origin: Origin, stop: &Stop, has_lock: bool) -> Error {
        let context = Context {
            store: &self.store,
            reader,
            setup: self.setup,
            progress: &self.progress,
            stop,
            origin,
            keep: if has_lock { self.keep } else { None },
            keep_by_default: self.keep_by_default,
            every: self.every,
            does_upkeep: has_lock,
        };
        match Session::begin(context).await {
            Ok(session) => Box::pin(session.run()).await,
            Err(error) => error,
        }
    }

    /// P46 (trouble is seen): the cluster remembers that this backup has had points. If they are gone, the path may lead to
    /// another disk, and only the operator can know.
    async fn claim_unless_vanished(&self, reader: &Reader) -> Result<Origin, Error> {
        if lacks_history(reader).await? {
            let name = self.target.name();
            let has_had_points = |task: &Task| task.kind == Task::BACKUP && task.name == name && task.age_ms.is_some();
            if self.store.tasks().await?.iter().any(has_had_points) {
                return Err(Error::Vanished(name.to_owned()));
            }
        }
        self.claim(reader).await
    }

    /// Checks that the target is this cluster's archive, or makes it one if it is empty.
    async fn claim(&self, reader: &Reader) -> Result<Origin, Error> {
        let catalog = reader.catalog();
        let unreadable_object = catalog.foreign_object.as_ref().or(catalog.damaged.first());
        if catalog.origin().is_none()
            && let Some(name) = unreadable_object
        {
            return Err(Error::Usage(format!("it is not empty, but has {name}; choose another target")));
        }
        let lineage = self.store.lineage().await?;
        if let Some(origin) = catalog.origin() {
            let last_point = reader.last_point().await?;
            check_origin(origin, last_point.as_ref(), &lineage)?;
            return Ok(origin);
        }
        let origin =
            Origin { archive: self.store.random(), cluster: lineage.cluster, partitions: self.store.partitions() };
        let retention = Retention::new(self.keep.unwrap_or(self.keep_by_default), 0);
        let label = Label::new(origin, lineage.time_ms, 0, retention);
        let pack = self.target.encode(&label, Vec::new());
        self.target.prepare()?;
        let name = pack::new_name(lineage.time_ms, self.store.random());
        reader.write(&name, &pack).await?;
        reader.refresh().await?;
        // Another archiver may have claimed the target at the same time.
        Ok(reader.catalog().origin().unwrap_or(origin))
    }
}

/// Whether the target is empty, or has only a few packs that are no complete archive.
async fn lacks_history(reader: &Reader) -> Result<bool, Error> {
    let catalog = reader.catalog();
    if catalog.packs.len() > STRAY_PACKS_MAX {
        return Ok(false);
    }
    // One stray pack may have all keys of a small cluster, and so a restorable point. But it names the pack before it.
    let missing = reader.findings().missing;
    if let Some(oldest) = catalog.in_order().first()
        && oldest.label.follows.iter().any(|(_, name)| missing.contains(name))
    {
        return Ok(true);
    }
    let points = reader.restorable().await?;
    Ok(!points.iter().any(|(_, is_whole)| *is_whole))
}
