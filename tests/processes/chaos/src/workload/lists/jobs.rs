//! Transactions move jobs between the places of a board, while other clients list it.

use super::board::{Board, JOBS, Moves, NextChanges, moves_in};
use super::findings::{Findings, Judged};
use super::follower::Followed;
use super::pace::Pace;
use crate::waits::Needs;
use crate::workload::WorkloadClient;
use crate::workload::request_outcome::RequestOutcome;
use crate::workload::timed_request::ask;
use crate::workload::workload_client::Competition;
use bytes::Bytes;
use client::{Client, Cursor, Error, ListOptions, Listing, Tx};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use types::Seq;

const COUNTERS: usize = 3;

pub(super) struct Jobs {
    board: Board,
    has_tag: bool,
    /// Keys elsewhere, which half of the moves increment. So a board with a tag also takes part in transactions of several partitions.
    counters: [String; COUNTERS],
    /// Exists as soon as the jobs do.
    marker: String,
    known: Mutex<Known>,
    pub(super) findings: Findings,
}

#[derive(Default)]
struct Known {
    /// From transactions and lists. `None` until the jobs are posted.
    moves: Option<Moves>,
    /// By job and number.
    acknowledged: BTreeSet<(usize, u64)>,
}

impl Jobs {
    pub(super) fn without_tag(prefix: &str) -> Jobs {
        Jobs::new(format!("{prefix}jobs/"), &format!("{prefix}untagged-jobs-"), false, "jobs without a tag")
    }

    pub(super) fn with_tag(prefix: &str) -> Jobs {
        Jobs::new(format!("{prefix}{{jobs}}/"), &format!("{prefix}tagged-jobs-"), true, "jobs with a tag")
    }

    fn new(prefix: String, beside: &str, has_tag: bool, name: &'static str) -> Jobs {
        Jobs {
            board: Board { prefix },
            has_tag,
            counters: std::array::from_fn(|number| format!("{beside}{number}")),
            marker: format!("{beside}posted"),
            known: Mutex::default(),
            findings: Findings::new(name),
        }
    }

    fn learn(&self, job: usize, moves: u64) {
        let mut records = self.known.lock();
        let known = &mut records.moves.get_or_insert_default()[job];
        *known = moves.max(*known);
    }

    /// Any key of the board may be locked by a transaction that is stuck at another one.
    fn needs(&self, worker: &WorkloadClient, keys: &[String]) -> Needs {
        let mut all: Vec<String> = (0..JOBS).flat_map(|job| self.board.keys_of(job)).collect();
        all.extend(self.counters.iter().chain([&self.marker]).cloned());
        Needs { of_lock_holders: worker.partitions_of(&all), ..worker.needs(keys) }
    }

    /// Creates the jobs, unless another client has. Returns false if the load has ended first.
    pub(super) async fn post(&self, worker: &mut WorkloadClient) -> bool {
        let post = |tx: Tx| async move {
            if tx.get(self.marker.clone()).await?.is_none() {
                tx.put(self.marker.clone(), "")?;
                (0..JOBS).try_for_each(|job| tx.put(self.board.key(job, 0), "0"))?;
            }
            Ok(())
        };
        let keys: Vec<String> = (0..JOBS).map(|job| self.board.key(job, 0)).chain([self.marker.clone()]).collect();
        while worker.next().await {
            let posting = Box::pin(worker.client.run_transaction(post));
            if ask(worker, self.needs(worker, &keys), posting, Competition::ForKeys).await.outcome
                == RequestOutcome::Done(())
            {
                self.learn(0, 0);
                return true;
            }
        }
        false
    }

    /// Moves jobs until the load ends.
    pub(super) async fn shift(&self, mut worker: WorkloadClient) {
        let mut pace = Pace::new();
        while pace.next(&mut worker).await {
            let job = worker.random.below(JOBS);
            let counter = self.counters.get(worker.random.below(2 * COUNTERS));
            let is_listing = self.has_tag && worker.random.percent(30);
            let keys: Vec<String> = self.board.keys_of(job).into_iter().chain(counter.cloned()).collect();
            let moving = Box::pin(worker.client.run_transaction(|tx| self.move_job(tx, job, counter, is_listing)));
            let moved = ask(&worker, self.needs(&worker, &keys), moving, Competition::ForKeys).await;
            let RequestOutcome::Done(result) = moved.outcome else { continue };
            let judgement = result.and_then(|moves| {
                self.learn(job, moves);
                let is_first = self.known.lock().acknowledged.insert((job, moves));
                is_first.then_some(()).ok_or_else(|| format!("two transactions have made move {moves} of job {job}"))
            });
            self.findings.note(Judged::Transaction, worker.number, moved.called_us..moved.answered_us, judgement);
        }
    }

