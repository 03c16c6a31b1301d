//! Work on many keys costs the same for each key. These tests count, and time nothing.

use anyhow::{Context, Result, ensure};
use client::{Client, Options};
use e2e::dhtctl_commands as dhtctl;
use e2e::http_client::ask;
use e2e::{Playground, Process, Role, await_health};
use std::fmt::Write;
use std::ops::Range;
use std::time::{Duration, Instant};

const PARTITIONS: f64 = 8.0;

fn start() -> Result<(Playground, Vec<String>, Process)> {
    let arguments = ["--leaders", "1", "--storage", "1", "--restart", "--memory", "32MiB"];
    let playground = Playground::start(&arguments, &[("DHT_PARTITIONS", "8"), ("DHT_REPLICATION", "1")])?;
    let (leaders, node) = (playground.leaders()?, playground.of(Role::Storaged)?.remove(0));
    Ok((playground, leaders, node))
}

fn import(leaders: &[String], numbers: Range<u32>, more_fields: &str) -> Result<()> {
    let mut lines = String::new();
    for number in numbers {
        writeln!(lines, r#"{{"key":"~{number:06}","value":"{number:0100}"{more_fields}}}"#)?;
    }
    dhtctl::feed(leaders, "import", lines, 0).map(drop)
}

/// The sum over all labels.
async fn metric(node: &Process, name: &str) -> Result<f64> {
    let page = ask(&node.http, "GET", "/metrics", &[], "").await?;
    let lines = std::str::from_utf8(&page.body)?.lines().filter(|line| line.starts_with(name));
    lines
        .filter_map(|line| line.rsplit(' ').next()?.parse().ok())
        .reduce(|sum: f64, one| sum + one)
        .context(name.to_owned())
}

async fn await_metric(node: &Process, name: &str, wanted: f64) -> Result<()> {
    let began = Instant::now();
    while (metric(node, name).await? - wanted).abs() > 0.5 {
        ensure!(began.elapsed() < Duration::from_secs(60), "{name} is {}", metric(node, name).await?);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// The metric lags, so this writes until it has moved twice.
async fn logged_bytes(node: &Process) -> Result<f64> {
    let mut seen = Vec::new();
    while seen.len() < 3 {
        ask(&node.http, "PUT", "/kvs/keys/~000000", &[], r#"{"value":"v"}"#).await?;
        tokio::time::sleep(Duration::from_millis(200)).await;
        seen.push(metric(node, "storaged_log_bytes_total").await?);
        seen.dedup();
    }
    Ok(seen[2])
}

#[tokio::test]
#[ignore = "slow"]
async fn each_key_is_logged_once_and_read_once() -> Result<()> {
    let (_playground, leaders, node) = start()?;
    for numbers in [0..2_000, 2_000..22_000] {
        let before = logged_bytes(&node).await?;
        import(&leaders, numbers.clone(), "")?;
        await_metric(&node, "storaged_unapplied_bytes", 0.0).await?;
        let per_key = (logged_bytes(&node).await? - before) / numbers.len() as f64;
        ensure!((107.0..160.0).contains(&per_key), "{per_key} bytes were logged for each key");
    }
    for (command, lines, read_max) in [
        ("scan", 22_000, 22_100.0),
        ("scan --keys-only", 22_000, 22_100.0),
        ("export", 22_000, 22_100.0),
        ("scan --prefix other", 0, PARTITIONS),
        ("scan --prefix {tag}", 0, 1.0),
    ] {
        let before = metric(&node, "storaged_scanned_records_total").await?;
        ensure!(String::from_utf8(dhtctl::run(&leaders, command, 0)?.stdout)?.lines().count() == lines, "{command}");
        let read = metric(&node, "storaged_scanned_records_total").await? - before;
        ensure!(read >= lines as f64 && read <= read_max, "{command} has read {read} records");
    }
    Ok(())
}

/// The node has memory for about 2,000 timers. No request meets the keys before they are gone.
#[tokio::test]
#[ignore = "slow"]
async fn more_ttls_than_fit_into_memory_all_end() -> Result<()> {
    let (playground, leaders, node) = start()?;
    import(&leaders, 0..5_000, r#","ttl_ms":3600000"#)?;
    import(&leaders, 5_000..15_000, r#","ttl_ms":4000"#)?;
    playground.kill(&node)?;
    playground.await_restart(&node)?;
    await_health(&Client::connect(&leaders, Options::default()).await?).await?;
    await_metric(&node, "storaged_expiring_keys", 5_000.0).await?;
    await_metric(&node, "storaged_unapplied_bytes", 0.0).await?;
    let count = ask(&node.http, "GET", "/kvs/key-count", &[], "").await?.json()?;
    ensure!(count["key-count"] == 5_000, "{count}");
    Ok(())
}

/// P94 (no orphans). Guards against timers that outlive their keys, and against a prefix that is deleted key by key.
#[tokio::test]
#[ignore = "slow"]
async fn a_deleted_prefix_takes_few_requests_and_leaves_no_timer() -> Result<()> {
    let (_playground, leaders, node) = start()?;
    import(&leaders, 0..10_000, r#","ttl_ms":3600000"#)?;
    await_metric(&node, "storaged_expiring_keys", 10_000.0).await?;
    let (client, before) =
        (Client::connect(&leaders, Options::default()).await?, metric(&node, "storaged_requests_total").await?);
    ensure!(client.delete_prefix("~").await? == 10_000 && client.count("~").await? == 0);
    await_metric(&node, "storaged_expiring_keys", 0.0).await?;
    let requests = metric(&node, "storaged_requests_total").await? - before;
    ensure!(requests < 1_000.0, "{requests} requests");
    Ok(())
}

/// P95 (no work in vain). Guards against a node that goes on counting for clients that have left.
#[tokio::test]
#[ignore = "slow"]
async fn nothing_is_read_for_a_client_that_has_left() -> Result<()> {
    const KEYS: u32 = 20_000;
    const COUNTS: usize = 2_000;
    let (_playground, leaders, node) = start()?;
    import(&leaders, 0..KEYS, "")?;
    await_metric(&node, "storaged_unapplied_bytes", 0.0).await?;
    let counts_read = async || anyhow::Ok(metric(&node, "storaged_scanned_records_total").await? / f64::from(KEYS));
    let flooder = Client::connect(&leaders, Options::default()).await?;
    let flood = futures::future::join_all((0..COUNTS).map(|_| flooder.count("~")));
    let has_begun = async {
        while counts_read().await? < 3.0 {}
        anyhow::Ok(())
    };
    tokio::select! {
        _ = flood => anyhow::bail!("the flood has ended too early"),
        begun = has_begun => begun?,
    }
    drop(flooder);
    ensure!(Client::connect(&leaders, Options::default()).await?.count("~").await? == u64::from(KEYS));
    let read = counts_read().await?;
    ensure!(read < COUNTS as f64 / 4.0, "the node has read as much as for {read} counts");
    Ok(())
}
