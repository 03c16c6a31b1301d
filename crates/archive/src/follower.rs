//! Keeps an archive current: waits for its lock, runs a session, and begins again whenever that ends.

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

/// Another follower takes over this long after a crash.
const LEASE_TTL: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// A single backup gives up when it has been held up for this long.
const PATIENCE: Duration = Duration::from_secs(20);
/// Kubernetes kills a process 30 seconds after it has asked it to stop.
const LAST_POINT_WAIT_MAX: Duration = Duration::from_secs(20);
/// So many packs may have been on their way when a volume was unmounted.
const STRAY_PACKS_MAX: usize = 3;

/// Reads what a point stores besides the keys.
pub type Setup = fn(Store) -> LocalBoxFuture<'static, Result<String, Error>>;

pub struct Follower {
    pub store: Store,
    pub target: Target,
    pub setup: Setup,
    /// How far back points are kept. With `None`, that stays as the archive remembers it.
    pub keep: Option<Duration>,
    /// For an archive that remembers none.
    pub keep_by_default: Duration,
    /// The time between two points.
    pub every: Duration,
    pub progress: watch::Sender<Progress>,
}

impl Follower {
    /// Follows the cluster until `stop` resolves, and then writes a last point.
    ///
    /// # Errors
    /// If the target can't be used at the start, if trying again can't help, or if there is no last point.
    pub async fn follow(&self, stop: impl Future<Output = ()>) -> Result<(), Error> {
        let stopping = Stop::default();
        let is_announced = Cell::new(false);
        let work = async {
            let reader = Reader::open(self.target.clone()).await?;
            // A target that is of no use must not appear in `dhtctl status`.
            match self.claim_unless_vanished(&reader).await {
                Ok(_) | Err(Error::Cluster(_) | Error::Vanished(_)) => is_announced.set(true),
                Err(error) => return Err(error),
            }
            tokio::select! {
                biased;
                error = self.take_turns(&reader, &stopping) => Err(error),
                never = self.keep_reporting() => match never {},
            }
        };
        let last_point = async {
            stop.await;
            self.until_last_point(stopping.request()).await
        };
        let outcome = tokio::select! {
            biased;
            outcome = last_point => outcome,
            outcome = Box::pin(work) => outcome,
        };
        if is_announced.get() {
            let _it_falls_silent_anyway = timeout(REPORT_EVERY, self.store.leave(self.task())).await;
        }
        outcome
    }

    /// P47 (a last point).
    async fn until_last_point(&self, stopped_at: Instant) -> Result<(), Error> {
        let mut progress = self.progress.subscribe();
        let written = progress.wait_for(|progress| progress.point.is_some_and(|(_, at)| at >= stopped_at));
        let is_written = timeout(LAST_POINT_WAIT_MAX, written).await.is_ok_and(|progress| progress.is_ok());
        let progress = self.progress.borrow();
        let last = progress.point.map(|(time_ms, _)| time_text(time_ms));
        if is_written {
            tracing::info!("the last point is {}", last.unwrap_or_default());
            return Ok(());
        }
        let lacks = last.map_or("the latest writes".to_owned(), |last| format!("the writes after {last}"));
        let why = progress
            .trouble()
            .unwrap_or("it had not caught up; start it again, and wait until dhtctl status calls it current");
        Err(Error::Interrupted(format!(
            "the follower could not write a last point, so the backup may lack {lacks}: {why}"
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
            let _the_sender_lives =
                progress.wait_for(|it| it.point.is_some() || it.trouble().is_some()).await.map(drop);
            let goes_on = progress.wait_for(|it| it.point.is_some() || it.trouble().is_none());
            let is_stuck = timeout(PATIENCE, goes_on).await.is_err();
            let progress = self.progress.borrow();
            if let Some((time_ms, _)) = progress.point {
                return Ok(time_ms);
            } else if is_stuck {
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

    /// Returns when trying again can't help.
    async fn take_turns(&self, reader: &Reader, stop: &Stop) -> Error {
        loop {
            let Err(error) = self.take_turn(reader, stop).await;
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

    /// The lock only saves work: two sessions at a time do no harm. So a follower that is stopped doesn't wait for it.
    async fn take_turn(&self, reader: &Reader, stop: &Stop) -> Result<Infallible, Error> {
        reader.refresh().await?;
        let name = format!("_backup/{:016x}", self.claim_unless_vanished(reader).await?.archive);
        self.progress.send_modify(|progress| progress.note_success(Activity::Beginning));
        let lock = tokio::select! {
            biased;
            () = stop.requested() => None,
            lock = self.store.lock(&name, LEASE_TTL) => Some(lock?),
        };
        let has_lock = lock.is_some();
        let session = async {
            // The lock may have taken days.
            reader.refresh().await?;
            let origin = self.claim_unless_vanished(reader).await?;
            Err(self.run_session(reader, origin, stop, has_lock).await)
        };
        let lost = async {
            match lock {
                Some(lock) => lock.await,
                None => std::future::pending().await,
            }
        };
        // After a pause of this process, the session must not go on with what it has read before.
        tokio::select! {
            biased;
            () = lost => Err(Error::Interrupted("it has lost its lock; see dhtctl status".to_owned())),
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
            keep: self.keep.filter(|_| has_lock),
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
        let is_nearly_empty = reader.catalog().packs.len() <= STRAY_PACKS_MAX;
        // One stray pack may have all keys of a small cluster. But it names the pack before it.
        let (catalog, missing) = (reader.catalog(), reader.findings().missing);
        let first_follows = catalog.in_order().first().map(|oldest| oldest.label.follows.clone()).unwrap_or_default();
        let lacks_beginning = first_follows.iter().any(|(_, name)| missing.contains(name));
        if is_nearly_empty && (lacks_beginning || !reader.restorable().await?.iter().any(|(_, is_whole)| *is_whole)) {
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
        if let (None, Some(name)) = (catalog.origin(), catalog.stranger.as_ref().or(catalog.damaged.first())) {
            return Err(Error::Usage(format!("it is not empty, but has {name}; choose another target")));
        }
        let lineage = self.store.lineage().await?;
        if let Some(origin) = catalog.origin() {
            check_origin(origin, reader.last_point().await?.as_ref(), &lineage)?;
            return Ok(origin);
        }
        let origin =
            Origin { archive: self.store.random(), cluster: lineage.cluster, partitions: self.store.partitions() };
        let retention = Retention::new(self.keep.unwrap_or(self.keep_by_default), 0);
        let pack = self.target.encode(&Label::new(origin, lineage.time_ms, 0, retention), Vec::new());
        self.target.prepare()?;
        reader.write(&pack::new_name(lineage.time_ms, self.store.random()), &pack).await?;
        reader.refresh().await?;
        Ok(reader.catalog().origin().unwrap_or(origin))
    }
}
