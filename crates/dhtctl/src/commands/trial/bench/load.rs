//! The clients of a benchmark.

use super::flags::{BenchFlags, Workload};
use super::keys::{Taken, value};
use crate::connection::client_errors::error_kind;
use bytes::Bytes;
use client::{Client, Error};
use daemon::Failure;
use hdrhistogram::Histogram;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use types::{Condition, PartitionId};

/// Longer latencies count as this one.
const LATENCY_US_MAX: u64 = 600_000_000;
/// Each of up to ten thousand clients has a histogram, so they must be small.
const LATENCY_DIGITS: u8 = 2;
/// How many keys are written at a time before they are read: as many as fit into these bytes, within these limits.
const FILLING_BYTES: usize = 256 << 10;
const FILLING_WRITERS_MIN: usize = 64;
const FILLING_WRITERS_MAX: usize = 1024;

/// What all clients share.
pub(super) struct Load {
    client: Client,
    workload: Workload,
    clients: u32,
    value: Bytes,
    keys: Vec<Bytes>,
    /// For each key, the second key of its transaction.
    partners: Vec<Bytes>,
    started: Instant,
    operations: AtomicU64,
    errors: AtomicU64,
    /// From `started` to the latest success of any client.
    last_success_ns: AtomicU64,
}

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Progress {
    pub(super) operations: u64,
    pub(super) errors: u64,
}

#[derive(Debug)]
pub(super) struct Results {
    pub(super) operations: u64,
    pub(super) elapsed: Duration,
    /// Successful requests only.
    pub(super) latency_us: Histogram<u64>,
    /// The longest time in which no client had a success.
    pub(super) longest_gap: Duration,
    /// The longest time in which a single client had no success.
    pub(super) longest_gap_of_one: Duration,
    pub(super) errors: BTreeMap<&'static str, u64>,
}

pub(super) struct Running {
    load: Arc<Load>,
    started: Instant,
    clients_running: JoinSet<Results>,
    results: Results,
    failed: Option<Failure>,
}

impl Results {
    fn new() -> Results {
        let latency_us = Histogram::new_with_max(LATENCY_US_MAX, LATENCY_DIGITS)
            .expect("bounds and digits that the histogram allows");
        Results {
            operations: 0,
            elapsed: Duration::ZERO,
            latency_us,
            longest_gap: Duration::ZERO,
            longest_gap_of_one: Duration::ZERO,
            errors: BTreeMap::new(),
        }
    }

    fn add(&mut self, other: Results) {
        self.operations += other.operations;
        self.latency_us.add(&other.latency_us).expect("histograms of the same bounds");
        self.longest_gap = self.longest_gap.max(other.longest_gap);
        self.longest_gap_of_one = self.longest_gap_of_one.max(other.longest_gap_of_one);
        for (kind, count) in other.errors {
            *self.errors.entry(kind).or_default() += count;
        }
    }
}

impl Load {
    pub(super) fn new(client: Client, flags: &BenchFlags, taken: &Taken) -> Load {
        let keys: Vec<Bytes> = taken.free_names().take(flags.keys as usize).collect();
        let partners = match flags.workload {
            Workload::Txn1 | Workload::Txn2 | Workload::Read2 => partners(&client, &keys, flags.workload, taken),
            Workload::Put | Workload::Get | Workload::Mixed | Workload::Txn => Vec::new(),
        };
        Load {
            client,
            workload: flags.workload,
            clients: flags.clients,
            value: value(flags.value_bytes as usize),
            keys,
            partners,
            started: Instant::now(),
            operations: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            last_success_ns: AtomicU64::new(0),
        }
    }

    pub(super) async fn write_all_keys(self: &Arc<Load>) -> Result<(), Error> {
        let mut writers = JoinSet::new();
        let count = (FILLING_BYTES / self.value.len().max(1)).clamp(FILLING_WRITERS_MIN, FILLING_WRITERS_MAX);
        for writer in 0..count {
            let load = self.clone();
            writers.spawn(async move {
                for key in load.keys.iter().skip(writer).step_by(count) {
                    load.client.put(key.clone(), load.value.clone(), Condition::None).await?;
                }
                Ok::<(), Error>(())
            });
        }
        while let Some(ended) = writers.join_next().await {
            ended.map_err(|error| Error::Usage(format!("a writer ended early: {error}")))??;
        }
        Ok(())
    }

    pub(super) fn start(self: Arc<Load>, duration: Duration) -> Running {
        let started = Instant::now();
        self.last_success_ns.store(self.since_start_ns(started), Ordering::Relaxed);
        let mut clients_running = JoinSet::new();
        for _ in 0..self.clients {
            clients_running.spawn(run_client(self.clone(), started + duration));
        }
        Running { load: self, started, clients_running, results: Results::new(), failed: None }
    }

