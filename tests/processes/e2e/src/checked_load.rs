//! Clients that write, remember what was acknowledged, and check that it can be read.

use anyhow::{Context, Result, ensure};
use client::{Client, Error, PutOutcome};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use types::{Condition, ErrorCode};

/// Each writer has so many keys. A key holds the number of its last write.
const SLOTS: u64 = 50;

/// A running load.
#[derive(Debug)]
pub struct Load {
    writers: Vec<JoinHandle<Result<Written>>>,
    stop: Arc<AtomicBool>,
    acknowledged: watch::Receiver<u64>,
}

/// What one writer knows at the end.
#[derive(Debug, Default)]
struct Written {
    /// By slot: the last acknowledged write, and the last attempt.
    slots: Vec<(u64, u64)>,
    reads: u64,
    failed: u64,
    longest_gap: Duration,
}

/// The result of a load.
#[derive(Clone, Copy, Debug)]
pub struct LoadReport {
    pub writes: u64,
    pub reads: u64,
    /// Requests that had no success, although the client library repeats them.
    pub failed: u64,
    /// The longest time that any client waited for an answer.
    pub longest_gap: Duration,
}

impl Load {
    /// Starts `writers` clients. Each writes and reads its own keys, as fast as possible.
    pub fn start(client: &Client, writers: u64) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let (sender, acknowledged) = watch::channel(0);
        let (sender, total) = (Arc::new(sender), Arc::new(AtomicU64::new(0)));
        let writers = (0..writers).map(|writer| {
            let (client, stop, sender, total) = (client.clone(), stop.clone(), sender.clone(), total.clone());
            tokio::spawn(async move {
                write(&client, writer, &stop, || {
                    sender.send_replace(total.fetch_add(1, Ordering::Relaxed) + 1);
                })
                .await
            })
        });
        Load { writers: writers.collect(), stop, acknowledged }
    }

    /// Waits until `more` writes are acknowledged.
    ///
    /// # Errors
    /// If that takes a minute, or a client has failed.
    pub async fn progress(&mut self, more: u64) -> Result<()> {
        let goal = *self.acknowledged.borrow() + more;
        let reached = self.acknowledged.wait_for(|count| *count >= goal);
        tokio::time::timeout(Duration::from_secs(60), reached).await.context("the load has stopped")??;
        Ok(())
    }

    /// Ends the load, and checks that each key holds its last acknowledged write, or a later one with an unknown
    /// outcome.
    ///
    /// # Errors
    /// If a key has a wrong value, or a client saw one.
    pub async fn stop_and_check(self, client: &Client) -> Result<LoadReport> {
        self.stop().await?.check(client).await
    }

    /// Ends the load, for a check at a later time.
    ///
    /// # Errors
    /// If a client saw a wrong value.
    pub async fn stop(self) -> Result<StoppedLoad> {
        self.stop.store(true, Ordering::Relaxed);
        let mut writers = Vec::new();
        for handle in self.writers {
            writers.push(handle.await??);
        }
        Ok(StoppedLoad(writers))
    }
}

/// What the writers of a load know.
#[derive(Debug)]
pub struct StoppedLoad(Vec<Written>);

impl StoppedLoad {
    /// The check of [`Load::stop_and_check`].
    ///
    /// # Errors
    /// If a key has a wrong value.
    pub async fn check(&self, client: &Client) -> Result<LoadReport> {
        let mut report = LoadReport { writes: 0, reads: 0, failed: 0, longest_gap: Duration::ZERO };
        for (writer, written) in self.0.iter().enumerate() {
            report.reads += written.reads;
            report.failed += written.failed;
            report.longest_gap = report.longest_gap.max(written.longest_gap);
            report.writes += written.slots.iter().map(|(done, _)| done).sum::<u64>();
            for (slot, (done, tried)) in written.slots.iter().enumerate() {
                check(client, &key(writer as u64, slot as u64), *done, *tried).await?;
            }
        }
        Ok(report)
    }
}

