//! Clients append elements to lists with compare-and-set. The lists must be strictly serializable.

use super::contract::read_all;
use super::request_outcome::RequestOutcome;
use super::timed_request::{get, put};
use super::{Workload, WorkloadClient};
use crate::error::Error;
use check::append::{Step, Transaction};
use check::report::WorkloadResult;
use client::{Client, PutOutcome};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::Condition;

/// There are only a few lists at a time, replaced after a while, because each write contains the whole list.
const LISTS: usize = 4;
const GENERATION_US: u64 = 2_000_000;
/// Elements are numbered by client and then by count.
const CLIENT_SHIFT: u32 = 40;

struct AppendsWorkload {
    prefix: String,
    history: Mutex<Vec<Transaction>>,
}

pub(super) fn make(prefix: &str) -> Arc<dyn Workload> {
    Arc::new(AppendsWorkload { prefix: prefix.to_owned(), history: Mutex::default() })
}

impl Workload for AppendsWorkload {
    fn client(self: Arc<Self>, mut worker: WorkloadClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut element = worker.number << CLIENT_SHIFT;
            while worker.next().await {
                element += 1;
                let generation = worker.load.now_us() / GENERATION_US;
                let key = format!("{}list-{generation}-{}", self.prefix, worker.random.below(LISTS));
                self.append(&worker, key, element).await;
            }
        })
    }

    fn read_back<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let keys = self.keys();
            let called_at = self.later_than_all();
            let found = read_all(client, keys.clone()).await?;
            for (key, found) in keys.into_iter().zip(found) {
                let list = found.map_or(Vec::new(), |found| elements(&found.value));
                let read = Step::Read { key: key.into(), list: Some(list) };
                self.record(u64::MAX, called_at, Some(called_at + 1), vec![read], check::Outcome::Done);
            }
            Ok(())
        })
    }

    fn verdict(&self, name: &str) -> WorkloadResult {
        let history = self.history.lock();
        WorkloadResult::judged(name, history.len() as u64, &check::append::check(&history))
    }

    fn effects(&self) -> usize {
        let history = self.history.lock();
        let done = history.iter().filter(|transaction| transaction.outcome == check::Outcome::Done);
        done.filter(|it| it.operations.iter().any(|step| matches!(step, Step::Append { .. }))).count()
    }
}

impl AppendsWorkload {
    fn keys(&self) -> Vec<String> {
        let history = self.history.lock();
        let steps = history.iter().flat_map(|transaction| &transaction.operations);
        let keys: BTreeSet<_> = steps.map(|(Step::Append { key, .. } | Step::Read { key, .. })| key).collect();
        keys.into_iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect()
    }

    async fn append(&self, worker: &WorkloadClient, key: String, element: u64) {
        let read = get(worker, &key).await;
        let RequestOutcome::Done(found) = &read.outcome else { return };
        let list = found.as_ref().map_or(Vec::new(), |found| elements(&found.value));
        let condition = found.as_ref().map_or(Condition::Absent, |found| Condition::Version(found.version));
        let longer: Vec<String> = list.iter().chain([&element]).map(u64::to_string).collect();
        let written = put(worker, &key, longer.join(","), condition).await;
        let append = Step::Append { key: key.clone().into(), element };
        let read_step = Step::Read { key: key.into(), list: Some(list) };
        let outcome = match &written.outcome {
            // Because of the condition, read and write form one transaction.
            RequestOutcome::Done(PutOutcome::Done(_)) => {
                let both = vec![read_step, append];
                self.record(worker.number, read.called_us, written.answered_at(), both, check::Outcome::Done);
                return;
            }
            RequestOutcome::Done(PutOutcome::ConditionFailed(_)) | RequestOutcome::NotDone => check::Outcome::NotDone,
            RequestOutcome::Unknown => check::Outcome::Unknown,
        };
        self.record(worker.number, read.called_us, read.answered_at(), vec![read_step], check::Outcome::Done);
        self.record(worker.number, written.called_us, written.answered_at(), vec![append], outcome);
    }

    fn record(
        &self,
        client: u64,
        called_at: u64,
        answered_at: Option<u64>,
        operations: Vec<Step>,
        outcome: check::Outcome,
    ) {
        let transaction = Transaction { client, called_at, answered_at, operations, outcome };
        self.history.lock().push(transaction);
    }

    fn later_than_all(&self) -> u64 {
        let history = self.history.lock();
        history.iter().map(|transaction| transaction.answered_at.unwrap_or(transaction.called_at)).max().unwrap_or(0)
            + 1
    }
}

/// A value that is not a list becomes a list with an element that was never appended, which the checker reports.
fn elements(value: &[u8]) -> Vec<u64> {
    let text = String::from_utf8_lossy(value);
    text.split(',').map(|element| element.parse().unwrap_or(u64::MAX)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use check::Outcome::{Done, Unknown};
    use check::report::Verdict;

    /// Guards against a false alarm if the last write of a run took effect without an answer.
    #[test]
    fn the_final_read_comes_after_unanswered_writes() {
        let workload = AppendsWorkload { prefix: String::new(), history: Mutex::default() };
        let read = |list| vec![Step::Read { key: "list".into(), list: Some(list) }];
        workload.record(1, 10, Some(20), read(vec![]), Done);
        workload.record(1, 30, None, vec![Step::Append { key: "list".into(), element: 7 }], Unknown);
        let called_at = workload.later_than_all();
        workload.record(u64::MAX, called_at, Some(called_at + 1), read(vec![7]), Done);
        let result = workload.verdict("appends");
        assert_eq!(result.verdict, Verdict::Held, "{}", result.sentence);
    }
}
