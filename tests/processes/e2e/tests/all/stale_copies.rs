//! P32 (stale copies): storage nodes that are reverted or cloned, and the ways back.

use anyhow::{Result, ensure};
use client::{Client, Options};
use e2e::dhtctl_commands::exit_code::{DENIED, USAGE};
use e2e::dhtctl_commands::{json, run, run_refused};
use e2e::playground::{await_condition, signal};
use e2e::status::await_status;
use e2e::{Playground, Process, Role, Server, await_health, free_address, insist};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use types::Condition;

const KEYS: usize = 20;
const PARTITIONS: (&str, &str) = ("DHT_PARTITIONS", "4");

/// Starts a server of the playground again, on this directory.
fn start(process: &Process, data_dir: &Path, leaders: &[String]) -> Result<Server> {
    Server::start(&Process { data_dir: data_dir.to_owned(), ..process.clone() }, leaders, &[PARTITIONS])
}

/// Copies the data directory at one instant, like a snapshot of the machine.
fn snapshot(process: &Process) -> Result<PathBuf> {
    let copy = process.data_dir.with_extension("copy");
    let is_running = process.is_running() && signal(process.pid, "STOP").is_ok();
    let copied = Command::new("cp").arg("-R").arg(&process.data_dir).arg(&copy).status()?;
    if is_running {
        signal(process.pid, "CONT")?;
    }
    ensure!(copied.success());
    Ok(copy)
}

async fn write(client: &Client, value: &'static str) -> Result<()> {
    for key in 0..KEYS {
        insist(|| client.put(format!("k{key}"), value, Condition::None)).await?;
    }
    Ok(())
}

async fn ensure_values(client: &Client, value: &str) -> Result<()> {
    for key in 0..KEYS {
        let found = insist(|| client.get(format!("k{key}"))).await?;
        ensure!(found.as_ref().is_some_and(|found| found.value == value), "k{key} is {found:?}, not {value}");
    }
    Ok(())
}

/// Waits until the leader has a heartbeat of each node that was sent after this call.
async fn await_heartbeats(client: &Client) -> Result<()> {
    let began = std::time::Instant::now();
    loop {
        let since_ms = (began.elapsed().as_millis() as u64).saturating_sub(300);
        let nodes = insist(|| client.status()).await?.nodes;
        if nodes.iter().all(|node| !node.info.alive || node.heartbeat_age_ms.is_some_and(|age_ms| age_ms < since_ms)) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_reverted_node_is_refused_until_an_operator_accepts_the_loss() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], &[PARTITIONS])?;
    let (leaders, nodes) = (playground.leaders()?, playground.of(Role::Storaged)?);
    let client = Client::connect(&leaders, Options::default()).await?;
    write(&client, "old").await?;
    playground.kill(&nodes[2])?;
    write(&client, "old").await?;
    let copy = snapshot(&nodes[0])?;
    write(&client, "new").await?;
    await_heartbeats(&client).await?;
    let recover = format!("recover --stale-copy {}", copy.display());
    run_refused(&leaders, &recover, DENIED, &["is running"])?;
    playground.kill(&nodes[0])?;
    await_condition("the dead node is noticed", || {
        Ok(String::from_utf8(run(&leaders, &recover, DENIED)?.stderr)?.contains("other nodes have all partitions"))
    })?;
    playground.kill(&nodes[1])?;

    // Only the viewleader is left to tell, also after the start count of the copy has passed that of the original.
    for _ in 0..2 {
        start(&nodes[0], &copy, &leaders)?.ensure_refused(DENIED, &["stale copy", "--stale-copy"])?;
    }
    let asks = || Ok(e2e::dhtctl_commands::command(&leaders, &recover).output()?.status.code() == Some(USAGE));
    await_condition("it wants a confirmation", asks)?;
    let accepted = json(&leaders, &format!("{recover} --yes"))?;
    ensure!(accepted["kept"].as_array().is_some_and(|kept| kept.len() == 4), "{accepted}");
    let before = insist(|| client.leaders().lineage()).await?;
    let reverted = start(&nodes[0], &copy, &leaders)?;
    let _behind = start(&nodes[2], &nodes[2].data_dir, &leaders)?;
    ensure_values(&client, "old").await?;
    let after = insist(|| client.leaders().lineage()).await?;
    ensure!(after.recovered_at != before.recovered_at, "a backup can't tell that positions are used again");

    // The node with the lost writes must not keep them, or the replicas would differ for good.
    write(&client, "newest").await?;
    let _ahead = start(&nodes[1], &nodes[1].data_dir, &leaders)?;
    await_status(&leaders, "all replicas are up to date", |status| status["whole"] == true)?;
    drop(reverted);
    ensure_values(&client, "newest").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_clone_does_not_displace_its_original() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], &[PARTITIONS])?;
    let (leaders, original) = (playground.leaders()?, playground.of(Role::Storaged)?.remove(0));
    let client = Client::connect(&leaders, Options::default()).await?;
    write(&client, "old").await?;
    // The node is idle, so the clone lacks nothing, or only a late record of the original.
    await_heartbeats(&client).await?;
    let elsewhere = Process { grpc: free_address()?, http: free_address()?, ..original.clone() };
    start(&elsewhere, &snapshot(&original)?, &leaders)?.ensure_refused(DENIED, &["stale copy", "--data-dir"])?;
    write(&client, "new").await?;
    ensure!(original.is_running());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_whole_cluster_returns_to_one_cold_copy() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], &[PARTITIONS])?;
    let (leaders, processes) = (playground.leaders()?, playground.processes()?);
    write(&Client::connect(&leaders, Options::default()).await?, "old").await?;
    processes.iter().try_for_each(|process| playground.kill(process))?;
    let copies = processes.iter().map(snapshot).collect::<Result<Vec<_>>>()?;
    let originals = processes.iter().map(|process| process.data_dir.clone()).collect();
    for directories in [originals, copies] {
        let start = |(process, directory): (&Process, &PathBuf)| start(process, directory, &leaders);
        let _servers = processes.iter().zip(&directories).map(start).collect::<Result<Vec<_>>>()?;
        let client = insist(|| Client::connect(&leaders, Options::default())).await?;
        await_health(&client).await?;
        ensure_values(&client, "old").await?;
        write(&client, "new").await?;
        await_heartbeats(&client).await?;
    }
    Ok(())
}
