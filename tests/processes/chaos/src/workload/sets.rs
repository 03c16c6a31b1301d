//! Clients add elements, each under its own key, all over the key space. In the end, all acknowledged elements must
//! exist, and none whose addition had failed.

use super::contract::{never_read_back, read_all};
use super::request_outcome::RequestOutcome;
use super::timed_request::put;
use super::{Workload, WorkloadClient};
use crate::error::Error;
use bytes::Bytes;
use check::report::WorkloadResult;
use check::sets::Add;
use client::{Client, PutOutcome};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::Condition;

/// Elements are numbered by client and then by count.
const CLIENT_SHIFT: u32 = 40;

struct SetsWorkload {
    prefix: String,
    history: Mutex<Vec<Add>>,
    /// The elements after the run, once they have been read.
    there: Mutex<Option<Vec<u64>>>,
}

pub(super) fn make(prefix: &str) -> Arc<dyn Workload> {
    Arc::new(SetsWorkload { prefix: prefix.to_owned(), history: Mutex::default(), there: Mutex::default() })
}

impl Workload for SetsWorkload {
    fn client(self: Arc<Self>, mut worker: WorkloadClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut element = worker.number << CLIENT_SHIFT;
            while worker.next().await {
                element += 1;
                let added = put(&worker, &self.key(element), element.to_string(), Condition::Absent).await;
                let outcome = match added.outcome {
                    RequestOutcome::Done(PutOutcome::Done(_)) => check::Outcome::Done,
                    RequestOutcome::Unknown => check::Outcome::Unknown,
                    // Each element is added only once. If it already exists, an attempt was carried out twice, and the
                    // final check notices.
                    RequestOutcome::Done(PutOutcome::ConditionFailed(_)) | RequestOutcome::NotDone => {
                        check::Outcome::NotDone
                    }
                };
                let (client, key, called_at) = (worker.number, self.set(), added.called_us);
                let add = Add { client, key, element, called_at, answered_at: added.answered_at(), outcome };
                self.history.lock().push(add);
            }
        })
    }

    fn read_back<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let found = read_all(client, self.keys()).await?;
            // Element 0 is never added. Any value that is not a number becomes 0, which the checker reports.
            let number = |found: client::Found| str::from_utf8(&found.value).ok()?.parse().ok();
            let there = found.into_iter().flatten().map(|found| number(found).unwrap_or(0)).collect();
            *self.there.lock() = Some(there);
            Ok(())
        })
    }

    fn verdict(&self, name: &str) -> WorkloadResult {
        let history = self.history.lock();
        let Some(there) = self.there.lock().clone() else {
            return never_read_back(name, history.len());
        };
        let anomalies = check::sets::check(&history, &BTreeMap::from([(self.set(), there)]));
        WorkloadResult::judged(name, history.len() as u64, &anomalies)
    }

    fn effects(&self) -> usize {
        let history = self.history.lock();
        history.iter().filter(|add| add.outcome == check::Outcome::Done).count()
    }
}

impl SetsWorkload {
    fn keys(&self) -> Vec<String> {
        let history = self.history.lock();
        history.iter().map(|add| self.key(add.element)).collect()
    }

    fn set(&self) -> Bytes {
        format!("{}elements", self.prefix).into()
    }

    fn key(&self, element: u64) -> String {
        format!("{}element-{element}", self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use check::report::Verdict;

    /// Guards against reporting a loss without having looked, and against missing a real loss.
    #[test]
    fn elements_are_lost_only_if_the_final_read_lacks_them() {
        let sets = SetsWorkload { prefix: String::new(), history: Mutex::default(), there: Mutex::default() };
        let outcome = check::Outcome::Done;
        let add = Add { client: 1, key: sets.set(), element: 7, called_at: 1, answered_at: Some(2), outcome };
        sets.history.lock().push(add);
        assert_eq!(sets.verdict("sets").verdict, Verdict::Undecided);
        *sets.there.lock() = Some(vec![7]);
        assert_eq!(sets.verdict("sets").verdict, Verdict::Held);
        *sets.there.lock() = Some(Vec::new());
        assert_eq!(sets.verdict("sets").verdict, Verdict::Violated);
    }
}
