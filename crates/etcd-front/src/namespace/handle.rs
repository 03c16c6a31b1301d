//! How calls reach a namespace.

use super::announcer::{Announcer, Listener};
use super::job::{self, Finished, Job};
use super::memory::Claim;
use super::reader;
use super::renewer::{self, Renewal, Renewed};
use super::rest::Rest;
use super::shared::{CALL_TIMEOUT, Published, Shared};
use super::writer::Writer;
use crate::blocking;
use crate::machine::Draft;
use crate::refusal::Refusal;
use crate::storage::{Head, Log, Name};
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

/// A renewal that the writer hasn't answered by then goes to the renewer, too.
const RENEWAL_PATIENCE: Duration = Duration::from_millis(200);
/// The most writes that wait. Those that have timed out count until the writer gets to them.
const JOBS_MAX: usize = 8192;

/// Its tasks end when it is dropped.
#[derive(Debug)]
pub(crate) struct Namespace {
    shared: Arc<Shared>,
    jobs: mpsc::Sender<Box<dyn Job>>,
    reads: mpsc::UnboundedSender<oneshot::Sender<Published>>,
    renewals: mpsc::UnboundedSender<Renewal>,
    announcer: Arc<Announcer>,
    _tasks: JoinSet<()>,
}

impl Namespace {
    pub(crate) fn start(log: Log, memory: Claim, rest: Option<Rest>) -> Namespace {
        let (shared, announcer) = (Arc::new(Shared::new(log, memory)), Arc::<Announcer>::default());
        let ((jobs, arriving_jobs), (reads, arriving_reads)) = (mpsc::channel(JOBS_MAX), mpsc::unbounded_channel());
        let (renewals, arriving_renewals) = mpsc::unbounded_channel();
        let mut tasks = JoinSet::new();
        tasks.spawn(announcer.clone().run(shared.published.subscribe()));
        tasks.spawn(Writer::new(shared.clone(), arriving_jobs, rest).run());
        tasks.spawn(renewer::run(shared.clone(), arriving_renewals));
        tasks.spawn(reader::serve_reads(shared.clone(), arriving_reads));
        tasks.spawn(reader::poll_head(shared.clone()));
        Namespace { shared, jobs, reads, renewals, announcer, _tasks: tasks }
    }

    pub(crate) fn name(&self) -> &Name {
        self.shared.log.name()
    }

    /// For a lease.
    pub(crate) fn new_id(&self) -> u64 {
        self.shared.log.new_id()
    }

    /// The store has reported this version of the head.
    pub(crate) fn note_head(&self, version: u64) {
        self.shared.note_version(version);
        self.shared.heard.notify_one();
    }

    /// What to remember when the namespace is dropped.
    pub(crate) fn rest(&self) -> Option<Rest> {
        self.published().ok().map(|snapshot| Rest::of(&snapshot, self.shared.clock.now_ms()))
    }

    /// Returns when the front has read the namespace, or knows why it can't.
    pub(crate) async fn loaded(&self) {
        let is_loaded = |published: &Published| published.as_ref().err() != Some(&Refusal::NoLeader);
        drop(self.shared.published.subscribe().wait_for(is_loaded).await);
    }

    /// Whether the front's memory limits the namespace before its quota does, and four fifths of that are used.
    pub(crate) fn is_short_of_memory(&self) -> bool {
        let room_bytes = self.shared.memory.room_bytes();
        let is_short = |head: &Head| room_bytes < head.settings.quota_bytes && head.used_bytes >= room_bytes / 5 * 4;
        self.published().is_ok_and(|snapshot| is_short(&snapshot.head))
    }

    pub(crate) fn is_reloading(&self) -> bool {
        *self.shared.is_reloading.borrow()
    }

    /// Returns when the front begins to load a large namespace again.
    pub(crate) async fn reload(&self) {
        let _never_closed = self.shared.is_reloading.subscribe().changed().await;
    }

    /// Whether the front is cut off from the store, or far behind it.
    pub(crate) fn has_outage(&self) -> bool {
        self.shared.has_outage()
    }

    /// Returns as soon as [`Namespace::has_outage`].
    pub(crate) fn outage(&self) -> impl Future<Output = ()> + use<> {
        let shared = self.shared.clone();
        async move { shared.outage().await }
    }

    /// The newest committed state that this front has.
    pub(crate) fn published(&self) -> Published {
        self.shared.published.borrow().clone()
    }

    pub(crate) fn listen(&self) -> Listener {
        self.announcer.listen()
    }

    /// A snapshot with every write that was acknowledged before, through any front.
    pub(crate) async fn current(&self) -> Published {
        let (sender, answer) = oneshot::channel();
        self.reads.send(sender).map_err(|_| Refusal::Timeout)?;
        self.shared.in_time(answer.map(Result::ok)).await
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
        self.shared.in_time(answer.map(Result::ok)).await
    }

    /// Renewing twice does no harm, so the first answer counts.
    pub(crate) async fn renew(&self, ids: Arc<[i64]>) -> Result<Renewed, Refusal> {
        let (for_writer, (caller, out_of_turn)) = (ids.clone(), oneshot::channel());
        let by_writer = async {
            match self.write(move |draft| Ok(renewer::renew(draft, &for_writer))).await {
                Err(Refusal::TooManyRequests) => tokio::time::sleep(CALL_TIMEOUT).map(|()| Err(Refusal::Timeout)).await,
                written => written.map(|(ttls_s, at)| Renewed { ttls_s, revision: at.head.revision, id: at.head.id }),
            }
        };
        let by_renewer = async {
            tokio::time::sleep(RENEWAL_PATIENCE).await;
            self.renewals.send((ids, caller)).ok()?;
            out_of_turn.await.ok()
        };
        tokio::select! {
            renewed = by_writer => renewed,
            Some(renewed) = by_renewer => renewed,
        }
    }
}
