//! Clients of Redis increment counters in many ways: with `INCR`, `HINCRBY`, a conditional `SET`, a plain `SET` of a counter that has
//! no other writer, a transaction that watches two counters, and those in [`programs`]. Every value read must include all
//! acknowledged increments, and can only exceed them by increments with an unknown outcome.

mod programs;

use super::contract::{never_read_back, read_all};
use super::request_outcome::RequestOutcome;
use super::workload_client::Competition;
use super::{Workload, WorkloadClient};
use crate::cluster::REDIS_PORT;
use crate::error::Error;
use crate::waits::Needs;
use bytes::Bytes;
use check::counters::{Action, Operation};
use check::report::WorkloadResult;
use client::{Client, Connector};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, FromRedisValue, RedisConnectionInfo, cmd};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const COUNTERS: usize = 4;
/// More counters, all in the same hash.
const FIELDS: [&str; 2] = ["field-0", "field-1"];
/// Longer than a node takes to answer anything.
const ANSWER_MAX: Duration = Duration::from_secs(5);
const CONNECT_MAX: Duration = Duration::from_secs(1);

struct RedisWorkload {
    prefix: String,
    /// How many there are. Those after the first [`COUNTERS`] have a single writer.
    counters: AtomicUsize,
    history: Mutex<Vec<Operation>>,
    /// The counters after the run, once they have been read.
    at_end: Mutex<Option<BTreeMap<Bytes, i64>>>,
}

pub(super) fn make(prefix: &str) -> Arc<dyn Workload> {
    Arc::new(RedisWorkload {
        prefix: prefix.to_owned(),
        counters: COUNTERS.into(),
        history: Mutex::default(),
        at_end: Mutex::default(),
    })
}

impl Workload for RedisWorkload {
    fn client(self: Arc<Self>, mut worker: WorkloadClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (mut connection, mut own_key) = (None, None);
            while worker.next().await {
                if connection.is_none() {
                    connection = connect(&mut worker).await;
                }
                let Some(mut open) = connection.take() else { continue };
                if self.work(&mut worker, &mut open, &mut own_key).await {
                    connection = Some(open);
                }
            }
        })
    }

    fn read_back<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let keys = (0..self.counters.load(Ordering::Relaxed)).map(|which| self.key(which));
            let keys: Vec<String> = keys.chain([self.one_of_many(0)]).collect();
            let found = read_all(client, keys.clone()).await?;
            // A value that is not a number becomes one that no counter can have.
            let number = |value: &[u8]| std::str::from_utf8(value).ok()?.parse().ok();
            let value =
                |found: Option<client::Found>| found.map_or(0, |found| number(&found.value).unwrap_or(i64::MIN));
            let mut at_end: BTreeMap<Bytes, i64> =
                keys.into_iter().zip(found).map(|(key, found)| (key.into(), value(found))).collect();
            let hash = read_all(client, vec![self.hash_key()]).await?.pop().flatten();
            let fields = hash.as_ref().and_then(|hash| types::hash::decode(&hash.value).ok()).unwrap_or_default();
            for field in FIELDS {
                let value = fields.get(field.as_bytes()).map_or(0, |value| number(value).unwrap_or(i64::MIN));
                at_end.insert(field.into(), value);
            }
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

/// Connects to a random node.
async fn connect(worker: &mut WorkloadClient) -> Option<MultiplexedConnection> {
    let view = worker.client.view();
    let node = view.nodes.values().nth(worker.random.below(view.nodes.len().max(1)))?;
    let (host, _) = node.http_address.rsplit_once(':')?;
    worker.through = Some(host.to_owned());
    connect_redis(&worker.connector, host).await
}

/// Connects to the Redis port of a node, with TLS if the cluster is encrypted.
pub(crate) async fn connect_redis(connector: &Connector, host: &str) -> Option<MultiplexedConnection> {
    let connect = async {
        let config = AsyncConnectionConfig::new().set_response_timeout(ANSWER_MAX);
        let stream = connector.stream(&format!("{host}:{REDIS_PORT}")).await.ok()?;
        MultiplexedConnection::new_with_config(&RedisConnectionInfo::default(), stream, config).await.ok()
    };
    let (connection, driver) = tokio::time::timeout(CONNECT_MAX, connect).await.ok()??;
    // It ends with the connection.
    tokio::spawn(driver);
    Some(connection)
}

impl RedisWorkload {
    fn key(&self, which: usize) -> String {
        format!("{}redis-{which}", self.prefix)
    }

    fn hash_key(&self) -> String {
        format!("{}redis-hash", self.prefix)
    }

    /// What a command for these counters needs. Transactions lock the first [`COUNTERS`] together with each other.
    fn needs(&self, worker: &WorkloadClient, counters: &[impl AsRef<str>]) -> Needs {
        let key = |counter: &str| if FIELDS.contains(&counter) { self.hash_key() } else { counter.to_owned() };
        let keys: Vec<String> = counters.iter().map(|counter| key(counter.as_ref())).collect();
        let shared: Vec<String> = (0..COUNTERS).map(|which| self.key(which)).collect();
        match keys.iter().any(|key| shared.contains(key)) {
            true => Needs { of_lock_holders: worker.partitions_of(&shared), ..worker.needs(&keys) },
            false => worker.needs(&keys),
        }
    }

