//! Evaluates this front's writes in batches, and commits them. A front that writes alone has several in flight (`chain.rs`).
//!
//! Fronts race for the head, and alternate when they meet. Each then builds on the other's commit as watches report it (`tail.rs`).
//! That is quick, but a write that takes long to evaluate would never win. For such a write, and for a batch that keeps losing, the
//! writer waits in line, and the other fronts wait for it.

use super::chain::{Chain, Link};
use super::job::Job;
use super::loaded::LoadedNamespace;
use super::pace::Pace;
use super::shared::{Proof, Published, Shared, Snapshot};
use crate::blocking;
use crate::machine::Draft;
use crate::refusal::Refusal;
use crate::storage::{Error, Head, LOSSES_MAX, Precedence, Swap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const BATCH_JOBS_MAX: usize = 1024;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Each attempt at a damaged namespace reads all of it.
const RELOAD_PAUSE: Duration = Duration::from_secs(5);
/// The longest wait for a rival, unless commits are so slow that none could finish in this time.
const YIELD_MAX: Duration = Duration::from_millis(100);
/// A race that takes longer has met an outage, and says nothing about the next one.
const COMMIT_TIME_MAX: Duration = Duration::from_millis(200);
/// Further fronts get their turn in the line.
const RIVALS_MAX: u32 = 3;
/// A watch of the log also reports the front's own commits. For larger ones, that costs more than the reads that it saves.
const ECHOED_BYTES_MAX: usize = 256 << 10;
/// Time for a quick writer in the line to finish. Without it, each writer would join the line before the other has left.
const LINE_PAUSE: Duration = Duration::from_millis(25);
/// After the last sign of a rival, commits don't overlap for this long. A rival can't win against a head that changes all the time.
const ALONE_AFTER: Duration = Duration::from_secs(2);

pub(super) struct Writer {
    shared: Arc<Shared>,
    loaded: LoadedNamespace,
    arriving: mpsc::Receiver<Box<dyn Job>>,
    jobs: Vec<Box<dyn Job>>,
    /// How many other fronts seem to want to write.
    rivals: u32,
    /// The task that watches the log, while there are rivals.
    watching: JoinSet<()>,
    /// How long the last race has taken.
    commit_time: Duration,
    losses: u32,
    has_long_work: bool,
    pace: Pace,
    /// From then on, commits may overlap.
    alone_from: Instant,
}

/// How a chain of commits has ended.
enum Ending {
    Won {
        /// Another writer has lost meanwhile.
        is_contended: bool,
    },
    Lost,
}

/// What is to be committed together.
struct Batch {
    draft: Draft,
    /// How many of the jobs are in it.
    count: usize,
}

impl Writer {
    pub(super) fn new(shared: Arc<Shared>, arriving: mpsc::Receiver<Box<dyn Job>>) -> Writer {
        let loaded = LoadedNamespace::new(shared.clone());
        Writer {
            shared,
            loaded,
            arriving,
            jobs: Vec::new(),
            rivals: 0,
            watching: JoinSet::new(),
            commit_time: Duration::ZERO,
            losses: 0,
            has_long_work: false,
            pace: Pace::new(),
            alone_from: Instant::now(),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let is_busy = !self.jobs.is_empty() || self.has_long_work || self.losses > 0;
            tokio::select! {
                biased;
                () = self.loaded.wait_for_work() => {}
                () = std::future::ready(()), if is_busy => {}
                Some(job) = self.arriving.recv() => self.jobs.push(job),
            }
            self.loaded.prune().await;
            let outcome = if !self.loaded.is_loaded() {
                // If the load fails, the writes that are waiting get its error.
                self.take_arrivals();
                self.loaded.load().await
            } else if self.has_long_work || self.losses >= LOSSES_MAX {
                Box::pin(self.take_turn()).await
            } else {
                self.race().await
            };
            if let Err(error) = outcome {
                tracing::debug!(namespace = %self.shared.log.name(), %error, "a call to the store has failed");
                self.finish(self.jobs.len(), &Err(Refusal::from(&error)));
                self.has_long_work = false;
                self.loaded.note_failure();
                sleep(if matches!(error, Error::Damaged(..)) { RELOAD_PAUSE } else { RETRY_PAUSE }).await;
            }
        }
    }

    fn take_arrivals(&mut self) {
        while self.jobs.len() < BATCH_JOBS_MAX
            && let Ok(job) = self.arriving.try_recv()
        {
            self.jobs.push(job);
        }
    }

    async fn race(&mut self) -> Result<(), Error> {
        self.take_arrivals();
        let (known, is_current) = match self.base_for_commit().await {
            None => (self.loaded.catch_up().await?, true),
            known => (known, false),
        };
        let Some(known) = known else { return Ok(()) };
        let Batch { draft, count } = self.evaluate_quickly(&known).await;
        if draft.log.is_empty() && !self.loaded.has_offer() {
            // P36 (etcd namespaces): answers without a change are reads, so the head must have been read after they arrived.
            if is_current || count == 0 {
                self.finish(count, &Ok(known));
            } else {
                self.shared.note_version(Shared::UNKNOWN);
            }
            return Ok(());
        }
        if self.rivals > 0 {
            self.note_rival();
        }
        let (has_lost_before, log_bytes) = (self.losses > 0, draft.log.len());
        let mut chain = Chain::after(known.head.clone());
        self.add_link(&mut chain, &known.head, &Batch { draft, count });
        // The chain may go on for ever, and must not keep this state in memory.
        drop(known);
        let Ending::Won { is_contended } = self.commit_chain(&mut chain).await? else {
            self.rivals = self.rivals.max(1);
            self.losses += 1;
            self.watch_rivals(&chain.base, log_bytes);
            return self.catch_up_after_loss(&chain.base).await;
        };
        // A front that has lost although this one has just let its rivals commit is one more rival.
        if is_contended && !has_lost_before {
            self.rivals = (self.rivals + 1).min(RIVALS_MAX);
        }
        self.let_rivals_commit(chain.base.version()).await;
        self.watch_rivals(&chain.base, log_bytes);
        Ok(())
    }

    fn note_rival(&mut self) {
        self.alone_from = Instant::now() + ALONE_AFTER;
    }

    fn add_link(&mut self, chain: &mut Chain, before: &Head, batch: &Batch) {
        let (proposal, swap) = self.loaded.propose(before, &batch.draft, Precedence::Ordinary);
        chain.push(Link { proposal, jobs: self.jobs.drain(..batch.count).collect() }, swap);
        self.pace.note_start(batch.count);
    }

    /// Publishes and answers the commits in their order, until none is in flight. If one fails, the writer gets its jobs back, and
    /// those of all later commits.
    async fn commit_chain(&mut self, chain: &mut Chain) -> Result<Ending, Error> {
        let mut is_contended = false;
        while let Some((Link { proposal, jobs }, answer)) = self.extend_until_answer(chain).await {
            let took = proposal.began.elapsed();
            let settled = answer.map(|swap| {
                self.pace.note_end(took);
                self.commit_time = took.min(COMMIT_TIME_MAX);
                self.loaded.settle(&chain.base, proposal, swap)
            });
            let Ok(Some(committed)) = settled else {
                // P112 (chains of commits): after a loss, no later commit can win, so all are repeated. After an error, any of them
                // may yet take effect, so all fail.
                self.jobs.splice(..0, jobs.into_iter().chain(chain.abandon()));
                return settled.map(|_| Ending::Lost);
            };
            if committed.is_contended {
                is_contended = true;
                self.note_rival();
            }
            chain.base = committed.snapshot.head.clone();
            self.answer(jobs, &Ok(committed.snapshot));
        }
        Ok(Ending::Won { is_contended })
    }

    /// Waits for the answer to the oldest commit, and adds the jobs that arrive meanwhile to the chain.
    async fn extend_until_answer(&mut self, chain: &mut Chain) -> Option<(Link, Result<Swap, Error>)> {
        let wait = self.shared.retained.leases.begin_wait();
        loop {
            let (open_for, in_flight) = (chain.open_for(), chain.in_flight());
            let may_extend = self.may_extend() && !open_for.is_zero();
            let arrival = async {
                self.pace.ready(in_flight).await;
                self.arriving.recv().await
            };
            tokio::select! {
                biased;
                answered = chain.next_answer() => {
                    self.shared.retained.leases.end_wait(wait);
                    return answered;
                }
                Ok(Some(job)) = async { timeout(open_for, arrival).await }, if may_extend => self.jobs.push(job),
            }
            self.extend(chain).await;
        }
    }

    /// If not, the chain runs out, and the writer gets to its other work.
    fn may_extend(&self) -> bool {
        let is_alone = self.alone_from <= Instant::now();
        is_alone && !self.has_long_work && self.jobs.len() < BATCH_JOBS_MAX
    }

    /// Evaluates the waiting jobs on the state of the newest commit in flight, and commits them after it.
    async fn extend(&mut self, chain: &mut Chain) {
        let Some(newest) = chain.newest() else { return };
        let (head, state) = (newest.head.clone(), newest.state.clone());
        let state = self.loaded.pruned(&state).await.unwrap_or(state);
        let unconfirmed = Arc::new(Snapshot { head, state, proof: Proof::default() });
        self.take_arrivals();
        let batch = self.evaluate_quickly(&unconfirmed).await;
        // P112 (chains of commits): only a commit confirms an answer. Jobs that change nothing wait for one, or for a read of the head.
        if batch.draft.log.is_empty() {
            // Otherwise each arrival would have all of them evaluated again.
            self.pace.note_start(batch.count);
        } else {
            self.add_link(chain, &unconfirmed.head, &batch);
        }
    }

    async fn evaluate_quickly(&mut self, known: &Arc<Snapshot>) -> Batch {
        let (batch, jobs) = self.evaluate(known, self.shared.draft(known).quick()).await;
        self.jobs = jobs;
        self.has_long_work = batch.draft.has_met_long_work();
        batch
    }

    /// The newest state that is known without a read. Only a commit confirms it.
    async fn base_for_commit(&mut self) -> Option<Arc<Snapshot>> {
        match self.loaded.newest() {
            None if !self.jobs.is_empty() => self.loaded.reported(self.commit_time).await,
            known => known,
        }
    }

    /// Watches the log while other fronts write, too.
    fn watch_rivals(&mut self, head: &Head, log_bytes: usize) {
        while self.watching.try_join_next().is_some() {}
        if self.rivals > 0 && self.watching.is_empty() && log_bytes <= ECHOED_BYTES_MAX {
            let shared = self.shared.clone();
            let id = head.id;
            self.watching.spawn(async move { shared.tail.watch(&shared.log, id).await });
        }
    }

    /// A front that commits without a pause would always be first. So after a conflict, it waits for one commit of each rival.
    async fn let_rivals_commit(&mut self, mut version: u64) {
        let wait = (4 * self.commit_time).min(YIELD_MAX).max(self.commit_time * 5 / 2);
        for commits in 0..self.rivals {
            match timeout(wait, self.shared.version_after(version)).await {
                Ok(Shared::UNKNOWN) => return,
                Ok(later) => version = later,
                Err(_) => {
                    self.rivals = commits;
                    return;
                }
            }
        }
    }

    async fn catch_up_after_loss(&mut self, before: &Head) -> Result<(), Error> {
        // The winner's head is reported at about the same time as the loss.
        if self.shared.tail.is_live() {
            let winner = timeout(self.commit_time, self.shared.version_after(before.version())).await;
            if winner.is_ok_and(|version| version != Shared::UNKNOWN) {
                return Ok(());
            }
        }
        // If the head is unchanged, the commit has failed because writers wait in line, or it has overtaken the one before.
        let has_met_line = self.loaded.catch_up().await?.is_some_and(|known| known.head == *before);
        if has_met_line {
            self.loaded.follow_during(sleep(LINE_PAUSE)).await;
        }
        Ok(())
    }

    /// Commits one batch while the other fronts wait.
    async fn take_turn(&mut self) -> Result<(), Error> {
        let mut turn = self.shared.log.wait_in_line();
        self.loaded.follow_during(turn.wait()).await;
        let mut known = self.loaded.catch_up().await?;
        while let Some(newer) = known {
            known = self.attempt_in_turn(newer).await?;
        }
        self.has_long_work = false;
        self.rivals = self.rivals.max(1);
        turn.leave().await;
        Ok(())
    }

    /// Evaluates a batch and commits it. Returns a newer state to try again with, if a writer that doesn't wait in line
    /// has invalidated the evaluation. If the namespace has to be loaded again, it returns `None` and keeps the jobs.
    async fn attempt_in_turn(&mut self, mut known: Arc<Snapshot>) -> Result<Option<Arc<Snapshot>>, Error> {
        let policy = |head: &Head| (head.settings, head.credentials.clone());
        let policy_before = policy(&known.head);
        let evaluation = self.evaluate(&known, self.shared.draft(&known));
        let (Batch { mut draft, count }, jobs) = self.loaded.follow_during(evaluation).await;
        self.jobs = jobs;
        if draft.log.is_empty() {
            self.finish(count, &Ok(known));
            return Ok(None);
        }
        loop {
            let newest = match self.loaded.newest() {
                None => self.loaded.catch_up().await?,
                newest => newest,
            };
            let Some(newest) = newest else { return Ok(None) };
            known = newest;
            if policy(&known.head) != policy_before || !draft.rebase(&known.state, self.shared.now_ms()) {
                return Ok(Some(known));
            }
            if let Some(committed) = self.loaded.commit(&known.head, &draft, Precedence::First).await? {
                self.finish(count, &Ok(committed.snapshot));
                return Ok(None);
            }
            self.shared.note_version(Shared::UNKNOWN);
        }
    }

    /// Takes the jobs to another thread, and gives them back with the batch.
    fn evaluate(
        &mut self,
        known: &Arc<Snapshot>,
        mut draft: Draft,
    ) -> impl Future<Output = (Batch, Vec<Box<dyn Job>>)> + use<> {
        self.jobs.retain(|job| !job.is_abandoned());
        let mut jobs = std::mem::take(&mut self.jobs);
        let keep_revisions = known.head.settings.keep_revisions;
        let known = known.clone();
        let now_s = self.shared.log.wall_clock_s();
        let aged = known.head.compactions(&known.state).filter(|(due_s, _)| *due_s <= now_s).last();
        let expires = self.loaded.expires_at() <= Instant::now();
        blocking::run_if(expires || !jobs.is_empty(), move || {
            let mut count = 0;
            while count < jobs.len() && !draft.is_complete() {
                jobs[count].evaluate(&mut draft, &known.head);
                if !draft.has_met_long_work() {
                    count += 1;
                }
            }
            if expires {
                draft.expire();
            }
            if keep_revisions > 0 {
                draft.keep_only(keep_revisions);
            }
            if let Some((_, revision)) = aged {
                draft.keep_from(revision);
            }
            (Batch { draft, count }, jobs)
        })
    }

    fn finish(&mut self, count: usize, outcome: &Published) {
        let jobs = self.jobs.drain(..count).collect();
        self.answer(jobs, outcome);
    }

    fn answer(&mut self, jobs: Vec<Box<dyn Job>>, outcome: &Published) {
        self.losses = 0;
        for job in jobs {
            job.finish(outcome.clone());
        }
    }
}
