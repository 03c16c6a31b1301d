//! Clients write a few keys and watch them at the same time, interrupted by faults and resuming from old cursors. A
//! watcher must receive every change once and in order, or be told to start over.
//!
//! Each key is checked separately, because there is no order between keys. If a partition no longer has the requested
//! history, the check starts anew for its keys.

mod records;
mod watcher;

use super::timed_request::{TimedRequest, put, timed};
use super::{Workload, WorkloadClient};
use crate::error::Error;
use crate::random::Random;
use crate::workload::request_outcome::RequestOutcome;
use bytes::Bytes;
use check::report::{Verdict, WorkloadResult};
use check::watches::Write;
use client::{Client, DeleteOutcome, PutOutcome};
use futures::future::BoxFuture;
use records::{KEYS, WatchResults, WatchesWorkload};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use types::Condition;
use watcher::Watcher;

/// Pauses between two writes, because every watcher records every change.
const RESTS: usize = 3;
const DELETES_PERCENT: u64 = 8;

pub(super) fn make(prefix: &str) -> Arc<dyn Workload> {
    Arc::new(WatchesWorkload { prefix: format!("{prefix}watched-"), ..WatchesWorkload::default() })
}

impl Workload for WatchesWorkload {
    fn client(self: Arc<Self>, mut worker: WorkloadClient) -> BoxFuture<'static, ()> {
        self.writing.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            let random = Random::new(worker.random.next());
            let watcher = Watcher::new(&self, WorkloadClient { random, ..worker.clone() });
            tokio::join!(self.write(worker), watcher.run());
        })
    }

    fn read_back<'a>(&'a self, _client: &'a Client) -> BoxFuture<'a, Result<(), Error>> {
        // The watchers themselves have waited for the last changes.
        Box::pin(async { Ok(()) })
    }

    fn verdict(&self, name: &str) -> WorkloadResult {
        let writes = self.writes.lock();
        let heard = self.heard.lock();
        let changes: usize = heard.pieces.iter().map(|piece| piece.events.len()).sum();
        let anomalies = check::watches::check(&writes, &heard.pieces);
        let mut judged = WorkloadResult::judged(name, (writes.len() + changes) as u64, &anomalies);
        if judged.verdict == Verdict::Held {
            let WatchResults { resumed, started_over, .. } = *heard;
            let more = format!("; {changes} changes received, {resumed} watches resumed, {started_over} started over");
            judged.sentence.push_str(&more);
        }
        judged
    }

    fn effects(&self) -> usize {
        let heard = self.heard.lock();
        heard.pieces.iter().map(|piece| piece.events.len()).sum()
    }
}

impl WatchesWorkload {
    fn key(&self, which: usize) -> String {
        format!("{}{which}", self.prefix)
    }

    async fn write(&self, mut worker: WorkloadClient) {
        for number in 0u64.. {
            for _ in 1..RESTS {
                worker.next().await;
            }
            if !worker.next().await {
                break;
            }
            let key = self.key(worker.random.below(KEYS));
            if worker.random.percent(DELETES_PERCENT) {
                let deleted =
                    timed(&worker, worker.needs(&[&key]), worker.client.delete(key.clone(), Condition::None)).await;
                let version = match &deleted.outcome {
                    RequestOutcome::Done(DeleteOutcome::Done(written)) => Some(written.version.0),
                    _ => None,
                };
                self.record(&worker, key, None, &deleted, version);
                continue;
            }
            let value = format!("{}-{number}", worker.number);
            let written = put(&worker, &key, value.clone(), Condition::None).await;
            let version = match &written.outcome {
                RequestOutcome::Done(PutOutcome::Done(written)) => Some(written.version.0),
                _ => None,
            };
            self.record(&worker, key, Some(value.into()), &written, version);
        }
        self.writing.fetch_sub(1, Ordering::Release);
    }

    fn record<T>(
        &self,
        worker: &WorkloadClient,
        key: String,
        value: Option<Bytes>,
        timed: &TimedRequest<T>,
        version: Option<u64>,
    ) {
        let outcome = match (&timed.outcome, version) {
            (RequestOutcome::Done(_), Some(_)) => check::Outcome::Done,
            // There was nothing to delete.
            (RequestOutcome::Done(_), None) | (RequestOutcome::NotDone, _) => check::Outcome::NotDone,
            (RequestOutcome::Unknown, _) => check::Outcome::Unknown,
        };
        let write = Write {
            client: worker.number,
            key: key.into(),
            value,
            version,
            called_at: timed.called_us,
            answered_at: timed.answered_at(),
            outcome,
        };
        self.remember(write);
    }

    fn remember(&self, write: Write) {
        if write.version.is_some() {
            let mut newest = self.newest.lock();
            let of_key = newest.entry(write.key.clone()).or_insert_with(|| write.clone());
            if of_key.version < write.version {
                *of_key = write.clone();
            }
        }
        self.writes.lock().push(write);
    }

    /// Whether all writes have been answered.
    fn all_writes_answered(&self) -> bool {
        self.writing.load(Ordering::Acquire) == 0
    }

    /// The newest acknowledged write of a key.
    fn newest(&self, key: &Bytes) -> Option<Write> {
        self.newest.lock().get(key).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against watchers that stop before the last change or wait for one that never comes.
    #[test]
    fn the_newest_acknowledged_write_of_each_key_is_remembered() {
        let watches = WatchesWorkload::default();
        let write = |key: &'static str, version: Option<u64>| Write {
            client: 1,
            key: key.into(),
            value: None,
            version,
            called_at: 1,
            answered_at: Some(2),
            outcome: if version.is_some() { check::Outcome::Done } else { check::Outcome::Unknown },
        };
        // Answers may arrive in another order than the writes.
        for (key, version) in [("a", Some(2)), ("b", Some(9)), ("a", Some(5)), ("a", None), ("a", Some(4)), ("c", None)]
        {
            watches.remember(write(key, version));
        }
        let newest = |key: &'static str| watches.newest(&key.into()).map(|write| write.version);
        assert_eq!([newest("a"), newest("b"), newest("c")], [Some(Some(5)), Some(Some(9)), None]);
        assert_eq!(watches.writes.lock().len(), 6);
    }
}
