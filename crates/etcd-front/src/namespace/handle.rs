//! How calls reach a namespace.

use super::announcer::{Announcer, Wakeups};
use super::job::{self, Finished, Job};
use super::reader;
use super::renewer::{self, Admits, Renewal, Renewed};
use super::shared::{CALL_TIMEOUT, Published, Retained, Shared};
use super::writer::Writer;
use crate::blocking;
use crate::machine::Draft;
use crate::refusal::Refusal;
use crate::storage::{Credential, Error, Head, Log, Name};
use client::Found;
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// A renewal that the writer hasn't answered by then goes to the renewer, too.
const RENEWER_DELAY: Duration = Duration::from_millis(200);
const RECHECK_PAUSE: Duration = Duration::from_millis(500);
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
    began: Instant,
    _tasks: JoinSet<()>,
}

impl Namespace {
    pub(crate) fn start(log: Log, retained: Arc<Retained>) -> Namespace {
        let shared = Arc::new(Shared::new(log, retained));
        let announcer = Arc::<Announcer>::default();
        let (jobs, arriving_jobs) = mpsc::channel(JOBS_MAX);
        let (reads, arriving_reads) = mpsc::unbounded_channel();
        let (renewals, arriving_renewals) = mpsc::unbounded_channel();
        let mut tasks = JoinSet::new();
        tasks.spawn(announcer.clone().run(shared.published.subscribe()));
        tasks.spawn(Writer::new(shared.clone(), arriving_jobs).run());
        tasks.spawn(renewer::run(shared.clone(), arriving_renewals));
        tasks.spawn(reader::serve_reads(shared.clone(), arriving_reads));
        tasks.spawn(reader::poll_head(shared.clone()));
        Namespace { shared, jobs, reads, renewals, announcer, began: Instant::now(), _tasks: tasks }
    }

    pub(crate) fn name(&self) -> &Name {
        self.shared.log.name()
    }

    /// When the front began to load it.
    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// A random ID for a lease.
    pub(crate) fn new_id(&self) -> u64 {
        self.shared.log.new_id()
    }

    /// The store has reported this head.
    pub(crate) fn note_head(&self, head: &Found) {
        self.shared.tail.note_head(head);
        self.shared.note_version(head.version.0);
        *self.shared.heard_at.lock() = Instant::now();
    }

    /// Whether it is being loaded, or has a lease to end.
    pub(crate) fn has_work(&self) -> bool {
        match self.published() {
            Ok(snapshot) => snapshot.state.next_deadline_ms().is_some_and(|ms| ms <= self.shared.now_ms()),
            Err(refusal) => refusal == Refusal::NoLeader,
        }
    }

    /// P49 (revoked): returns when the store has a head without these credentials, or they have expired.
    pub(crate) async fn end_of(&self, credential: &Credential) {
        let mut known = self.shared.credentials.subscribe();
        let revoked = async {
            loop {
                drop(known.wait_for(|all| all.as_ref().is_some_and(|all| !all.contains(credential))).await);
                // The credentials may be newer than the head that this front knows, so the store decides.
                match self.shared.log.head().await {
                    Ok(head) if head.credential(&credential.id).is_none() => return,
                    Err(Error::Missing(_)) => return,
                    _ => self.shared.note_version(Shared::UNKNOWN),
                }
                tokio::time::sleep(RECHECK_PAUSE).await;
            }
        };
        let left = Duration::from_secs(credential.expires_s.saturating_sub(self.shared.log.wall_clock_s()));
        let _expired = tokio::time::timeout(left, revoked).await;
    }

    /// Returns when the front has read the namespace, or knows why it can't.
    pub(crate) async fn loaded(&self) {
        let is_loaded = |published: &Published| published.as_ref().err() != Some(&Refusal::NoLeader);
        drop(self.shared.published.subscribe().wait_for(is_loaded).await);
    }

    /// Whether the front's memory limits the namespace before its quota does, and four fifths of that are used.
    pub(crate) fn is_short_of_memory(&self) -> bool {
        let room_bytes = self.shared.retained.memory.room_bytes();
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

    pub(crate) async fn check_writable(&self) -> Result<(), Refusal> {
        self.shared.log.check_writable().await.map_err(|error| Refusal::from(&error))
    }

    /// The newest committed state that this front has.
    pub(crate) fn published(&self) -> Published {
        self.shared.published.borrow().clone()
    }

    pub(crate) fn listen(&self) -> Wakeups {
        self.announcer.listen()
    }

    /// A snapshot with every write that was acknowledged before, through any front.
    pub(crate) async fn current(&self) -> Published {
        let (sender, answer) = oneshot::channel();
        self.reads.send(sender).map_err(|_| Refusal::Timeout)?;
        self.shared.in_time(answer.map(Result::ok)).await
    }

    /// Carries out a request that changes nothing, on the newest state that this front has. To be linearizable, it must follow
    /// [`Namespace::current`] or a write. A request that `scans` runs on another thread.
    pub(crate) async fn read_published<T: Send + 'static>(
        &self,
        scans: bool,
        request: impl FnOnce(&mut Draft, &Head) -> Result<T, Refusal> + Send + 'static,
    ) -> Finished<T> {
        let snapshot = match self.published() {
            Ok(snapshot) => snapshot,
            Err(_) => self.current().await?,
        };
        let mut draft = self.shared.draft(&snapshot);
        let known = snapshot.clone();
        let answer = blocking::run_if(scans, move || request(&mut draft, &known.head)).await?;
        Ok((answer, snapshot))
    }

    /// Returns when the request's changes are on a majority of disks.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        request: impl Fn(&mut Draft, &Head) -> Result<T, Refusal> + Send + 'static,
    ) -> Finished<T> {
        let (job, answer) = job::new(request);
        self.jobs.try_send(job).map_err(|_| Refusal::TooManyRequests)?;
        self.shared.in_time(answer.map(Result::ok)).await
    }

    /// Asks the writer, and the renewer too if the writer is slow. Renewing twice does no harm, so the first answer counts.
    pub(crate) async fn renew(&self, ids: Arc<[i64]>, admits: Admits) -> Result<Renewed, Refusal> {
        let (caller, out_of_turn) = oneshot::channel();
        let renewal = Renewal { ids: ids.clone(), admits: admits.clone(), caller };
        let by_writer = async {
            let renew = move |draft: &mut Draft, head: &Head| {
                admits(head)?;
                Ok(renewer::renew(draft, &ids))
            };
            match self.write(renew).await {
                Ok((ttls_s, snapshot)) => {
                    Ok(Renewed { ttls_s, revision: snapshot.head.revision, id: snapshot.head.id })
                }
                // The writer's queue is full, but the renewer may still answer.
                Err(Refusal::TooManyRequests) => {
                    tokio::time::sleep(CALL_TIMEOUT).await;
                    Err(Refusal::Timeout)
                }
                Err(refusal) => Err(refusal),
            }
        };
        let by_renewer = async {
            tokio::time::sleep(RENEWER_DELAY).await;
            self.renewals.send(renewal).ok()?;
            out_of_turn.await.ok()
        };
        tokio::select! {
            biased;
            renewed = by_writer => renewed,
            Some(renewed) = by_renewer => renewed,
        }
    }
}
