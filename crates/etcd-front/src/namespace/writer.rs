//! The only task that changes a namespace's state in this front. It has one commit under way at a time.

use super::job::Job;
use super::shared::{Published, Shared, Snapshot};
use super::upkeep::Upkeep;
use crate::blocking;
use crate::machine::{Draft, State};
use crate::refusal::Refusal;
use crate::storage::{Error, Gap, Head, Swap};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use types::limits::numbers_unused_at;

/// A commit ends with the request that makes it this large.
const COMMIT_BYTES: usize = 1 << 20;
const COMMIT_JOBS_MAX: usize = 1024;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Each attempt at a damaged namespace reads all of it.
const RELOAD_PAUSE: Duration = Duration::from_secs(5);
/// A call to the store that takes this long is an outage. After one, clients get some time to renew their leases.
const OUTAGE: Duration = Duration::from_secs(1);
const RENEWAL_TIME: Duration = Duration::from_secs(2);
/// How long watchers can still get the events before a compaction.
const EVENTS_OUTLIVE_COMPACTION: Duration = Duration::from_secs(5);
/// The longest wait for another front's turn.
const TURN_MAX: Duration = Duration::from_millis(100);
/// More revisions than a namespace makes between two backups.
const JUMP_MIN: i64 = 1 << 32;

pub(super) struct Writer {
    shared: Arc<Shared>,
    arriving: mpsc::Receiver<Box<dyn Job>>,
    jobs: Vec<Box<dyn Job>>,
    known: Option<Arc<Snapshot>>,
    /// The log lacks revisions that this front has published.
    has_diverged: bool,
    /// Another front wants to write, too.
    is_contended: bool,
    expires_after: Instant,
    /// When to forget the events before which revision.
    forgets: Option<(Instant, i64)>,
    upkeep: Upkeep,
}

impl Writer {
    pub(super) fn new(shared: Arc<Shared>, arriving: mpsc::Receiver<Box<dyn Job>>) -> Writer {
        Writer {
            shared,
            arriving,
            jobs: Vec::new(),
            known: None,
            has_diverged: false,
            is_contended: false,
            expires_after: Instant::now(),
            forgets: None,
            upkeep: Upkeep::default(),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            self.wait_for_work().await;
            while self.jobs.len() < COMMIT_JOBS_MAX
                && let Ok(job) = self.arriving.try_recv()
            {
                self.jobs.push(job);
            }
            if let Err(error) = self.work().await {
                tracing::debug!(namespace = %self.shared.log.name(), %error, "a call to the store has failed");
                finish(std::mem::take(&mut self.jobs), &Err(Refusal::from(&error)));
                self.shared.note_version(Shared::UNKNOWN);
                self.expires_after = Instant::now() + RENEWAL_TIME;
                sleep(if matches!(error, Error::Damaged(..)) { RELOAD_PAUSE } else { RETRY_PAUSE }).await;
            }
        }
    }

    async fn wait_for_work(&mut self) {
        let known = self.known.as_ref();
        let version = known.map_or(0, |known| known.head.version());
        let lease_left_ms =
            known.and_then(|known| known.state.next_deadline_ms()).map(|ms| ms - self.shared.clock.now_ms());
        let lease_left = Duration::from_millis(lease_left_ms.unwrap_or(i64::MAX).clamp(0, 3_600_000).unsigned_abs());
        let expires_at = (Instant::now() + lease_left).max(self.expires_after);
        let has_offer = known.is_some_and(|known| self.upkeep.offer(&known.head).is_some());
        let (mut seen, is_busy) = (self.shared.seen.subscribe(), has_offer || !self.jobs.is_empty());
        tokio::select! {
            biased;
            () = self.upkeep.saved() => {}
            () = std::future::ready(()), if is_busy => {}
            Some(job) = self.arriving.recv() => self.jobs.push(job),
            _ = seen.wait_for(|seen| *seen > version) => {}
            // Reading the head first tells of renewals at other fronts, and of an outage.
            () = sleep_until(expires_at) => self.shared.note_version(Shared::UNKNOWN),
            () = sleep_until(self.forgets.map_or(expires_at, |(at, _)| at)), if self.forgets.is_some() => {}
        }
    }

