//! Measures how long a lock takes to pass from one client to the next one that is waiting.
//!
//!     cargo bench -p e2e --bench lock_handover [-- ROUNDS [CLIENTS]]

use anyhow::{Context, Result};
use client::{Coordination, Lease, LockRequest};
use e2e::Playground;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

#[tokio::main]
async fn main() -> Result<()> {
    let mut arguments = e2e::bench_arguments().map(|text| text.parse::<usize>());
    let rounds = arguments.next().transpose()?.unwrap_or(1000);
    let clients = arguments.next().transpose()?.unwrap_or(8) + 1;
    let playground = Playground::start(&[], &[])?;
    let released: Arc<Mutex<Option<Instant>>> = Arc::default();
    let took: Arc<Mutex<Vec<Duration>>> = Arc::default();
    let leaders = playground.leaders()?;
    let workers: Vec<_> = (0..clients)
        .map(|number| {
            let (leaders, released, took) = (leaders.clone(), released.clone(), took.clone());
            tokio::spawn(async move {
                let coordination = Coordination::new(&leaders, Duration::from_secs(10))?;
                let lease = coordination.grant(Duration::from_secs(10)).await?;
                while took.lock().await.len() < rounds {
                    hold(&coordination, &lease, number, &released, &took).await?;
                }
                anyhow::Ok(())
            })
        })
        .collect();
    for worker in workers {
        worker.await??;
    }
    let mut took = took.lock().await.clone();
    took.sort_unstable();
    let at = |part: f64| took.get((took.len() as f64 * part) as usize).or(took.last()).context("nothing was measured");
    let text = format!(
        "{} times, {clients} clients: p50 {:?}, p99 {:?}, maximum {:?}",
        took.len(),
        at(0.5)?,
        at(0.99)?,
        at(1.0)?
    );
    std::io::Write::write_all(&mut std::io::stdout(), format!("{text}\n").as_bytes())?;
    Ok(())
}

async fn hold(
    coordination: &Coordination,
    lease: &Lease,
    number: usize,
    released: &Mutex<Option<Instant>>,
    took: &Mutex<Vec<Duration>>,
) -> Result<()> {
    let client = format!("client-{number}");
    let claimed = LockRequest { client, ends_with_lease: true, value: Default::default(), wait: None };
    let guard = coordination.lock("hot", lease, claimed).await?;
    // No other client has held the lock since the last release.
    if let Some(since) = released.lock().await.take() {
        took.lock().await.push(since.elapsed());
    }
    *released.lock().await = Some(Instant::now());
    coordination.release(&guard.name, &guard.client, guard.token).await?;
    Ok(())
}
