//! Storage nodes with little memory, under load.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use client::{Client, Error, Options, PutOutcome, Watch, WatchEvent, WatchFrom, WatchTarget};
use e2e::http_client::ask;
use e2e::{Playground, Process, Role};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinHandle;
use types::{Condition, Excerpt, OperationResult, Seq, Transaction, TransactionOperation};

const BUDGET: &str = "32MiB";
/// The log and the history of this load take more, if nothing limits them. A debug build needs more than its budget.
const MEMORY_KIB_MAX: u64 = 90 << 10;
const WRITERS: usize = 32;
/// Of each writer.
const KEYS: usize = 4;
const WRITES: usize = 400;
const VALUE_BYTES: usize = 8 << 10;

/// Guards against a node whose memory grows with what is written, and against one that keeps its budget by forgetting an
/// acknowledged write or a watcher.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_busy_node_keeps_its_memory_budget() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1", "--memory", BUDGET], &[])?;
    let result = write_much(&playground).await;
    result.with_context(|| playground.log_tails())
}

/// Guards against a primary that loads the values of all keys of a transaction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_transaction_can_examine_and_delete_more_than_fits_into_memory() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1", "--storage", "1", "--memory", BUDGET], &[])?;
    let client = Client::connect(&playground.leaders()?, Options::default()).await?;
    let keys: Vec<Bytes> = (0..140).map(|number| format!("{{large}}{number}").into()).collect();
    for key in &keys {
        client.put(key.clone(), vec![7; 1 << 20], Condition::None).await?;
    }
    let inspect = |key: &Bytes| TransactionOperation::Inspect { key: key.clone(), value: Excerpt::Nothing };
    let delete = |key: &Bytes| TransactionOperation::Delete { key: key.clone() };
    let work = async {
        client.transact(Transaction { then: keys[..120].iter().map(inspect).collect(), ..Default::default() }).await?;
        client.transact(Transaction { then: keys.iter().map(delete).collect(), ..Default::default() }).await
    };
    let sample = async {
        let node = &playground.of(Role::Storaged)?[0];
        loop {
            let kib = memory_kib(node)?;
            ensure!(kib < MEMORY_KIB_MAX, "the node took {} MiB", kib >> 10);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let deleted = tokio::select! { deleted = work => deleted?, failed = sample => failed? };
    ensure!(deleted.results == vec![OperationResult::Deleted { existed: true }; keys.len()], "{deleted:?}");
    Ok(())
}

async fn write_much(playground: &Playground) -> Result<()> {
    let leaders = playground.leaders()?;
    let watcher = Client::connect(&leaders, Options::default()).await?;
    let mut watch = watcher.watch(WatchTarget::Prefix("busy-".into()), WatchFrom::Current)?;
    while next(&mut watch).await? != WatchEvent::Watching {}

    // Nobody reads the watch meanwhile, so it falls behind.
    let client = Client::connect(&leaders, Options::default()).await?;
    let writers: Vec<_> = (0..WRITERS).map(|writer| tokio::spawn(write(client.clone(), writer))).collect();
    let nodes = playground.of(Role::Storaged)?;
    let mut peak_kib = 0;
    while !writers.iter().all(JoinHandle::is_finished) {
        for node in &nodes {
            peak_kib = peak_kib.max(memory_kib(node)?);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    ensure!(peak_kib < MEMORY_KIB_MAX, "a node took {} MiB", peak_kib >> 10);

    let mut last_versions = BTreeMap::new();
    for writer in writers {
        for (key, acknowledged) in writer.await?? {
            let found = client.get(key.clone()).await?.with_context(|| format!("{key:?} is gone"))?;
            ensure!(found.version >= acknowledged, "{key:?} has {:?}, not {acknowledged:?}", found.version);
            last_versions.insert(key, found.version);
        }
    }
    ensure!(last_versions.len() == WRITERS * KEYS, "only {} keys were written", last_versions.len());
    while !last_versions.is_empty() {
        let event = next(&mut watch).await.with_context(|| format!("{} keys are missing", last_versions.len()))?;
        if let WatchEvent::Present { key, version, .. } | WatchEvent::Changed { key, version, .. } = event
            && last_versions.get(&key) == Some(&version)
        {
            last_versions.remove(&key);
        }
    }

    let metrics = ask(&nodes[0].http, "GET", "/metrics", &[], "").await?;
    let metrics = String::from_utf8_lossy(&metrics.body);
    ensure!(metrics.contains(&format!("storaged_memory_budget_bytes {}", 32 << 20)), "{metrics}");
    for part in ["requests", "log", "history", "traffic", "cache"] {
        ensure!(metrics.contains(&format!("storaged_memory_bytes{{part=\"{part}\"}}")), "{part} is missing: {metrics}");
    }
    Ok(())
}

async fn next(watch: &mut Watch) -> Result<WatchEvent> {
    Ok(tokio::time::timeout(Duration::from_secs(30), watch.next()).await.context("the watch is silent")??)
}

/// Returns the last acknowledged version of each key.
async fn write(client: Client, writer: usize) -> Result<BTreeMap<Bytes, Seq>> {
    let mut versions = BTreeMap::new();
    for turn in 0..WRITES {
        let key = Bytes::from(format!("busy-{writer}-{}", turn % KEYS));
        match client.put(key.clone(), vec![turn as u8; VALUE_BYTES], Condition::None).await {
            Ok(PutOutcome::Done(done)) => drop(versions.insert(key, done.version)),
            Ok(PutOutcome::ConditionFailed(_)) => bail!("there was no condition"),
            // The node may be full for longer than the client repeats a request.
            Err(Error::NotDone { .. } | Error::Unknown { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(versions)
}

/// The memory that the process has allocated, without the program itself, which is large in a debug build.
fn memory_kib(node: &Process) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid))?;
    let resident = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("RssAnon is missing")?;
    Ok(resident.trim().trim_end_matches(" kB").parse()?)
}