    fn since_start_ns(&self, at: Instant) -> u64 {
        at.duration_since(self.started).as_nanos() as u64
    }

    async fn request(&self, at: usize, write: bool) -> Result<(), Error> {
        let key = self.keys[at].clone();
        if let Some(partner) = self.partners.get(at).cloned() {
            if self.workload == Workload::Read2 {
                return self.client.read_together(&[key, partner]).await.map(drop);
            }
            let transaction = self.client.transaction().put(key, self.value.clone()).put(partner, self.value.clone());
            return transaction.commit().await.map(drop);
        }
        if self.workload == Workload::Txn {
            self.client.transaction().put(key, self.value.clone()).commit().await.map(drop)
        } else if write {
            self.client.put(key, self.value.clone(), Condition::None).await.map(drop)
        } else {
            self.client.get(key).await.map(drop)
        }
    }
}

/// For each key, a second key: from the same partition for `txn1`, otherwise from another partition.
fn partners(client: &Client, keys: &[Bytes], workload: Workload, taken: &Taken) -> Vec<Bytes> {
    let count = client.view().partition_count;
    let same = workload == Workload::Txn1;
    let mut last: BTreeMap<PartitionId, Bytes> = BTreeMap::new();
    let mut partners = Vec::with_capacity(keys.len());
    for (number, key) in keys.iter().enumerate() {
        let partition = count.partition_of(key);
        let fits = |other: &Bytes| (count.partition_of(other) == partition) == same && other != key;
        let named = || taken.free_partners(number);
        let partner = if same {
            last.insert(partition, key.clone()).or_else(|| named().find(fits))
        } else if count.get() == 1 {
            // There is only one partition.
            named().next()
        } else {
            keys.iter()
                .cycle()
                .skip(number * 7 + 1)
                .take(64)
                .find(|other| fits(other))
                .cloned()
                .or_else(|| named().find(fits))
        };
        partners.extend(partner);
    }
    partners
}

async fn run_client(load: Arc<Load>, until: Instant) -> Results {
    let mut results = Results::new();
    // Each run chooses other keys. Otherwise it would find those of the run before it in the caches.
    let mut random = fastrand::Rng::new();
    let mut sent_at = Instant::now();
    let mut last_success = sent_at;
    while sent_at < until {
        let at = random.usize(..load.keys.len());
        let write = match load.workload {
            Workload::Put | Workload::Txn | Workload::Txn1 | Workload::Txn2 => true,
            Workload::Get | Workload::Read2 => false,
            Workload::Mixed => random.bool(),
        };
        let outcome = load.request(at, write).await;
        let now = Instant::now();
        match outcome {
            Ok(()) => {
                results.operations += 1;
                load.operations.fetch_add(1, Ordering::Relaxed);
                results.latency_us.saturating_record((now - sent_at).as_micros() as u64);
                let at_ns = load.since_start_ns(now);
                let before_ns = load.last_success_ns.fetch_max(at_ns, Ordering::Relaxed);
                results.longest_gap = results.longest_gap.max(Duration::from_nanos(at_ns.saturating_sub(before_ns)));
                results.longest_gap_of_one = results.longest_gap_of_one.max(now - last_success);
                last_success = now;
            }
            Err(error) => {
                *results.errors.entry(error_kind(&error)).or_default() += 1;
                load.errors.fetch_add(1, Ordering::Relaxed);
            }
        }
        sent_at = now;
    }
    // The time after the last success counts, too.
    results.longest_gap_of_one = results.longest_gap_of_one.max(sent_at - last_success);
    results
}

impl Running {
    pub(super) fn progress(&self) -> Progress {
        Progress {
            operations: self.load.operations.load(Ordering::Relaxed),
            errors: self.load.errors.load(Ordering::Relaxed),
        }
    }

    pub(super) async fn ended(&mut self) {
        while let Some(ended) = self.clients_running.join_next().await {
            match ended {
                Ok(results) => self.results.add(results),
                Err(error) => {
                    self.failed = Some(Failure::bug(format!("a client of the benchmark ended early: {error}")));
                }
            }
        }
    }

    pub(super) async fn finish(mut self) -> Result<Results, Failure> {
        self.ended().await;
        if let Some(failure) = self.failed {
            return Err(failure);
        }
        let mut results = self.results;
        results.elapsed = self.started.elapsed();
        let last_ns = self.load.last_success_ns.load(Ordering::Relaxed);
        let after_last = self.load.started.elapsed().saturating_sub(Duration::from_nanos(last_ns));
        results.longest_gap = results.longest_gap.max(after_last);
        Ok(results)
    }
}
