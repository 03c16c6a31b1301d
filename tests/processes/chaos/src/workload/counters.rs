//! Clients increment counters with compare-and-set. Every value read must include all acknowledged increments and can
//! only exceed them by increments with an unknown outcome.
//!
//! The workload `bulk` does the same with many large values. It makes the storage nodes checkpoint their engines, reuse
//! space and trim their logs every second or so.

use super::contract::{never_read_back, read_all};
use super::request_outcome::RequestOutcome;
use super::timed_request::{TimedRequest, get, put};
use super::{Workload, WorkloadClient};
use crate::error::Error;
use bytes::Bytes;
use check::counters::{Action, Operation};
use check::report::WorkloadResult;
use client::{Client, PutOutcome};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::Condition;

struct CountersWorkload {
    prefix: String,
    counters: usize,
    /// A value is its number, repeated this often: even numbers, and odd ones.
    copies: [usize; 2],
    history: Mutex<Vec<Operation>>,
    /// The counters after the run, once they have been read.
    at_end: Mutex<Option<BTreeMap<Bytes, i64>>>,
}

pub(super) fn make(prefix: &str) -> Arc<dyn Workload> {
    CountersWorkload::make(prefix.to_owned(), 3, [1, 1])
}

pub(super) fn make_bulk(prefix: &str) -> Arc<dyn Workload> {
    // The short ones are the longest that sled keeps in its tree.
    CountersWorkload::make(format!("{prefix}bulk-"), 128, [255, 8192])
}

impl Workload for CountersWorkload {
    fn client(self: Arc<Self>, mut worker: WorkloadClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            while worker.next().await {
                let key = self.key(worker.random.below(self.counters));
                self.increment(&worker, &key).await;
            }
        })
    }

    fn read_back<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let keys = self.keys();
            let found = read_all(client, keys.clone()).await?;
            let value = |found: Option<client::Found>| found.map_or(0, |found| self.number(&found.value));
            let at_end = keys.into_iter().zip(found).map(|(key, found)| (key.into(), value(found))).collect();
            *self.at_end.lock() = Some(at_end);
            Ok(())
        })
    }

    fn verdict(&self, name: &str) -> WorkloadResult {
        let history = self.history.lock();
        let at_end = self.at_end.lock();
        let Some(at_end) = at_end.as_ref() else {
            return never_read_back(name, history.len());
        };
        WorkloadResult::judged(name, history.len() as u64, &check::counters::check(&history, at_end))
    }

    fn effects(&self) -> usize {
        let history = self.history.lock();
        let is_done = |operation: &&Operation| operation.outcome == check::Outcome::Done;
        history.iter().filter(is_done).filter(|operation| matches!(operation.action, Action::Add(_))).count()
    }
}

impl CountersWorkload {
    fn make(prefix: String, counters: usize, copies: [usize; 2]) -> Arc<dyn Workload> {
        Arc::new(CountersWorkload { prefix, counters, copies, history: Mutex::default(), at_end: Mutex::default() })
    }

    fn value(&self, number: i64) -> String {
        format!("{number:>8}").repeat(self.copies[usize::from(number % 2 != 0)])
    }

    /// A value that no client has written becomes a number that no counter can have.
    fn number(&self, value: &[u8]) -> i64 {
        let first = value.get(..8).and_then(|first| str::from_utf8(first).ok());
        let number = first.and_then(|text| text.trim_start().parse().ok());
        number.filter(|number| self.value(*number).as_bytes() == value).unwrap_or(i64::MIN)
    }

    fn keys(&self) -> Vec<String> {
        (0..self.counters).map(|which| self.key(which)).collect()
    }

    fn key(&self, which: usize) -> String {
        format!("{}counter-{which}", self.prefix)
    }

    /// Reads a counter and tries once to write the next number.
    async fn increment(&self, worker: &WorkloadClient, key: &str) {
        let read = get(worker, key).await;
        let RequestOutcome::Done(found) = &read.outcome else { return };
        let value = found.as_ref().map_or(0, |found| self.number(&found.value));
        self.record(worker, key, &read, Action::Read(value), check::Outcome::Done);
        let condition = found.as_ref().map_or(Condition::Absent, |found| Condition::Version(found.version));
        let written = put(worker, key, self.value(value + 1), condition).await;
        let outcome = match &written.outcome {
            RequestOutcome::Done(PutOutcome::Done(_)) => check::Outcome::Done,
            RequestOutcome::Done(PutOutcome::ConditionFailed(_)) | RequestOutcome::NotDone => check::Outcome::NotDone,
            RequestOutcome::Unknown => check::Outcome::Unknown,
        };
        self.record(worker, key, &written, Action::Add(1), outcome);
    }

    fn record<T>(
        &self,
        worker: &WorkloadClient,
        key: &str,
        timed: &TimedRequest<T>,
        action: Action,
        outcome: check::Outcome,
    ) {
        self.history.lock().push(Operation {
            client: worker.number,
            key: key.to_owned().into(),
            called_at: timed.called_us,
            answered_at: timed.answered_at(),
            action,
            outcome,
        });
    }
}