    /// Reads and increments counters. Returns whether the connection still works.
    async fn work(
        &self,
        worker: &mut WorkloadClient,
        connection: &mut MultiplexedConnection,
        own_key: &mut Option<String>,
    ) -> bool {
        let which = worker.random.below(COUNTERS);
        let keys = [self.key(which), self.key((which + 1) % COUNTERS)];
        match worker.random.below(9) {
            6 | 7 => self.increment_by_script(worker, connection, &keys).await,
            8 if worker.random.below(40) == 0 => self.increment_many(worker, connection).await,
            1 | 8 => self.increment_in_pipeline(worker, connection, &keys).await,
            0 => self.increment(worker, connection, &keys[0], cmd("INCR").arg(&keys[0])).await,
            2 => {
                let Some(value) = self.read(worker, connection, &keys[0]).await else { return false };
                // Without a value there is nothing to compare with.
                let mut set = cmd("SET");
                set.arg(&keys[0]).arg(value + 1);
                if value == 0 {
                    set.arg("NX")
                } else {
                    set.arg("IFEQ").arg(value)
                };
                let set = self.timed(worker, connection, &keys[..1], &set).await;
                !matches!(set, RequestOutcome::<Option<String>>::Unknown)
            }
            3 => {
                let field = FIELDS[which % FIELDS.len()];
                self.increment(worker, connection, field, cmd("HINCRBY").arg(self.hash_key()).arg(field).arg(1)).await
            }
            4 => {
                let key =
                    own_key.get_or_insert_with(|| self.key(self.counters.fetch_add(1, Ordering::Relaxed))).clone();
                let Some(value) = self.read(worker, connection, &key).await else { return false };
                let set = self
                    .timed(worker, connection, std::slice::from_ref(&key), cmd("SET").arg(&key).arg(value + 1))
                    .await;
                // A write with an unknown outcome could still replace a later one.
                own_key.take_if(|_| matches!(set, RequestOutcome::<Option<String>>::Unknown)).is_none()
            }
            _ => self.increment_together(worker, connection, &keys).await,
        }
    }

    /// Sends a command that adds 1 and returns the sum, which counts as a read.
    async fn increment(
        &self,
        worker: &WorkloadClient,
        connection: &mut MultiplexedConnection,
        counter: &str,
        command: &Cmd,
    ) -> bool {
        let called_us = worker.load.now_us();
        let sum = self.timed(worker, connection, &[counter.to_owned()], command).await;
        if let RequestOutcome::Done(Some(sum)) = sum {
            self.record(worker, counter, called_us, Action::Read(sum), check::Outcome::Done);
        }
        !matches!(sum, RequestOutcome::<Option<i64>>::Unknown)
    }

    /// Writes the next numbers of two counters, unless one of them has changed since it was read.
    async fn increment_together(
        &self,
        worker: &WorkloadClient,
        connection: &mut MultiplexedConnection,
        keys: &[String; 2],
    ) -> bool {
        if !matches!(ask::<String>(connection, cmd("WATCH").arg(keys)).await, RequestOutcome::Done(_)) {
            return false;
        }
        let mut commands = vec![cmd("MULTI")];
        for key in keys {
            let Some(value) = self.read(worker, connection, key).await else { return false };
            let mut set = cmd("SET");
            set.arg(key).arg(value + 1);
            commands.push(set);
        }
        for command in &commands {
            if !matches!(ask::<String>(connection, command).await, RequestOutcome::Done(_)) {
                return false;
            }
        }
        let written = self.timed(worker, connection, keys, &cmd("EXEC")).await;
        !matches!(written, RequestOutcome::<Option<Vec<String>>>::Unknown)
    }

    async fn read(&self, worker: &WorkloadClient, connection: &mut MultiplexedConnection, key: &str) -> Option<i64> {
        let called_us = worker.load.now_us();
        let found = ask::<Option<i64>>(connection, cmd("GET").arg(key)).await;
        worker.count(&found, called_us, self.needs(worker, &[key]), Competition::None);
        let RequestOutcome::Done(value) = found else { return None };
        let value = value.unwrap_or(0);
        self.record(worker, key, called_us, Action::Read(value), check::Outcome::Done);
        Some(value)
    }

    /// Sends a command that increments these counters, unless the reply is nil.
    async fn timed<T: FromRedisValue>(
        &self,
        worker: &WorkloadClient,
        connection: &mut MultiplexedConnection,
        keys: &[String],
        command: &Cmd,
    ) -> RequestOutcome<Option<T>> {
        let called_us = worker.load.now_us();
        let outcome = ask::<Option<T>>(connection, command).await;
        let is_script = matches!(command.args_iter().next(), Some(redis::Arg::Simple(b"EVAL")));
        let competition = if is_script { Competition::ForKeys } else { Competition::None };
        worker.count(&outcome, called_us, self.needs(worker, keys), competition);
        let checked = match &outcome {
            RequestOutcome::Done(None) => check::Outcome::NotDone,
            outcome => outcome.checked(),
        };
        keys.iter().for_each(|key| self.record(worker, key, called_us, Action::Add(1), checked));
        outcome
    }

    fn record(&self, worker: &WorkloadClient, key: &str, called_at: u64, action: Action, outcome: check::Outcome) {
        let answered_at = (outcome != check::Outcome::Unknown).then(|| worker.load.now_us());
        self.history.lock().push(Operation {
            client: worker.number,
            key: key.to_owned().into(),
            called_at,
            answered_at,
            action,
            outcome,
        });
    }
}

async fn ask<T: FromRedisValue>(connection: &mut MultiplexedConnection, command: &Cmd) -> RequestOutcome<T> {
    outcome_of(command.query_async(connection).await)
}

/// docs/build/redis.md says what errors mean.
fn outcome_of<T>(reply: redis::RedisResult<T>) -> RequestOutcome<T> {
    match reply {
        Ok(reply) => RequestOutcome::Done(reply),
        Err(error) => match error.code() {
            Some("UNKNOWN") | None => RequestOutcome::Unknown,
            Some(_) => RequestOutcome::NotDone,
        },
    }
}
