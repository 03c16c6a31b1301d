//! Clients read, write, delete and compare a few hot keys. The history of each key must be linearizable.
//!
//! The keys are replaced every few seconds. Otherwise their histories would become too long to check, because a write
//! with an unknown outcome could take effect at any later time.

use super::contract::read_all;
use super::request_outcome::RequestOutcome;
use super::timed_request::{TimedRequest, get, put, timed};
use super::{Workload, WorkloadClient};
use crate::error::Error;
use bytes::Bytes;
use check::register::{Action, Operation, Response, STEPS_MAX, judge};
use check::report::WorkloadResult;
use client::{Client, DeleteOutcome, PutOutcome};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{Condition, MutationKind, Record, Seq, WriteOutcome};

const KEYS: usize = 4;
/// How long each set of keys is used.
const GENERATION_US: u64 = 4_000_000;

struct RegistersWorkload {
    prefix: String,
    history: Mutex<Vec<Operation>>,
}

pub(super) fn make(prefix: &str) -> Arc<dyn Workload> {
    Arc::new(RegistersWorkload { prefix: prefix.to_owned(), history: Mutex::default() })
}

impl Workload for RegistersWorkload {
    fn client(self: Arc<Self>, worker: WorkloadClient) -> BoxFuture<'static, ()> {
        Box::pin(async move { self.ask(worker).await })
    }

    fn read_back<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let keys = self.keys();
            let called_at = self.now();
            let found = read_all(client, keys.clone()).await?;
            // These reads come after all recorded answers.
            for (key, found) in keys.into_iter().zip(found) {
                let response = found.map_or(Response::NotFound, found_response);
                self.record(Operation {
                    client: u64::MAX,
                    key: key.into(),
                    called_at,
                    answered_at: called_at + 1,
                    action: Action::Get,
                    response,
                });
            }
            Ok(())
        })
    }

    fn verdict(&self, name: &str) -> WorkloadResult {
        let history = self.history.lock();
        judge(name, &history, STEPS_MAX)
    }

    fn effects(&self) -> usize {
        let history = self.history.lock();
        history.iter().filter(|operation| matches!(operation.response, Response::Written(_))).count()
    }
}

impl RegistersWorkload {
    fn keys(&self) -> Vec<String> {
        let history = self.history.lock();
        let keys: BTreeSet<&Bytes> = history.iter().map(|operation| &operation.key).collect();
        keys.into_iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect()
    }

    /// A time after all recorded answers.
    fn now(&self) -> u64 {
        let history = self.history.lock();
        history.iter().map(|operation| operation.answered_at).max().unwrap_or(0) + 1
    }

    fn record(&self, operation: Operation) {
        self.history.lock().push(operation);
    }

    async fn ask(&self, mut worker: WorkloadClient) {
        let mut number = 0u64;
        // The value that this client has seen last, for use in conditions.
        let mut seen: Option<(String, Bytes, Seq)> = None;
        while worker.next().await {
            let generation = worker.load.now_us() / GENERATION_US;
            let key = format!("{}register-{generation}-{}", self.prefix, worker.random.below(KEYS));
            let known = seen.take().filter(|(of, ..)| *of == key);
            let choice = worker.random.below(100);
            if choice < 40 {
                let read = get(&worker, &key).await;
                if let RequestOutcome::Done(found) = &read.outcome {
                    seen = found.as_ref().map(|found| (key.clone(), found.value.clone(), found.version));
                    let response = found.clone().map_or(Response::NotFound, found_response);
                    self.answered(&worker, &key, &read, Action::Get, response);
                }
                continue;
            }
            let condition = match (choice % 5, known) {
                (0, _) => Condition::Absent,
                (1, Some((_, _, version))) => Condition::Version(version),
                (2, Some((_, value, _))) => Condition::Value(value),
                (3, _) => Condition::Present,
                _ => Condition::None,
            };
            if choice >= 92 {
                let deleted =
                    timed(&worker, worker.needs(&[&key]), worker.client.delete(key.clone(), condition.clone())).await;
                let response = match &deleted.outcome {
                    RequestOutcome::Done(DeleteOutcome::Done(written)) => written_response(written),
                    RequestOutcome::Done(DeleteOutcome::NotFound) => Response::NotFound,
                    RequestOutcome::Done(DeleteOutcome::ConditionFailed(version)) => {
                        Response::ConditionFailed(*version)
                    }
                    RequestOutcome::Unknown => Response::Unknown,
                    // Operations without an effect are left out of the history.
                    RequestOutcome::NotDone => continue,
                };
                self.answered(
                    &worker,
                    &key,
                    &deleted,
                    Action::Mutate { kind: MutationKind::Delete, condition },
                    response,
                );
                continue;
            }
            number += 1;
            let value = format!("{}-{number}", worker.number);
            let kind = MutationKind::Put(value.clone().into());
            let written = put(&worker, &key, value.clone(), condition.clone()).await;
            let response = match &written.outcome {
                RequestOutcome::Done(PutOutcome::Done(written)) => {
                    seen = Some((key.clone(), value.into(), written.version));
                    written_response(written)
                }
                RequestOutcome::Done(PutOutcome::ConditionFailed(version)) => Response::ConditionFailed(*version),
                RequestOutcome::Unknown => Response::Unknown,
                RequestOutcome::NotDone => continue,
            };
            self.answered(&worker, &key, &written, Action::Mutate { kind, condition }, response);
        }
    }

    fn answered<T>(
        &self,
        worker: &WorkloadClient,
        key: &str,
        timed: &TimedRequest<T>,
        action: Action,
        response: Response,
    ) {
        self.record(Operation {
            client: worker.number,
            key: key.to_owned().into(),
            called_at: timed.called_us,
            answered_at: timed.answered_us,
            action,
            response,
        });
    }
}

fn written_response(written: &client::Written) -> Response {
    Response::Written(WriteOutcome { version: written.version, replaced: written.replaced })
}

fn found_response(found: client::Found) -> Response {
    Response::Found(Record { seq: found.version, value: found.value })
}
