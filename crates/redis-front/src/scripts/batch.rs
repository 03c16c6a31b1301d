//! Reads the keys of some jobs, runs them one after the other, and commits them together. No reply leaves before that.

use super::draft::Draft;
use super::job::Job;
use super::lua::{self, Mode};
use crate::gateway::failure;
use crate::reply::Reply;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use types::ErrorCode;

/// A job with less time left before its commit is refused. It would make its whole batch late.
const ATTEMPT_TIME: Duration = Duration::from_millis(500);
/// After so many conflicts, a job leaves its batch if some of the keys are not needed by all scripts. Those may be the cause.
const SHARED_CONFLICTS_MAX: u32 = 2;

pub(super) enum Outcome {
    /// A reply for each work.
    Done(Vec<Reply>),
    /// The cluster could not read or commit the keys, or a watched key has changed.
    Failed(Reply),
    /// The job has met a limit, and has no effect. The limits are higher for a job that runs alone.
    Unfit(Reply),
}

pub(super) struct Waiting {
    job: Job,
    conflicts: u32,
    outcome: oneshot::Sender<Outcome>,
}

impl Waiting {
    pub(super) fn new(job: Job) -> (Waiting, impl Future<Output = Outcome>) {
        let (outcome, ended) = oneshot::channel();
        let lost = |_| Outcome::Failed(failure(ErrorCode::Unknown, "the node is stopping; read the keys"));
        (Waiting { job, conflicts: 0, outcome }, async move { ended.await.unwrap_or_else(lost) })
    }

    fn end(self, outcome: Outcome) {
        let _client_has_left = self.outcome.send(outcome);
    }
}

/// Runs a job outside of the lanes.
pub(super) async fn run(job: Job, mode: Mode) -> Outcome {
    let keys = job.keys();
    let (waiting, outcome) = Waiting::new(job);
    let mut batch = vec![waiting];
    while !batch.is_empty() {
        batch = attempt(batch, keys.clone(), mode).await;
    }
    outcome.await
}

/// Returns the jobs that have to run again. All jobs belong to one user, and declare these keys.
pub(super) async fn attempt(mut batch: Vec<Waiting>, keys: BTreeSet<Bytes>, mode: Mode) -> Vec<Waiting> {
    let too_late = || failure(ErrorCode::Conflict, "the script's keys are out of reach, or others keep changing them");
    let ready = Instant::now() + ATTEMPT_TIME;
    batch.extract_if(.., |it| ready > it.job.commit_by()).for_each(|it| it.end(Outcome::Failed(too_late())));
    batch.extract_if(.., |it| it.conflicts >= SHARED_CONFLICTS_MAX).for_each(|it| it.end(Outcome::Unfit(too_late())));
    let is_series = |waiting: &Waiting| mode == Mode::Shared && waiting.job.works.len() > 1 && keys.len() > 1;
    let jobs: Vec<Job> = batch.iter().map(|waiting| waiting.job.clone()).collect();
    let Some(oldest) = jobs.iter().min_by_key(|job| job.deadline).cloned() else { return batch };

    let running = async {
        let mut draft = Draft::read(&oldest, keys.clone(), mode).await?;
        lua::on_thread(oldest.commit_by(), move || (jobs.iter().map(|job| draft.run(job)).collect::<Vec<_>>(), draft))
            .await
    };
    let (results, draft) = match running.await {
        Ok(ran) => ran,
        Err(error) => {
            batch.into_iter().for_each(|waiting| waiting.end(Outcome::Failed(error.clone())));
            return Vec::new();
        }
    };
    let mut ran = Vec::new();
    for (waiting, result) in batch.into_iter().zip(results) {
        match result {
            Ok(replies) => ran.push((waiting, replies)),
            Err(error) => waiting.end(Outcome::Unfit(error)),
        }
    }
    let shares_undeclared_keys = mode == Mode::Shared && ran.len() > 1 && draft.has_undeclared_keys();
    let again =
        |it: Waiting| Waiting { conflicts: it.conflicts + u32::from(shares_undeclared_keys || is_series(&it)), ..it };
    match if Instant::now() > oldest.commit_by() { Ok(false) } else { draft.commit().await } {
        Ok(true) => ran.into_iter().for_each(|(waiting, replies)| waiting.end(Outcome::Done(replies))),
        Ok(false) => return ran.into_iter().map(|(it, _)| again(it)).collect(),
        Err(error) => ran.into_iter().for_each(|(waiting, _)| waiting.end(Outcome::Failed(error.clone()))),
    }
    Vec::new()
}