/// Repeats a request to the viewleaders until one of them answers. On a busy machine they may be without a leader for a
/// moment. The request must be safe to repeat.
///
/// # Errors
/// Other errors at once, and this one after 30 seconds.
pub async fn insist<T>(mut ask: impl AsyncFnMut() -> Result<T, Error>) -> Result<T> {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        match ask().await {
            Err(
                Error::NoViewleader { .. }
                | Error::ViewleaderUnavailable { .. }
                | Error::CoordinationUnknown { .. }
                | Error::NotDone { code: ErrorCode::NoLeader | ErrorCode::Unavailable, .. },
            ) if Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            answered => return Ok(answered?),
        }
    }
}

/// Waits until every partition is served and all replicas are up to date. Then the next kill is a single fault.
///
/// # Errors
/// If that takes a minute.
pub async fn await_health(client: &Client) -> Result<()> {
    let mut last = String::new();
    let mut paused = Duration::ZERO;
    while paused < Duration::from_secs(60) {
        let asked = Instant::now();
        match client.status().await {
            Ok(status) => {
                let behind = status.without_quorum.len() + status.not_serving.len() + status.under_replicated.len();
                let dead = status.nodes.iter().filter(|node| !node.info.alive).count();
                if status.has_map && behind + dead == 0 {
                    return Ok(());
                }
                last = format!("{status:?}");
            }
            Err(error) => last = error.to_string(),
        }
        // For a status, the leader asks every server. One after the other would keep a slow cluster from recovering.
        let pause = (asked.elapsed() * 4).clamp(Duration::from_millis(20), Duration::from_secs(2));
        tokio::time::sleep(pause).await;
        paused += pause;
    }
    anyhow::bail!("the cluster does not become healthy: {last}")
}

fn key(writer: u64, slot: u64) -> String {
    format!("load-{writer}-{slot}")
}

async fn write(client: &Client, writer: u64, stop: &AtomicBool, acknowledged: impl Fn()) -> Result<Written> {
    let mut written = Written { slots: vec![(0, 0); SLOTS as usize], ..Written::default() };
    let mut last_answer = Instant::now();
    for turn in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let slot = turn % SLOTS;
        let (done, tried) = &mut written.slots[slot as usize];
        let number = *tried + 1;
        *tried = number;
        match client.put(key(writer, slot), number.to_string(), Condition::None).await {
            Ok(PutOutcome::Done(_)) => {
                *done = number;
                acknowledged();
            }
            Ok(PutOutcome::ConditionFailed(_)) => anyhow::bail!("there was no condition"),
            // The next write of this slot has a higher number.
            Err(Error::NotDone { .. } | Error::Unknown { .. }) => written.failed += 1,
            Err(error) => return Err(error.into()),
        }
        written.longest_gap = written.longest_gap.max(last_answer.elapsed());
        last_answer = Instant::now();
        if turn % 7 == 0 {
            let (done, tried) = written.slots[slot as usize];
            match check(client, &key(writer, slot), done, tried).await {
                // A read without an answer proves nothing.
                Err(error) if matches!(error.downcast_ref(), Some(Error::NotDone { .. })) => written.failed += 1,
                checked => checked?,
            }
            written.reads += 1;
            written.longest_gap = written.longest_gap.max(last_answer.elapsed());
            last_answer = Instant::now();
        }
    }
    Ok(written)
}

/// The value must be between the last acknowledged write and the last attempt.
async fn check(client: &Client, key: &str, done: u64, tried: u64) -> Result<()> {
    let found = client.get(key.to_owned()).await?;
    let value = match &found {
        None => 0,
        Some(found) => std::str::from_utf8(&found.value)?.parse()?,
    };
    ensure!(
        (done..=tried).contains(&value),
        "{key} has write {value}, but {done} was acknowledged and {tried} was the last attempt"
    );
    Ok(())
}
