//! Transactions on few keys of two partitions. If a coordinator fails while it holds locks, other transactions wait
//! until its fate is known.

use crate::{Cluster, WRITERS};
use anyhow::{Result, bail};
use client::{Client, Error};
use e2e::playground::signal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Fewer than writes, because transactions wait for each other.
const TRANSACTIONS_AROUND_A_FAILURE: u64 = 1_000;
const KEYS: u64 = 100;

/// Kills or stops a storage node, and returns the longest time between two transactions of any client.
pub(crate) async fn fail(cluster: &Cluster, how: &str, round: usize) -> Result<Duration> {
    cluster.ready().await?;
    let victim = cluster.storage_node(round)?;
    let (done, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let mut clients = JoinSet::new();
    for number in 0..WRITERS {
        clients.spawn(transact(cluster.client.clone(), number, done.clone(), stop.clone()));
    }
    progress(&done).await?;
    signal(victim.pid, how)?;
    progress(&done).await?;
    stop.store(true, Ordering::Relaxed);
    let mut longest = Duration::ZERO;
    while let Some(waited) = clients.join_next().await {
        longest = longest.max(waited??);
    }
    cluster.restore(&[victim], how)?;
    Ok(longest)
}

async fn progress(done: &AtomicU64) -> Result<()> {
    let goal = done.load(Ordering::Relaxed) + TRANSACTIONS_AROUND_A_FAILURE;
    for _ in 0..6_000 {
        if done.load(Ordering::Relaxed) >= goal {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    bail!("transactions have stopped")
}

/// Runs one client, and returns the longest time between two completed transactions.
async fn transact(client: Client, number: u64, done: Arc<AtomicU64>, stop: Arc<AtomicBool>) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    let mut last = Instant::now();
    for turn in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let (from, to) = ((number * 31 + turn * 7) % KEYS, (number * 17 + turn * 13 + 1) % KEYS);
        let transaction = client.transaction().put(format!("from-{from}"), "x").put(format!("to-{to}"), "x");
        match transaction.commit().await {
            Ok(_) => {
                longest = longest.max(last.elapsed());
                last = Instant::now();
                done.fetch_add(1, Ordering::Relaxed);
            }
            Err(Error::NotDone { .. } | Error::Unknown { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(longest)
}