    async fn work(&mut self) -> Result<(), Error> {
        self.forget_events().await;
        let (known, is_current) = match self.known.clone() {
            Some(known) if *self.shared.seen.borrow() <= known.head.version() => (known, false),
            _ => (self.catch_up().await.inspect_err(|error| self.publish_failure(error))?, true),
        };
        let (draft, count) = self.evaluate(&known).await;
        let (began, commits) = (Instant::now(), !draft.log.is_empty() || self.upkeep.offer(&known.head).is_some());
        let outcome = if commits {
            self.commit(&known.head, draft).await?
        } else {
            // P36 (etcd namespaces): answers without a change are reads, so the head must have been read after they arrived.
            (is_current || count == 0).then_some(known)
        };
        let Some(snapshot) = outcome else {
            self.shared.note_version(Shared::UNKNOWN);
            return Ok(());
        };
        let version = snapshot.head.version();
        finish(self.jobs.drain(..count), &Ok(snapshot));
        if commits {
            self.give_turn(version, began.elapsed()).await;
        }
        Ok(())
    }

    /// Returns how many of the jobs are in the draft.
    async fn evaluate(&mut self, known: &Snapshot) -> (Draft, usize) {
        self.jobs.retain(|job| !job.is_abandoned());
        let (mut draft, mut jobs) = (self.shared.draft(known), std::mem::take(&mut self.jobs));
        let is_due = known.state.next_deadline_ms().is_some_and(|deadline| deadline <= self.shared.clock.now_ms());
        let (expires, kept) = (is_due && Instant::now() >= self.expires_after, known.head.settings.keep_revisions);
        let evaluated = blocking::run_if(expires || !jobs.is_empty(), move || {
            let mut count = 0;
            while count < jobs.len() && draft.log.len() < COMMIT_BYTES {
                jobs[count].evaluate(&mut draft);
                count += 1;
            }
            if expires {
                draft.expire(COMMIT_JOBS_MAX);
            }
            if kept > 0 && !draft.log.is_empty() {
                draft.keep_only(kept);
            }
            (draft, count, jobs)
        });
        let (draft, count, jobs) = evaluated.await;
        self.jobs = jobs;
        (draft, count)
    }

    /// `None` if another writer was first.
    async fn commit(&mut self, before: &Head, draft: Draft) -> Result<Option<Arc<Snapshot>>, Error> {
        let Draft { state, log: changes, .. } = draft;
        let (shared, mut head) = (self.shared.clone(), before.clone());
        (head.revision, head.used_bytes, head.cluster) = (state.revision, state.bytes(), shared.log.cluster());
        head.checkpoint = self.upkeep.offer(before).unwrap_or(before.checkpoint);
        let Swap::Done { head, is_contended } = self.call(shared.log.swap(head, changes)).await? else {
            self.is_contended = true;
            return Ok(None);
        };
        self.is_contended |= is_contended;
        let snapshot = self.publish(*head, state);
        self.upkeep.committed(&shared.log, before, &snapshot.head, &snapshot.state);
        Ok(Some(snapshot))
    }

    /// A front that commits without a pause would always be first. So after a conflict, fronts take turns.
    async fn give_turn(&mut self, version: u64, commit_time: Duration) {
        let (mut seen, patience) = (self.shared.seen.subscribe(), (4 * commit_time).min(TURN_MAX));
        self.is_contended = self.is_contended && timeout(patience, seen.wait_for(|seen| *seen > version)).await.is_ok();
    }

    async fn call<T>(&mut self, call: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let outcome = self.shared.clock.skip(call).await;
        if began.elapsed() > OUTAGE {
            self.expires_after = Instant::now() + RENEWAL_TIME;
        }
        outcome
    }

