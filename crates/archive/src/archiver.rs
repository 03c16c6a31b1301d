//! The archiver keeps an archive current. It waits for the archive's lock, runs a session, and begins again when the session ends.

use crate::error::Error;
use crate::moment::time_text;
use crate::pack::Origin;
use crate::progress::{Activity, Progress};
use crate::reader::Reader;
use crate::session::{Context, ReadBack, Session, Stop};
use crate::targets::Target;
use futures::future::LocalBoxFuture;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use store::Store;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use types::health::Task;

/// Another archiver takes over this long after a crash.
pub(crate) const LEASE_TTL: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// A single backup gives up when it has been held up for this long.
const STALL_MAX: Duration = Duration::from_secs(20);
/// Kubernetes kills a process 30 seconds after it has asked it to stop.
const LAST_POINT_WAIT_MAX: Duration = Duration::from_secs(20);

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
    /// How often all that the newest point needs is read back. That is also done at the start, unless this is `None`.
    pub read_back_every: Option<Duration>,
    pub progress: watch::Sender<Progress>,
}

/// What an archiver knows from its start to its end.
pub(crate) struct Run {
    pub(crate) reader: Reader,
    /// The name of its task, once the cluster may hear of it. An unusable target must not appear in `dhtctl status`.
    pub(crate) name: RefCell<Option<String>>,
    /// The IDs that the archive has had.
    pub(crate) archives: RefCell<BTreeSet<u64>>,
    read_back: RefCell<ReadBack>,
}

impl Run {
    async fn open(target: &Target) -> Result<Run, Error> {
        let reader = Reader::open(target.clone()).await?;
        Ok(Run { reader, name: RefCell::default(), archives: RefCell::default(), read_back: RefCell::default() })
    }

    pub(crate) fn note_archives(&self) {
        let catalog = self.reader.catalog();
        self.archives.borrow_mut().extend(catalog.packs.values().map(|pack| pack.label.origin.archive));
    }
}

impl Archiver {
    /// Archives the cluster's changes until `stop` resolves, and then writes a last point.
    ///
    /// # Errors
    /// If the target can't be used at the start, if an error is [final](Error::is_final), or if the last point can't be written.
    pub async fn follow(&self, stop: impl Future<Output = ()>) -> Result<(), Error> {
        let stopping = Stop::default();
        let opened = OnceCell::new();
        let work = async {
            let run = Run::open(&self.target).await?;
            let run = opened.get_or_init(|| run);
            match self.claim_unless_vanished(run).await {
                Ok(_) | Err(Error::Cluster(_) | Error::Vanished(_) | Error::Interrupted(_)) => {}
                Err(error) => return Err(error),
            }
            tokio::select! {
                biased;
                error = self.run_sessions(run, &stopping) => Err(error),
                never = self.keep_reporting(run) => match never {},
                never = self.keep_name(run) => match never {},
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
        if let Some(task) = opened.get().and_then(|run| self.task(run)) {
            // If this fails, the viewleaders notice that the reports have stopped.
            let _ = timeout(REPORT_EVERY, self.store.leave(task)).await;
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
        let run = Run::open(&self.target).await?;
        if run.reader.cluster().is_some() {
            return Err(Error::Usage("it is not empty; choose another target".to_owned()));
        }
        let origin = self.claim(&run).await?;
        let stop = Stop::default();
        tokio::select! {
            biased;
            written = self.until_first_point() => written,
            error = self.run_session(&run, origin, &stop, false) => Err(error),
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

    fn task(&self, run: &Run) -> Option<Task> {
        Some(self.progress.borrow().task(run.name.borrow().as_ref()?))
    }

    async fn keep_reporting(&self, run: &Run) -> Infallible {
        loop {
            if let Some(task) = self.task(run)
                && let Err(error) = self.store.report(task).await
            {
                tracing::debug!(%error, "no viewleader has taken a report");
            }
            sleep(REPORT_EVERY).await;
        }
    }

    /// Runs one session after the other, until one ends with a final error.
    async fn run_sessions(&self, run: &Run, stop: &Stop) -> Error {
        loop {
            let Err(error) = self.lock_and_run_session(run, stop).await;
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
    async fn lock_and_run_session(&self, run: &Run, stop: &Stop) -> Result<Infallible, Error> {
        run.reader.refresh().await?;
        let origin = self.claim_unless_vanished(run).await?;
        let lock_name = format!("_backup/{:016x}", origin.archive);
        self.progress.send_modify(|progress| progress.note_success(Activity::Beginning));
        let lock = tokio::select! {
            biased;
            () = stop.requested() => None,
            lock = self.store.lock(&lock_name, LEASE_TTL) => Some(lock?),
        };
        let has_lock = lock.is_some();
        let session = async {
            loop {
                // The wait for the lock may have taken days.
                run.reader.refresh().await?;
                let origin = self.claim_unless_vanished(run).await?;
                match self.run_session(run, origin, stop, has_lock).await {
                    // P67 (damage is healed): it keeps the lock, because a standby doesn't know of the damage.
                    flaw @ Error::Flawed(_) => self.progress.send_modify(|progress| progress.note_flaw(&flaw)),
                    error => return Err(error),
                }
                sleep(RETRY_PAUSE).await;
            }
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
    async fn run_session(&self, run: &Run, origin: Origin, stop: &Stop, has_lock: bool) -> Error {
        let context = Context {
            store: &self.store,
            reader: &run.reader,
            setup: self.setup,
            progress: &self.progress,
            stop,
            origin,
            keep: if has_lock { self.keep } else { None },
            keep_by_default: self.keep_by_default,
            every: self.every,
            read_back_every: self.read_back_every,
            read_back: &run.read_back,
            does_upkeep: has_lock,
        };
        match Session::begin(context).await {
            Ok(session) => Box::pin(session.run()).await,
            Err(error) => error,
        }
    }
}
