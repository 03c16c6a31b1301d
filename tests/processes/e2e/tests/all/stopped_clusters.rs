//! `export --from-dir`, after all processes were killed in the middle of transactions.

use anyhow::{Context, Result, ensure};
use client::{Client, Options};
use e2e::dhtctl_commands::exit_code::UNKNOWN;
use e2e::dhtctl_commands::{command, run};
use e2e::playground::await_condition;
use e2e::{Playground, Process, Role};
use serde_json::Value;
use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use types::{Transaction, TransactionOperation};

const WRITERS: usize = 32;
/// Each transaction gives all keys of its writer the next number.
const KEYS_EACH: usize = 4;

#[derive(Default)]
struct Writers {
    acknowledged: [AtomicU64; WRITERS],
    stop: AtomicBool,
}

async fn write(client: Client, writers: Arc<Writers>, writer: usize) {
    for number in (1u64..).take_while(|_| !writers.stop.load(Ordering::Relaxed)) {
        let put =
            |key| TransactionOperation::Put { key: format!("{writer}-{key}").into(), value: number.to_string().into() };
        if client
            .transact(Transaction { then: (0..KEYS_EACH).map(put).collect(), ..Transaction::default() })
            .await
            .is_ok()
        {
            writers.acknowledged[writer].store(number, Ordering::Relaxed);
        }
    }
}

fn export_line(nodes: &[Process]) -> String {
    nodes.iter().fold("export".to_owned(), |line, node| format!("{line} --from-dir {}", node.data_dir.display()))
}

fn ensure_complete(nodes: &[Process], writers: &Writers) -> Result<()> {
    let mut numbers = BTreeMap::new();
    for line in String::from_utf8(run(&[], &export_line(nodes), 0)?.stdout)?.lines() {
        let line: Value = serde_json::from_str(line)?;
        let (key, value) = line["key"].as_str().zip(line["value"].as_str()).context("a key and its value")?;
        ensure!(numbers.insert(key.to_owned(), value.parse::<u64>()?).is_none(), "{key} is there twice");
    }
    ensure!(numbers.len() == WRITERS * KEYS_EACH, "{numbers:?}");
    for (writer, acknowledged) in writers.acknowledged.iter().enumerate() {
        let found: Vec<u64> = (0..KEYS_EACH).map(|key| numbers[&format!("{writer}-{key}")]).collect();
        ensure!(found.iter().all(|number| *number == found[0]), "half of a transaction: {found:?}");
        ensure!(found[0] >= acknowledged.load(Ordering::Relaxed), "{found:?}, but {acknowledged:?} was acknowledged");
    }
    Ok(())
}

/// The names, times and contents of all files.
fn fingerprint(nodes: &[Process]) -> Result<Vec<u8>> {
    let mut find = Command::new("find");
    find.args(nodes.iter().map(|node| &node.data_dir))
        .args(["-printf", "%p %T@\n", "-type", "f", "-exec", "cksum", "{}", "+"]);
    let found = find.output()?;
    ensure!(found.status.success() && !found.stdout.is_empty(), "{found:?}");
    Ok(found.stdout)
}

async fn export_after_a_crash(engine: &str) -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], &[("DHT_PARTITIONS", "16"), ("DHT_ENGINE", engine)])?;
    let client = Client::connect(&playground.leaders()?, Options { timeout: Duration::from_secs(2) }).await?;
    let writers = Arc::new(Writers::default());
    let tasks: Vec<_> =
        (0..WRITERS).map(|writer| tokio::spawn(write(client.clone(), writers.clone(), writer))).collect();
    await_condition("all have written", || Ok(writers.acknowledged.iter().all(|it| it.load(Ordering::Relaxed) >= 10)))?;
    let while_running = command(&[], &export_line(&playground.of(Role::Storaged)?)).output()?;
    ensure!(!while_running.status.success() && while_running.stdout.is_empty(), "{while_running:?}");
    let nodes = playground.kill_all(Role::Storaged)?;
    writers.stop.store(true, Ordering::Relaxed);
    futures::future::try_join_all(tasks).await?;

    let before = fingerprint(&nodes)?;
    for some in [&nodes[..], &nodes[..2], &nodes[1..]] {
        ensure_complete(some, &writers)?;
    }
    let of_one = run(&[], &export_line(&nodes[..1]), UNKNOWN)?;
    ensure!(
        !of_one.stdout.is_empty() && String::from_utf8(of_one.stderr)?.contains("16 partitions without a majority")
    );
    ensure!(fingerprint(&nodes)? == before, "the export has changed a directory");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_nodes_on_sled_give_every_acknowledged_transaction() -> Result<()> {
    export_after_a_crash("sled").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn stopped_nodes_on_redb_give_every_acknowledged_transaction() -> Result<()> {
    export_after_a_crash("redb").await
}