    async fn catch_up(&mut self) -> Result<Arc<Snapshot>, Error> {
        let (shared, mut incomplete) = (self.shared.clone(), None);
        loop {
            shared.seen.send_replace(0);
            let head = self.call(shared.log.head()).await?;
            let state = match self.read_state(&head).await? {
                Ok(state) => state,
                // A newer checkpoint may have replaced this one meanwhile.
                Err(Gap::Missing) if incomplete.replace(head.checkpoint) != Some(head.checkpoint) => continue,
                Err(Gap::Missing) => return Err(Error::Damaged(shared.log.name().clone(), "a part is missing")),
                Err(Gap::Mismatch) => return Err(Error::Damaged(shared.log.name().clone(), "a checksum is wrong")),
            };
            if head.cluster == shared.log.cluster() && !self.has_diverged {
                return Ok(self.publish(head, state));
            }
            if let Some(snapshot) = self.jump(head, state).await? {
                return Ok(snapshot);
            }
        }
    }

    async fn read_state(&mut self, head: &Head) -> Result<Result<State, Gap>, Error> {
        let shared = self.shared.clone();
        match self.known.clone().filter(|known| known.head.id == head.id) {
            Some(known) if !self.has_diverged => {
                let replay = shared.log.replay(known.state.clone(), known.head.end, head, shared.clock.now_ms());
                match self.call(replay).await? {
                    Ok(state) => return Ok(Ok(state)),
                    Err(Gap::Missing) => {}
                    Err(Gap::Mismatch) => (self.has_diverged, self.upkeep) = (true, Upkeep::default()),
                }
            }
            Some(_) => {}
            None => (self.has_diverged, self.upkeep) = (false, Upkeep::default()),
        }
        self.call(shared.log.load(head, shared.clock.now_ms())).await
    }

    /// P36 (etcd namespaces): after a restore or a loss of data, clients know revisions that the log lacks. None may be used again.
    async fn jump(&mut self, head: Head, state: State) -> Result<Option<Arc<Snapshot>>, Error> {
        let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let published = self.known.as_ref().map_or(0, |known| known.state.revision);
        let revision = (state.revision.max(published) + JUMP_MIN).max(numbers_unused_at(now_ms).cast_signed());
        let mut draft = Draft::new(state, head.settings.quota_bytes, 0);
        draft.jump_to(revision);
        let jumped = self.commit(&head, draft).await?;
        if jumped.is_some() {
            self.has_diverged = false;
            tracing::warn!(namespace = %self.shared.log.name(), revision, "the namespace was restored; its history begins anew");
        }
        Ok(jumped)
    }

    fn publish(&mut self, head: Head, state: State) -> Arc<Snapshot> {
        if self.forgets.is_none() && state.keys.events_from() < state.keys.compacted() {
            self.forgets = Some((Instant::now() + EVENTS_OUTLIVE_COMPACTION, state.keys.compacted()));
        }
        self.upkeep.follow(&self.shared.log, &head);
        let snapshot = Arc::new(Snapshot { head, state });
        self.known = Some(snapshot.clone());
        if self.shared.published.send_replace(Ok(snapshot.clone())).is_err() {
            tracing::info!(namespace = %self.shared.log.name(), revision = snapshot.state.revision, "serving");
        }
        snapshot
    }

    fn publish_failure(&self, error: &Error) {
        let refusal = Refusal::from(error);
        if self.shared.published.send_replace(Err(refusal.clone())).err() != Some(refusal) {
            tracing::warn!(namespace = %self.shared.log.name(), %error, "can't serve the namespace");
        }
    }

    async fn forget_events(&mut self) {
        let due = self.forgets.take_if(|(at, _)| *at <= Instant::now());
        if let (Some((_, revision)), Some(known)) = (due, &self.known)
            && self.shared.published.borrow().is_ok()
        {
            let (head, mut state) = (known.head.clone(), known.state.clone());
            let forget = move || {
                state.keys.forget_events(revision);
                state
            };
            let state = blocking::run(forget).await;
            self.publish(head, state);
        }
    }
}

fn finish(jobs: impl IntoIterator<Item = Box<dyn Job>>, outcome: &Published) {
    jobs.into_iter().for_each(|job| job.finish(outcome.clone()));
}
