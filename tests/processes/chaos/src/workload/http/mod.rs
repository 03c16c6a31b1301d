//! Programs that have only HTTP take locks, and increment counters with an `Idempotency-Key`. They repeat their requests at other
//! nodes: after a failure, after giving up early, and even after a success.
//!
//! The checkers are those of the workloads `locks` and `counters`.

mod caller;

use super::contract::{never_read_back, read_all};
use super::locks::{KEYS, LOCKS, LocksWorkload, guarded};
use super::request_outcome::RequestOutcome;
use super::timed_request::TimedRequest;
use super::{Workload, WorkloadClient};
use crate::error::Error;
use bytes::Bytes;
use caller::{Answer, Caller, PATIENCE, Request};
use check::report::{Verdict, WorkloadResult};
use check::{Outcome, counters, locks};
use client::Client;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const COUNTERS: usize = 4;
const TTL: Duration = Duration::from_secs(2);
const WRITES_MAX: usize = 6;
/// How soon a caller may give up its first attempt, which then races with the second.
const HASTY_MAX: Duration = Duration::from_millis(20);

struct HttpWorkload {
    prefix: String,
    locks: LocksWorkload,
    increments: Mutex<Vec<counters::Operation>>,
    /// The counters after the run, once they have been read.
    at_end: Mutex<Option<BTreeMap<Bytes, i64>>>,
}

pub(super) fn make(prefix: &str) -> Arc<dyn Workload> {
    let prefix = format!("{prefix}http-");
    let locks = LocksWorkload::new(&prefix);
    Arc::new(HttpWorkload { prefix, locks, increments: Mutex::default(), at_end: Mutex::default() })
}

impl Workload for HttpWorkload {
    fn client(self: Arc<Self>, worker: WorkloadClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (mut caller, mut turn) = (Caller::new(worker), 0);
            while caller.worker.next().await {
                turn += 1;
                match caller.worker.random.percent(25) {
                    true => Box::pin(self.hold(&mut caller)).await,
                    false => Box::pin(self.increment(&mut caller, turn)).await,
                }
            }
        })
    }

    fn read_back<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let keys: Vec<String> = (0..COUNTERS).map(|which| self.counter(which)).collect();
            let found = read_all(client, keys.clone()).await?;
            let value =
                |found: Option<client::Found>| found.map_or(0, |found| number(str::from_utf8(&found.value).ok()));
            *self.at_end.lock() = Some(keys.into_iter().map(Bytes::from).zip(found.into_iter().map(value)).collect());
            self.locks.read_back(client).await
        })
    }

    fn verdict(&self, name: &str) -> WorkloadResult {
        let (increments, at_end, of_locks) = (self.increments.lock(), self.at_end.lock(), self.locks.verdict(name));
        let operations = of_locks.operations + increments.len() as u64;
        match at_end.as_ref() {
            None => never_read_back(name, increments.len()),
            Some(_) if of_locks.verdict != Verdict::Held => of_locks,
            Some(at_end) => WorkloadResult::judged(name, operations, &counters::check(&increments, at_end)),
        }
    }

    /// Both parts must have done something.
    fn effects(&self) -> usize {
        let added = self.increments.lock().iter().filter(|it| it.outcome == Outcome::Done).count();
        if added == 0 || self.locks.effects() == 0 { 0 } else { added + self.locks.effects() }
    }
}

/// What is no number becomes one that no counter can have.
fn number(text: Option<&str>) -> i64 {
    text.and_then(|text| text.parse().ok()).unwrap_or(i64::MIN)
}

fn body_of(answer: &Answer) -> Option<&Value> {
    if let RequestOutcome::Done(body) = &answer.outcome { body.as_ref() } else { None }
}

impl HttpWorkload {
    fn counter(&self, which: usize) -> String {
        format!("{}counter-{which}", self.prefix)
    }

