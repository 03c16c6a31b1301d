//! `dhtctl node compact`.

use anyhow::{Context, Result, ensure};
use client::{Client, Options};
use e2e::dhtctl_commands::{command, json};
use e2e::playground::await_condition;
use e2e::{Load, Playground, Role, await_health, insist};
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use types::Condition;

const KEYS: u32 = 300;
const KEPT_EVERY: u32 = 10;
const VALUE_BYTES: usize = 100_000;

fn value(key: u32) -> Vec<u8> {
    key.to_le_bytes().repeat(VALUE_BYTES / 4)
}

async fn compact_under_load(engine: &str) -> Result<()> {
    let variables = [("DHT_PARTITIONS", "4"), ("DHT_ENGINE", engine)];
    let playground = Playground::start(&["--leaders", "1", "--restart"], &variables)?;
    let (leaders, nodes) = (playground.leaders()?, playground.of(Role::Storaged)?);
    let client = Client::connect(&leaders, Options::default()).await?;
    for key in 0..KEYS {
        insist(|| client.put(format!("k{key}"), value(key), Condition::None)).await?;
    }
    // This makes the node write everything to its store. Otherwise the deletes would meet most values in its memory.
    let compact = |place: usize| format!("node compact {}", nodes[place].grpc);
    json(&leaders, &compact(0))?;
    for key in (0..KEYS).filter(|key| key % KEPT_EVERY != 0) {
        insist(|| client.delete(format!("k{key}"), Condition::None)).await?;
    }
    await_health(&client).await?;
    let mut load = Load::start(&client, 4);

    let connection = std::net::TcpStream::connect(nodes[0].redis.as_deref().context("a Redis port")?)?;
    let compacted = json(&leaders, &compact(0)).with_context(|| playground.log_tails())?;
    let (before, after) = compacted["bytes_before"].as_u64().zip(compacted["bytes_after"].as_u64()).context("sizes")?;
    ensure!(after * 2 < before, "{compacted}");
    (&connection).write_all(b"PING\r\n")?;
    ensure!(
        BufReader::new(connection).lines().next().transpose()?.as_deref() == Some("+PONG"),
        "a connection was closed"
    );
    load.progress(100).await?;

    let mut interrupted = command(&leaders, &compact(1)).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let log = playground.directory().join(format!("{}.log", nodes[1].name));
    await_condition("the copy has begun", || Ok(std::fs::read_to_string(&log)?.contains("copying the store")))?;
    playground.kill(&nodes[1])?;
    playground.await_restart(&nodes[1])?;
    interrupted.wait()?;
    await_health(&client).await?;
    json(&leaders, &compact(1)).with_context(|| playground.log_tails())?;

    let written = load.stop().await?;
    // From now on, only compacted stores answer.
    e2e::playground::signal(nodes[2].pid, "STOP")?;
    for key in 0..KEYS {
        let found = insist(|| client.get(format!("k{key}"))).await?.map(|found| found.value.to_vec());
        ensure!(found == (key % KEPT_EVERY == 0).then(|| value(key)), "k{key} is wrong");
    }
    written.check(&client).await?;
    e2e::playground::signal(nodes[2].pid, "CONT")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn sled_gives_space_back_under_load_and_after_a_crash() -> Result<()> {
    compact_under_load("sled").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn redb_gives_space_back_under_load_and_after_a_crash() -> Result<()> {
    compact_under_load("redb").await
}
