//! Measures how fast a new node receives its share of the data, compared with what the storage engine and the disk can
//! do, and how much other clients notice.
//!
//!     cargo bench -p e2e --bench joining_node
//!
//! `DHT_PARTITIONS` sets the number of partitions, and `DHT_ENGINE` the engine.

#![allow(clippy::print_stdout, reason = "this is a program that prints")]

use anyhow::{Context, Result};
use bytes::Bytes;
use client::{Client, Configure, Leaders, Operation, Options};
use e2e::Playground;
use e2e::storage_node::StorageNode;
use engine::{EngineKind, EngineOptions, Keyspace};
use futures::stream::{self, StreamExt, TryStreamExt};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use types::{Condition, EntryId, Generation, PartitionId, Record, RecordKey, Seq};

const VALUE_BYTES: usize = 8 << 10;
const VALUES: usize = 40_000;
/// Until then the storage engine has written everything.
const SETTLE: Duration = Duration::from_secs(12);
/// The highest possible limit.
const MOVES_UNBOUNDED: u32 = 256;
/// The values in one part of a snapshot.
const VALUES_PER_PART: usize = 128;
/// The steady load: the number of clients, and the pause of each between two requests.
const CLIENTS: usize = 8;
const PAUSE: Duration = Duration::from_millis(5);

#[tokio::main]
async fn main() -> Result<()> {
    let playground = Playground::start(&[], &[])?;
    let addresses = playground.leaders()?;
    let client = Client::connect(&addresses, Options::default()).await?;
    let leaders = Leaders::new(&addresses)?;
    fill(&client).await?;
    tokio::time::sleep(SETTLE).await;

    let directory = playground.directory();
    let disk = disk_bytes_per_second(directory)?;
    let store = store_bytes_per_second(&directory.join("store-alone"))?;
    let by_default = leaders.moves(None).await?;
    bound(&leaders, 0, MOVES_UNBOUNDED).await?;
    let (quiet, _fourth) = join(&playground, &leaders, "s4").await?;
    let share = (VALUES * VALUE_BYTES * 3) as f64 / 4.0;
    // What was sent twice doesn't count.
    let rate = share / quiet.elapsed.as_secs_f64();
    println!("a fourth node joins a cluster with {VALUES} values of {} KiB, without limits:", VALUE_BYTES >> 10);
    println!("  received        {:>8.1} MiB in {:.1} s", mib(quiet.bytes as f64), quiet.elapsed.as_secs_f64());
    println!("  its share       {:>8.1} MiB: received {:.3} times as much", mib(share), quiet.bytes as f64 / share);
    println!("  rate            {:>8.1} MiB/s", mib(rate));
    println!("  storage engine  {:>8.1} MiB/s alone, with the same values: ratio {:.2}", mib(store), rate / store);
    println!("  disk            {:>8.1} MiB/s alone, with an fsync every 4 MiB: ratio {:.2}", mib(disk), rate / disk);

    bound(&leaders, by_default.fill_bytes_per_second, by_default.moves_per_node).await?;
    let load = Steady::start(&client);
    tokio::time::sleep(Duration::from_secs(8)).await;
    let before = load.cut();
    let (filled, _fifth) = join(&playground, &leaders, "s5").await?;
    let during = load.stop().await?;
    println!(
        "a fifth node joins with the default limits ({} MiB/s and {} moves per node), with {CLIENTS} clients that pause {} ms:",
        by_default.fill_bytes_per_second >> 20,
        by_default.moves_per_node,
        PAUSE.as_millis()
    );
    println!("  received        {:>8.1} MiB in {:.1} s", mib(filled.bytes as f64), filled.elapsed.as_secs_f64());
    for (what, mut latencies) in [("before", before), ("during", during)] {
        latencies.sort_unstable();
        let at = |share: f64| latencies[((latencies.len() - 1) as f64 * share) as usize].as_secs_f64() * 1e3;
        println!(
            "  {what:<8} {:>7} requests   p50 {:>6.2} ms   p99 {:>6.2} ms   longest {:>6.2} ms",
            latencies.len(),
            at(0.5),
            at(0.99),
            at(1.0)
        );
    }
    Ok(())
}

fn mib(bytes: f64) -> f64 {
    bytes / 1048576.0
}

/// Limits the bytes that a node sends to new replicas (0: no limit), and the moves that a node takes part in at a time.
async fn bound(leaders: &Leaders, bytes_per_second: u64, moves_per_node: u32) -> Result<()> {
    let configure = Configure {
        fill_bytes_per_second: Some(bytes_per_second),
        moves_per_node: Some(moves_per_node),
        ..Configure::default()
    };
    leaders.operate(&Operation::Configure(configure)).await?;
    Ok(())
}

/// Values that are unique and can't be compressed.
fn value(number: usize) -> Vec<u8> {
    (0..VALUE_BYTES).map(|at| (number.wrapping_mul(2654435761) >> (at % 24)) as u8).collect()
}