    /// Returns the number of the move, or what was wrong. That only counts if this run of the function is the last.
    async fn move_job(
        &self,
        tx: Tx,
        job: usize,
        counter: Option<&String>,
        is_listing: bool,
    ) -> Result<Result<u64, String>, Error> {
        counter.map_or(Ok(()), |counter| tx.increment(counter.clone(), 1))?;
        let found = if is_listing {
            let known = self.known();
            self.board.judge(&tx.list(self.board.prefix.clone()).await?, &known).map(|moves| moves[job])
        } else {
            let values = tx.get_many(&self.board.keys_of(job).map(Bytes::from)).await?;
            match values.iter().flatten().map(|value| moves_in(value)).collect::<Vec<_>>()[..] {
                [Some(moves)] => Ok(moves),
                _ => Err(format!("the places of job {job} have {values:?}")),
            }
        };
        if let Ok(moves) = found {
            tx.delete(self.board.key(job, moves))?;
            tx.put(self.board.key(job, moves + 1), (moves + 1).to_string())?;
        }
        Ok(found.map(|moves| moves + 1).map_err(|why| format!("in a transaction that has committed, {why}")))
    }

    /// Lists the board until the load ends.
    pub(super) async fn read(&self, mut worker: WorkloadClient) {
        let mut pace = Pace::new();
        while pace.next(&mut worker).await {
            let (is_descending, limit) = (worker.random.percent(50), worker.random.percent(30).then_some(JOBS));
            self.list(&worker, is_descending, limit).await;
        }
    }

    async fn list(
        &self,
        worker: &WorkloadClient,
        is_descending: bool,
        limit: Option<usize>,
    ) -> Option<(Moves, Cursor)> {
        let options = limit.into_iter().fold(ListOptions::prefix(self.board.prefix.clone()), ListOptions::limit);
        let options = if is_descending { options.descending() } else { options };
        let partitions = worker.client.view().partition_count.partitions_of_prefix(self.board.prefix.as_bytes());
        let needs = Needs { partitions: partitions.collect(), ..self.needs(worker, &[]) };
        // A short list of one tag succeeds however busy its keys are.
        let competition = if self.has_tag { Competition::None } else { Competition::ForKeys };
        let known = self.known();
        let listed = ask(worker, needs, Box::pin(worker.client.list(options)), competition).await;
        let RequestOutcome::Done(Listing { mut items, cursor, .. }) = listed.outcome else { return None };
        if is_descending {
            items.reverse();
        }
        let moves = self.board.judge(&items, &known);
        self.findings.note(Judged::List, worker.number, listed.called_us..listed.answered_us, moves.clone().map(drop));
        let moves = moves.ok()?;
        moves.iter().enumerate().for_each(|(job, moves)| self.learn(job, *moves));
        Some((moves, cursor))
    }

    /// No acknowledged move may be lost.
    pub(super) async fn read_back(&self, client: &Client) -> Result<(), Error> {
        let Some(known) = self.known.lock().moves else { return Ok(()) };
        if let Err(why) = self.board.judge(&client.list(self.board.prefix.clone()).await?.items, &known) {
            self.findings.violated(0, 0..0, format!("after the run, {why}"));
        }
        Ok(())
    }
}

impl Followed for Jobs {
    type Cache = NextChanges;
    type Progress = Moves;

    fn prefix(&self) -> &str {
        &self.board.prefix
    }

    fn findings(&self) -> &Findings {
        &self.findings
    }

    async fn load(&self, worker: &WorkloadClient) -> Option<(NextChanges, Cursor)> {
        let (moves, cursor) = self.list(worker, false, None).await?;
        Some((self.board.changes_after(&moves), cursor))
    }

    fn apply(cache: &mut NextChanges, key: &[u8], value: Option<&[u8]>, _version: Seq) -> Result<(), String> {
        cache.apply(key, value)
    }

    fn known(&self) -> Moves {
        self.known.lock().moves.unwrap_or_default()
    }

    fn missing(cache: &NextChanges, known: &Moves) -> Option<String> {
        cache.missing(known)
    }
}
