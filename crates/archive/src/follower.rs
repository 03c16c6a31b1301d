//! Keeps an archive current: waits for its lock, runs a session, and begins again whenever that ends.

use crate::error::Error;
use crate::pack::{self, Label, Origin};
use crate::reader::Reader;
use crate::session::{self, Means, Progress, Session};
use crate::target::Target;
use futures::future::LocalBoxFuture;
use std::time::Duration;
use store::Store;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use types::health::{Severity, Task};

/// Another follower takes over this long after a crash.
const LEASE_TTL: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A single backup gives up when it has been held up for this long.
const PATIENCE: Duration = Duration::from_secs(20);

/// Reads what a point stores besides the keys.
pub type Setup = fn(Store) -> LocalBoxFuture<'static, Result<String, Error>>;

pub struct Follower {
    pub store: Store,
    pub target: Target,
    pub setup: Setup,
    /// How far back points are kept.
    pub keep: Option<Duration>,
    pub keep_by_default: Duration,
    /// The time between two points.
    pub every: Duration,
    pub progress: watch::Sender<Progress>,
}

impl Follower {
    /// Checks that the target is this cluster's archive, or makes it one if it is empty.
    async fn claim(&self, reader: &Reader) -> Result<Origin, Error> {
        let (catalog, lineage) = (reader.catalog().await, self.store.lineage().await?);
        if let Some(origin) = catalog.origin() {
            return session::check_origin(origin, session::last_point(reader).await?.as_ref(), &lineage)
                .map(|()| origin);
        } else if let Some(name) = catalog.stranger.or(catalog.damaged.first().cloned()) {
            return Err(Error::Usage(format!("it is not empty, but has {name}; choose another target")));
        }
        let (archive, partitions) = (self.store.random(), self.store.partitions());
        let origin = Origin { archive, cluster: lineage.cluster, partitions };
        let label = Label { origin, span_ms: (lineage.time_ms, lineage.time_ms), horizon_ms: 0, follows: Vec::new() };
        self.target.prepare()?;
        self.target
            .write(&pack::new_name(lineage.time_ms, self.store.random()), &self.target.encode(&label, Vec::new()))
            .await?;
        reader.refresh().await?;
        Ok(reader.catalog().await.origin().unwrap_or(origin))
    }

    async fn run_session(&self, reader: &Reader, origin: Origin) -> Error {
        let Follower { store, progress, setup, keep, every, .. } = self;
        progress.send_modify(|progress| progress.point = None);
        let means =
            Means { store, reader, setup: *setup, progress, keep: keep.unwrap_or(self.keep_by_default), every: *every };
        match Session::begin(means, origin).await {
            Ok(session) => Box::pin(session.run()).await,
            Err(error) => error,
        }
    }

    /// The lock only saves work: two sessions at a time do no harm.
    async fn take_turn(&self, reader: &Reader) -> Result<Error, Error> {
        reader.refresh().await?;
        let origin = self.claim(reader).await?;
        self.progress.send_modify(|progress| progress.trouble = None);
        let lost = self.store.lock(&format!("_backup/{:016x}", origin.archive), LEASE_TTL).await?;
        tokio::select! {
        biased;
                    error = self.run_session(reader, origin) => Ok(error),
                    () = lost => Ok(Error::Interrupted("it has lost its lock; see dhtctl status".to_owned())),
                }
    }

    /// P38 (tasks).
    fn task(&self) -> Task {
        let Progress { current_at, trouble, .. } = self.progress.borrow().clone();
        let (age_ms, trouble) =
            (current_at.map(|at| at.elapsed().as_millis() as u64), trouble.map(|it| Severity::Warning.because(it)));
        Task { age_ms, trouble, ..Task::new(Task::BACKUP, self.target.name()) }
    }

    async fn keep_reporting(&self) -> std::convert::Infallible {
        loop {
            let _next_time = self.store.report(self.task()).await;
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Follows the cluster until `stop` resolves.
    ///
    /// # Errors
    /// If the target can't be used at the start, or if trying again can't help.
    pub async fn follow(&self, stop: impl Future<Output = ()>) -> Result<(), Error> {
        let work = async {
            let reader = Reader::open(self.target.clone()).await?;
            match self.claim(&reader).await {
                Ok(_) | Err(Error::Cluster(_)) => {}
                Err(error) => return Err(error),
            }
            let turns = async {
                loop {
                    let (Ok(error) | Err(error)) = self.take_turn(&reader).await;
                    if error.is_final() {
                        return error;
                    }
                    let trouble = Some(error.to_string());
                    if self.progress.borrow().trouble != trouble {
                        tracing::warn!(%error, "the backup begins again");
                    }
                    self.progress.send_modify(|progress| progress.trouble = trouble);
                    sleep(RETRY_PAUSE).await;
                }
            };
            tokio::select! {
            biased;
                            error = turns => Err(error),
                            never = self.keep_reporting() => match never {},
                        }
        };
        tokio::select! {
        biased;
                    outcome = Box::pin(work) => outcome,
                    () = stop => Ok(()),
                }
    }

    /// Writes one point into an empty target. Returns its time.
    ///
    /// # Errors
    /// If the target is not empty, or the cluster or the target fails.
    pub async fn once(&self) -> Result<u64, Error> {
        let reader = Reader::open(self.target.clone()).await?;
        if reader.cluster().await.is_some() {
            return Err(Error::Usage("it is not empty; choose another target".to_owned()));
        }
        let (origin, mut progress) = (self.claim(&reader).await?, self.progress.subscribe());
        let written = async {
            loop {
                let Progress { point, trouble, .. } = progress.borrow_and_update().clone();
                match (point, trouble) {
                    (Some((time_ms, _)), _) => return Ok(time_ms),
                    (None, None) => drop(progress.changed().await),
                    (None, Some(trouble)) => {
                        if timeout(PATIENCE, progress.wait_for(|it| it.point.is_some())).await.is_err() {
                            return Err(Error::Interrupted(trouble));
                        }
                    }
                }
            }
        };
        tokio::select! {
        biased;
                    error = self.run_session(&reader, origin) => Err(error),
                    written = written => written,
                }
    }
}