async fn fill(client: &Client) -> Result<()> {
    let put =
        |number: usize| async move { client.put(format!("moving-{number}"), value(number), Condition::None).await };
    stream::iter((0..VALUES).map(put)).buffer_unordered(64).try_for_each(|_| async { Ok(()) }).await?;
    Ok(())
}

struct Filled {
    bytes: u64,
    elapsed: Duration,
}

/// Starts a node, and waits until it has its share.
async fn join(playground: &Playground, leaders: &Leaders, name: &str) -> Result<(Filled, StorageNode)> {
    let filled = |moves: &client::Moves| moves.nodes.iter().map(|node| node.filled_bytes).sum::<u64>();
    let before = filled(&leaders.moves(None).await?);
    let node = StorageNode::start(&playground.leaders()?, playground.directory().join(name), &[])?;
    node.registered(leaders).await?;
    while leaders.moves(None).await?.underway.is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let began = Instant::now();
    loop {
        let moves = leaders.moves(None).await?;
        // Nothing is planned for a node while it counts as dead, either.
        if moves.underway.is_empty()
            && moves.planned.is_empty()
            && leaders.status().await?.nodes.iter().all(|node| node.info.alive)
        {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let elapsed = began.elapsed();
    // Also wait until old copies are deleted, all nodes lead their share of partitions, and the last figures have
    // arrived.
    loop {
        let moves = leaders.moves(None).await?;
        if moves.handovers == 0 && moves.nodes.iter().all(|node| node.surplus == Some(0)) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    tokio::time::sleep(Duration::from_millis(1500)).await;
    let after = filled(&leaders.moves(None).await?);
    Ok((Filled { bytes: after - before, elapsed }, node))
}

/// How fast the disk is if nothing else uses it.
fn disk_bytes_per_second(directory: &Path) -> Result<f64> {
    let block = vec![0x5au8; 256 << 10];
    let mut file = std::fs::File::create(directory.join("disk-alone"))?;
    let began = Instant::now();
    for _ in 0..60 {
        for _ in 0..16 {
            file.write_all(&block)?;
        }
        file.sync_data()?;
    }
    let bytes = 60 * 16 * block.len();
    std::fs::remove_file(directory.join("disk-alone"))?;
    Ok(bytes as f64 / began.elapsed().as_secs_f64())
}

/// How fast the storage engine is if nothing else uses the machine. Writes a quarter of the values, in the order in
/// which a snapshot brings them.
fn store_bytes_per_second(directory: &Path) -> Result<f64> {
    let kind = std::env::var("DHT_ENGINE").ok().map(|name| name.parse::<EngineKind>()).transpose();
    let store = engine::open(directory, kind.map_err(anyhow::Error::msg)?, &EngineOptions::default())?;
    let record = |number| {
        let key = RecordKey::user(Bytes::from(format!("moving-{number:06}")));
        (key, Record { seq: Seq(1), value: Bytes::from(value(number)) })
    };
    let records: Vec<_> = (0..VALUES / 4).map(record).collect();
    let began = Instant::now();
    for (number, part) in (0..).zip(records.chunks(VALUES_PER_PART)) {
        let keyspace = Keyspace { partition: PartitionId(number % 256), generation: Generation(1) };
        store.load(keyspace, part.to_vec(), EntryId::ZERO)?;
    }
    store.checkpoint()?;
    let rate = (records.len() * VALUE_BYTES) as f64 / began.elapsed().as_secs_f64();
    drop(store);
    std::fs::remove_dir_all(directory)?;
    Ok(rate)
}

/// Clients that send requests at a steady pace, and measure the latency.
struct Steady {
    stop: Arc<AtomicBool>,
    latencies: Arc<parking_lot::Mutex<Vec<Duration>>>,
    clients: Vec<tokio::task::JoinHandle<Result<()>>>,
}

impl Steady {
    fn start(client: &Client) -> Steady {
        let stop = Arc::new(AtomicBool::new(false));
        let latencies = Arc::new(parking_lot::Mutex::new(Vec::new()));
        let clients = (0..CLIENTS).map(|number| {
            let (client, stop, latencies) = (client.clone(), stop.clone(), latencies.clone());
            tokio::spawn(async move {
                for turn in 0u64.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let key = format!("steady-{number}-{}", turn % 100);
                    let began = Instant::now();
                    if turn.is_multiple_of(2) {
                        client.put(key, turn.to_string(), Condition::None).await.context("a write")?;
                    } else {
                        client.get(key).await.context("a read")?;
                    }
                    let elapsed = began.elapsed();
                    latencies.lock().push(elapsed);
                    tokio::time::sleep(PAUSE).await;
                }
                Ok(())
            })
        });
        let clients = clients.collect();
        Steady { stop, latencies, clients }
    }

    /// Returns the latencies so far, and starts over.
    fn cut(&self) -> Vec<Duration> {
        std::mem::take(&mut *self.latencies.lock())
    }

    async fn stop(self) -> Result<Vec<Duration>> {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.await??;
        }
        Ok(std::mem::take(&mut *self.latencies.lock()))
    }
}