    /// Adds 1, however often the request is sent. Each answer must have a sum that the counter had during the first attempts.
    async fn increment(&self, caller: &mut Caller, turn: u64) {
        let (key, client) = (self.counter(caller.worker.random.below(COUNTERS)), caller.worker.number);
        let request = Request {
            method: "POST",
            path: "/kvs/transactions".to_owned(),
            idempotency_key: Some(format!("{}{client}-{turn}", self.prefix)),
            body: json!({ "then": [{ "incr": key }] }).to_string(),
            waits: false,
        };
        let called_at = caller.worker.load.now_us();
        if caller.worker.random.percent(30) {
            let patience = caller.worker.random.between(Duration::ZERO, HASTY_MAX);
            caller.attempt(&request, patience).await;
        }
        let first = caller.insist(&request).await;
        let record = |action| {
            let (key, answered_at, outcome) = (key.clone().into(), first.answered_at(), first.outcome.checked());
            self.increments.lock().push(counters::Operation { client, key, called_at, answered_at, action, outcome });
        };
        record(counters::Action::Add(1));
        let again = match body_of(&first).is_some() && caller.worker.random.percent(30) {
            true => Some(caller.send(&request, PATIENCE).await),
            false => None,
        };
        for body in [&first].into_iter().chain(&again).filter_map(body_of) {
            record(counters::Action::Read(number(body["results"][0]["value"].as_str())));
        }
    }

    /// Takes a lock with a new lease, writes under it, and revokes the lease.
    async fn hold(&self, caller: &mut Caller) {
        let body = json!({ "ttl_ms": TTL.as_millis() as u64 }).to_string();
        let grant = Request { method: "POST", path: "/kvs/leases".to_owned(), body, ..Request::default() };
        let Some(lease) = body_of(&caller.insist(&grant).await).and_then(|body| body["lease"].as_u64()) else { return };
        let lock = self.locks.lock(caller.worker.random.below(LOCKS));
        let body = json!({ "lease": lease, "wait_ms": 1_200 }).to_string();
        let take =
            Request { method: "PUT", path: format!("/kvs/locks/{lock}"), body, waits: true, idempotency_key: None };
        if caller.worker.random.percent(30) {
            let patience = caller.worker.random.between(Duration::ZERO, HASTY_MAX);
            caller.attempt(&take, patience).await;
        }
        let mut grants = vec![caller.insist(&take).await];
        if body_of(&grants[0]).is_some() && caller.worker.random.percent(50) {
            grants.push(caller.send(&take, PATIENCE).await);
        }
        let token_of = |grant: &Answer| body_of(grant)?["token"].as_u64();
        if let Some(token) = token_of(&grants[0]) {
            // Another token counts as a new grant, which has come too soon.
            for (index, grant) in grants.iter().enumerate() {
                if let Some(granted) = token_of(grant).filter(|granted| index == 0 || *granted != token) {
                    self.locks.record(
                        &caller.worker,
                        &lock,
                        grant,
                        locks::Action::Acquire(Some(granted)),
                        Outcome::Done,
                        None,
                    );
                }
            }
            let valid_until = |grant: &Answer| Some(grant.called_us + 1_000 * body_of(grant)?["valid_ms"].as_u64()?);
            let valid_until_us = grants.iter().filter_map(valid_until).max().unwrap_or(0);
            self.write_under(caller, &lock, token, valid_until_us).await;
        }
        caller.insist(&Request { method: "DELETE", path: format!("/kvs/leases/{lease}"), ..Request::default() }).await;
    }

    /// Some holders stay until their lease is over, and write all the same.
    async fn write_under(&self, caller: &mut Caller, lock: &str, token: u64, valid_until_us: u64) {
        let pause = if caller.worker.random.percent(5) { TTL / 4 } else { Duration::ZERO };
        for _ in 0..=caller.worker.random.below(WRITES_MAX) {
            tokio::time::sleep(pause).await;
            let now = caller.worker.load.now_us();
            if now < valid_until_us {
                let looked = TimedRequest { called_us: now, answered_us: now, outcome: RequestOutcome::Done(()) };
                self.locks.record(&caller.worker, lock, &looked, locks::Action::Hold(token), Outcome::Done, None);
            }
            let key = guarded(lock, caller.worker.random.below(KEYS));
            let body = json!({ "value": token.to_string(), "fence": format!("{lock}:{token}") }).to_string();
            let put = Request { method: "PUT", path: format!("/kvs/keys/{key}"), body, ..Request::default() };
            let written = caller.send(&put, PATIENCE).await;
            let version = body_of(&written).and_then(|body| body["version"].as_u64());
            let is_fenced = written.outcome == RequestOutcome::Done(None);
            let outcome = if is_fenced { Outcome::NotDone } else { written.outcome.checked() };
            self.locks.record(
                &caller.worker,
                lock,
                &written,
                locks::Action::Write(token),
                outcome,
                Some((key.into(), version)),
            );
            if is_fenced || caller.worker.load.has_ended() {
                break;
            }
        }
        if caller.worker.random.percent(50) {
            let path = format!("/kvs/locks/{lock}?token={token}");
            caller.insist(&Request { method: "DELETE", path, ..Request::default() }).await;
        }
    }
}
