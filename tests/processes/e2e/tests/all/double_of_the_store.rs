//! The simulated cluster of `tests/simulators/service-sim` must not lie. It gets the same random calls as a real one, and gives the same answers.
//!
//! The real cluster has entries of its own in its logs. So the two need not agree on versions, but only on which one is the present.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use client::{Client, Cursor, DeleteOutcome, Options, PutOutcome, ScanOptions, WatchEvent};
use e2e::{Playground, insist};
use futures::TryStreamExt;
use std::collections::BTreeMap;
use std::time::Duration;
use store::Store;
use types::{
    Condition, Edit, Excerpt, Lifetime, NewLifetime, OnlyIf, OperationResult, Seq, Transaction, TransactionOperation,
};

const PARTITIONS: u32 = 4;
const CALLS: usize = 400;
const HOUR_MS: u64 = 3_600_000;
const KEYS: [&str; 8] = ["a/1", "a/2", "a/3", "b/1", "b/2", "_etcd/{n}/head", "_etcd/{n}/log", "_etcd/{}/authority"];

/// One store, and what it has answered.
struct Script {
    store: Store,
    random: fastrand::Rng,
    answers: Vec<String>,
}

/// In whole hours.
fn left(lifetime: Option<Lifetime>, wall_clock_ms: u64) -> String {
    match lifetime {
        Some(Lifetime::Milliseconds(left_ms)) => format!("{} h", left_ms.div_ceil(HOUR_MS)),
        Some(Lifetime::Until(time_ms)) => format!("until {} h", (time_ms - wall_clock_ms).div_ceil(HOUR_MS)),
        other => format!("{other:?}"),
    }
}

fn result_text(result: &OperationResult) -> String {
    match result {
        OperationResult::Put { version, replaced } => format!("put {} {replaced}", version.is_some()),
        OperationResult::Found(record) => format!("found {:?}", record.value),
        OperationResult::Inspected { length, lifetime, .. } => format!("inspected {length} {}", lifetime.is_some()),
        other => format!("{other:?}"),
    }
}

impl Script {
    fn key(&mut self) -> Bytes {
        KEYS[self.random.usize(..KEYS.len())].into()
    }

    fn value(&mut self) -> Bytes {
        self.random.u8(..3).to_string().into()
    }

    async fn condition(&mut self, key: &Bytes) -> Result<Condition> {
        let version = self.store.get(key.clone()).await?.map_or(Seq(1), |found| found.version);
        Ok(match self.random.u8(..8) {
            0 => Condition::Absent,
            1 => Condition::Present,
            2 => Condition::Value(self.value()),
            3 => Condition::Version(version),
            4 => Condition::Version(Seq(version.0 + 1)),
            _ => Condition::None,
        })
    }

    /// Each key occurs once.
    fn steps(&mut self) -> Vec<TransactionOperation> {
        let mut steps = BTreeMap::new();
        for _ in 0..self.random.u8(1..4) {
            let (key, value) = (self.key(), self.value());
            let lifetime = Lifetime::Milliseconds(self.random.u64(1..9) * HOUR_MS);
            let edit = |edit| TransactionOperation::Edit { key: key.clone(), condition: Condition::None, edit };
            let step = match self.random.u8(..7) {
                0 => TransactionOperation::Delete { key: key.clone() },
                1 => TransactionOperation::Get { key: key.clone() },
                2 => TransactionOperation::Inspect { key: key.clone(), value: Excerpt::Nothing },
                3 => edit(Edit::Set { value, lifetime: NewLifetime::Begins(lifetime) }),
                4 => edit(Edit::Expire { lifetime, only: OnlyIf::Always }),
                _ => TransactionOperation::Put { key: key.clone(), value },
            };
            steps.insert(key, step);
        }
        steps.into_values().collect()
    }

    async fn call(&mut self) -> Result<String> {
        let (store, key, value) = (self.store.clone(), self.key(), self.value());
        let condition = self.condition(&key).await?;
        let put_text = |outcome| match outcome {
            PutOutcome::Done(written) => format!("put {}", written.replaced),
            PutOutcome::ConditionFailed(version) => format!("not put {}", version.is_some()),
        };
        Ok(match self.random.u8(..9) {
            0 => format!("{:?}", store.get(key).await?.map(|found| found.value)),
            1 => put_text(store.put(key, value, condition).await?),
            2 => put_text(store.put_with_ttl(key, value, Duration::from_millis(HOUR_MS), condition).await?),
            3 => match store.delete(key, condition).await? {
                DeleteOutcome::Done(_) => "deleted".to_owned(),
                DeleteOutcome::NotFound => "not found".to_owned(),
                DeleteOutcome::ConditionFailed(version) => format!("not deleted {}", version.is_some()),
            },
            4 => {
                let prefix = ["", "a/", "_etcd/{", "_etcd/{n}/"][self.random.usize(..4)].into();
                let (limit, keys_only, with_lifetimes) =
                    (Some(self.random.u64(1..9)), self.random.bool(), self.random.bool());
                let items =
                    store.scan(ScanOptions { prefix, limit, keys_only, with_lifetimes, ..ScanOptions::default() });
                let texts = items.map_ok(|item| {
                    format!("{:?} {:?} {};", item.key, item.value, left(item.lifetime, store.wall_clock_ms()))
                });
                texts.try_collect::<String>().await?
            }
            5 => format!(
                "{:?}",
                Vec::from_iter(store.namespace_heads().await?.into_iter().map(|(key, it)| (key, it.value)))
            ),
            _ => {
                let conditions = Vec::from_iter(Some((key, condition)).filter(|(_, it)| *it != Condition::None));
                let transaction = Transaction { conditions, then: self.steps(), otherwise: self.steps(), fence: None };
                let outcome = store.transact(transaction).await?;
                format!("{} {:?}", outcome.succeeded, Vec::from_iter(outcome.results.iter().map(result_text)))
            }
        })
    }

