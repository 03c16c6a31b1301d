//! How calls reach a namespace.

use super::job::{self, Finished, Job};
use super::reader;
use super::shared::{Published, Shared};
use super::writer::Writer;
use crate::blocking;
use crate::machine::Draft;
use crate::refusal::Refusal;
use crate::storage::{Log, Name};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

/// How long a request may wait. It is the same in etcd.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(7);
/// The most writes that wait. Those that have timed out count until the writer gets to them.
const JOBS_MAX: usize = 8192;

/// Its tasks end when it is dropped.
#[derive(Debug)]
pub(crate) struct Namespace {
    shared: Arc<Shared>,
    jobs: mpsc::Sender<Box<dyn Job>>,
    reads: mpsc::UnboundedSender<oneshot::Sender<Published>>,
    _tasks: JoinSet<()>,
}

async fn in_time<T>(answer: oneshot::Receiver<Result<T, Refusal>>) -> Result<T, Refusal> {
    tokio::time::timeout(CALL_TIMEOUT, answer).await.ok().and_then(Result::ok).unwrap_or(Err(Refusal::Timeout))
}

impl Namespace {
    pub(crate) fn start(log: Log) -> Namespace {
        let shared = Arc::new(Shared::new(log));
        let ((jobs, arriving_jobs), (reads, arriving_reads)) = (mpsc::channel(JOBS_MAX), mpsc::unbounded_channel());
        let mut tasks = JoinSet::new();
        tasks.spawn(Writer::new(shared.clone(), arriving_jobs).run());
        tasks.spawn(reader::serve_reads(shared.clone(), arriving_reads));
        tasks.spawn(reader::follow_head(shared.clone()));
        Namespace { shared, jobs, reads, _tasks: tasks }
    }

    pub(crate) fn name(&self) -> &Name {
        self.shared.log.name()
    }

    /// Every committed state, sooner or later.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Published> {
        self.shared.published.subscribe()
    }

    /// A snapshot with every write that was acknowledged before, through any front.
    pub(crate) async fn current(&self) -> Published {
        let (sender, answer) = oneshot::channel();
        self.reads.send(sender).map_err(|_| Refusal::Timeout)?;
        in_time(answer).await
    }

    /// Carries out a request that changes nothing. One that `scans` runs on another thread.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        scans: bool,
        request: impl FnOnce(&mut Draft) -> Result<T, Refusal> + Send + 'static,
    ) -> Finished<T> {
        let snapshot = self.current().await?;
        let mut draft = self.shared.draft(&snapshot);
        Ok((blocking::run_if(scans, move || request(&mut draft)).await?, snapshot))
    }

    /// Returns when the request's changes are on a majority of disks.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        request: impl Fn(&mut Draft) -> Result<T, Refusal> + Send + 'static,
    ) -> Finished<T> {
        let (job, answer) = job::new(request);
        self.jobs.try_send(job).map_err(|_| Refusal::TooManyRequests)?;
        in_time(answer).await
    }
}
