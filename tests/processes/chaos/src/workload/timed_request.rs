//! A client operation with its times and its outcome: done, not done or unknown.

use super::WorkloadClient;
use super::request_outcome::RequestOutcome;
use super::workload_client::Competition;
use crate::waits::Needs;
use client::{Error, Found, PutOutcome};
use types::Condition;

/// An answer with the times of request and answer, in microseconds since the load began.
pub(crate) struct TimedRequest<T> {
    pub(crate) called_us: u64,
    pub(crate) answered_us: u64,
    pub(crate) outcome: RequestOutcome<T>,
}

impl<T> TimedRequest<T> {
    /// The time of the answer for the checkers. `None` if the outcome is unknown.
    pub(crate) fn answered_at(&self) -> Option<u64> {
        match self.outcome {
            RequestOutcome::Done(_) | RequestOutcome::NotDone => Some(self.answered_us),
            RequestOutcome::Unknown => None,
        }
    }
}

/// Carries out a request and counts its outcome.
pub(crate) async fn timed<T>(
    worker: &WorkloadClient,
    needs: Needs,
    question: impl Future<Output = Result<T, Error>>,
) -> TimedRequest<T> {
    ask(worker, needs, question, Competition::None).await
}

/// Like [`timed`], for requests that may have to queue for a lock.
pub(crate) async fn in_line<T>(
    worker: &WorkloadClient,
    question: impl Future<Output = Result<T, Error>>,
) -> TimedRequest<T> {
    ask(worker, Needs::viewleaders(), question, Competition::InLine).await
}

/// Like [`timed`], for any kind of request.
pub(crate) async fn ask<T>(
    worker: &WorkloadClient,
    needs: Needs,
    question: impl Future<Output = Result<T, Error>>,
    competition: Competition,
) -> TimedRequest<T> {
    let called_us = worker.load.now_us();
    let outcome = RequestOutcome::of(question.await);
    worker.count(&outcome, called_us, needs, competition);
    TimedRequest { called_us, answered_us: worker.load.now_us(), outcome }
}

pub(crate) async fn get(worker: &WorkloadClient, key: &str) -> TimedRequest<Option<Found>> {
    timed(worker, worker.needs(&[key]), worker.client.get(key.to_owned())).await
}

pub(crate) async fn put(
    worker: &WorkloadClient,
    key: &str,
    value: String,
    condition: Condition,
) -> TimedRequest<PutOutcome> {
    timed(worker, worker.needs(&[key]), worker.client.put(key.to_owned(), value, condition)).await
}