    /// What an archiver would get: all changes from `start` to the next instant, and all values.
    async fn back_up(&mut self, start: Cursor) -> Result<()> {
        let (end, _) = insist(|| self.store.one_instant_now()).await?;
        let mut heard = start.positions.clone();
        let mut watch = self.store.watch_for_backup(start);
        let mut by_key: BTreeMap<Bytes, String> = BTreeMap::new();
        while heard.iter().any(|(partition, position)| *position < end.positions[partition]) {
            let (partition, events, through) = watch.try_next().await?.context("the watch has ended")?;
            for event in events {
                if let WatchEvent::Changed { key, value, lifetime, version, .. } = event {
                    ensure!(heard[&partition] < version && Some(version) <= through, "{key:?} is out of order");
                    by_key
                        .entry(key)
                        .or_default()
                        .push_str(&format!("{value:?} {};", left(lifetime, self.store.wall_clock_ms())));
                }
            }
            heard.extend(through.map(|through| (partition, through)));
        }
        self.answers.extend(by_key.iter().map(|(key, changes)| format!("{key:?}: {changes}")));
        for partition in self.store.partitions().ids() {
            ensure!(self.store.position_of(partition).await? >= end.positions[&partition]);
            let mut next = Some(Bytes::new());
            while let Some(after) = next {
                let (events, resume) = self.store.values_of(partition, after).await?;
                next = resume;
                for event in events {
                    if let WatchEvent::Present { key, value, lifetime, .. } = event {
                        self.answers.push(format!(
                            "{partition} {key:?} {value:?} {}",
                            left(lifetime, self.store.wall_clock_ms())
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}

/// The values that a watch reports for a head, each after the one before. A new watch begins with the present one.
async fn watched_heads(store: &Store) -> Result<Vec<String>> {
    let (head, mut answers) = (Bytes::from(KEYS[5]), Vec::new());
    store.put(head.clone(), "first".into(), Condition::None).await?;
    let mut watches = [store.watch_key(head.clone()), store.watch_namespace_heads()];
    for value in ["second", "third", "unseen"] {
        for watch in &mut watches {
            answers.push(loop {
                match watch.try_next().await?.context("the watch has ended")? {
                    WatchEvent::Present { key, value, .. } => break format!("present {key:?} {value:?}"),
                    WatchEvent::Changed { key, value, .. } => break format!("changed {key:?} {value:?}"),
                    _ => {}
                }
            });
        }
        store.put(KEYS[6].into(), value.into(), Condition::None).await?;
        store.put(head.clone(), value.into(), Condition::None).await?;
    }
    Ok(answers)
}

async fn answers(store: Store) -> Result<Vec<String>> {
    let (start, _) = insist(|| store.one_instant_now()).await?;
    let mut script = Script { store, random: fastrand::Rng::with_seed(1), answers: Vec::new() };
    for _ in 0..CALLS {
        let answer = script.call().await?;
        script.answers.push(answer);
    }
    script.back_up(start).await?;
    script.answers.extend(watched_heads(&script.store).await?);
    Ok(script.answers)
}

#[tokio::test]
#[ignore = "slow"]
async fn the_simulated_store_answers_like_a_real_one() -> Result<()> {
    let variables = [("DHT_REPLICATION", "1"), ("DHT_PARTITIONS", &PARTITIONS.to_string()[..])];
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], &variables)?;
    let client = Client::connect(&playground.leaders()?, Options::default()).await?;
    let (real, simulated) = tokio::try_join!(answers(client.into()), answers(service_sim::healthy_store(PARTITIONS)))?;
    for (number, (real, simulated)) in real.iter().zip(&simulated).enumerate() {
        ensure!(real == simulated, "answer {number} is {real}, but the simulated store says {simulated}");
    }
    ensure!(real.len() == simulated.len() && real.len() > CALLS);
    Ok(())
}
