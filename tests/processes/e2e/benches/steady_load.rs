//! Writes at a steady rate, and prints a line per minute: latencies, the memory of each storage node, and the epoch of
//! the view. Over an hour, none of them should grow.
//!
//!     cargo bench -p e2e --bench steady_load [-- MINUTES [WRITES_PER_SECOND]]

#![allow(clippy::print_stdout, reason = "this is a program that prints")]

use anyhow::{Context, Result, ensure};
use client::{Client, Leaders, Options};
use e2e::{Playground, Process, Role};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;
use types::Condition;

const MINUTES: u64 = 5;
const WRITES_PER_SECOND: u64 = 16_000;
const KEYS: u64 = 100_000;
static VALUE: [u8; 256] = [b'v'; 256];
/// So many that a slow answer hardly delays the next writes.
const CLIENTS: u64 = 256;
/// A client that is later than this gives up its missed writes. The rate then drops.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// What has happened since the last line.
#[derive(Default)]
struct Writes {
    latencies: Vec<Duration>,
    failed: u64,
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut arguments = e2e::bench_arguments().map(|text| text.parse::<u64>());
    let minutes = arguments.next().transpose()?.unwrap_or(MINUTES);
    let rate = arguments.next().transpose()?.unwrap_or(WRITES_PER_SECOND);
    ensure!(rate > 0, "the rate must be at least 1");
    let playground = Playground::start(&[], &[])?;
    let client = Client::connect(&playground.leaders()?, Options::default()).await?;
    let leaders = Leaders::new(&playground.leaders()?)?;
    let nodes = playground.of(Role::Storaged)?;

    println!("{rate} writes per second of {} bytes, over {KEYS} keys", VALUE.len());
    let memory: String = nodes.iter().map(|node| format!("{:>8}", format!("{} MiB", node.name))).collect();
    println!("minute  writes/s  p50 ms  p99 ms  max ms  failed   epoch{memory}");
    let writes: Arc<Mutex<Writes>> = Arc::default();
    let mut clients = JoinSet::new();
    let began = Instant::now();
    for number in 0..CLIENTS {
        clients.spawn(write_steadily(client.clone(), number, rate, began, writes.clone()));
    }
    for minute in 1..=minutes {
        tokio::time::sleep_until(began + Duration::from_secs(60 * minute)).await;
        let Writes { mut latencies, failed } = std::mem::take(&mut *writes.lock());
        latencies.sort_unstable();
        let at = |part: f64| {
            let latency = latencies.get((latencies.len().saturating_sub(1) as f64 * part) as usize);
            latency.map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e3)
        };
        let epoch = e2e::insist(|| leaders.status()).await?.epoch.0;
        let memory = nodes.iter().map(|node| Ok(format!("{:>8}", resident_mib(node)?))).collect::<Result<String>>()?;
        println!(
            "{minute:>6}{:>10}{:>8.2}{:>8.2}{:>8.1}{failed:>8}{epoch:>8}{memory}",
            latencies.len() / 60,
            at(0.5),
            at(0.99),
            at(1.0)
        );
    }
    Ok(())
}

/// Runs one client. All clients together write `rate` times per second.
async fn write_steadily(client: Client, number: u64, rate: u64, began: Instant, writes: Arc<Mutex<Writes>>) {
    let interval = Duration::from_secs(CLIENTS) / u32::try_from(rate).unwrap_or(u32::MAX);
    let mut due = began + interval * number as u32 / CLIENTS as u32;
    for turn in 0.. {
        let mut from = due;
        if due > Instant::now() {
            tokio::time::sleep_until(due).await;
            // The timer is not exact, and that is not the cluster's fault.
            from = Instant::now();
        } else if due.elapsed() > DELAY_MAX {
            due = Instant::now();
            from = due;
        }
        // Fibonacci hashing visits the keys in an irregular order.
        let key = (turn * CLIENTS + number).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let outcome = client.put(format!("steady-{}", key % KEYS), VALUE.as_slice(), Condition::None).await;
        let latency = from.elapsed();
        let mut writes = writes.lock();
        match outcome {
            Ok(_) => writes.latencies.push(latency),
            Err(_) => writes.failed += 1,
        }
        due += interval;
    }
}

fn resident_mib(process: &Process) -> Result<u64> {
    let path = format!("/proc/{}/status", process.pid);
    let status = std::fs::read_to_string(&path).with_context(|| format!("{} has ended", process.name))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB"));
    Ok(kib.with_context(|| format!("{path} has no VmRSS"))?.trim().parse::<u64>()? / 1024)
}
