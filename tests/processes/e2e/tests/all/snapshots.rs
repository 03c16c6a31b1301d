//! P96 (snapshots of ranges) with real processes: scans, counts, exports and watches beside transfers, and the ends of snapshots.

use anyhow::{Context, Result, ensure};
use client::{Client, Error, Options, Scan, ScanOptions, WatchEvent, WatchFrom, WatchTarget};
use e2e::dhtctl_commands as dhtctl;
use e2e::http_client::ask;
use e2e::{Playground, Role};
use futures::future::try_join_all;
use std::fmt::Write;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use types::{Condition, ErrorCode};

const ACCOUNTS: u64 = 3_000;

async fn start(arguments: &[&str], replication: &str) -> Result<(Playground, Vec<String>, Client)> {
    let arguments = [&["--leaders", "1", "--restart"], arguments].concat();
    let playground = Playground::start(&arguments, &[("DHT_PARTITIONS", "8"), ("DHT_REPLICATION", replication)])?;
    let leaders = playground.leaders()?;
    let client = Client::connect(&leaders, Options { timeout: Duration::from_secs(30) }).await?;
    Ok((playground, leaders, client))
}

fn import(leaders: &[String], prefix: &str, count: u64, value: &str) -> Result<()> {
    let mut lines = String::new();
    (0..count).try_for_each(|number| writeln!(lines, r#"{{"key":"{prefix}{number:06}","value":"{value}"}}"#))?;
    dhtctl::feed(leaders, "import", lines, 0).map(drop)
}

fn number(value: &[u8]) -> Result<i64> {
    Ok(str::from_utf8(value)?.parse()?)
}

async fn sum(mut scan: Scan) -> Result<i64> {
    let mut sum = 0;
    while let Some(item) = scan.next().await? {
        sum += number(&item.value)?;
    }
    Ok(sum)
}

fn all_of(prefix: &'static str) -> ScanOptions {
    ScanOptions { prefix: prefix.into(), ..ScanOptions::default() }
}

fn is_lost<T>(outcome: &Result<T, Error>) -> bool {
    matches!(outcome, Err(Error::NotDone { code: ErrorCode::SnapshotLost, .. }))
}

/// Each transaction moves money, and a token from one name to another. So the sum stays 0, and the number of keys stays too.
async fn transfer(client: &Client, writer: u64, (done, is_over): (&AtomicU64, &AtomicBool)) -> Result<()> {
    let token = |round: u64| format!("bank/token/{writer}/{}", round % 7);
    for round in (0..).take_while(|_| !is_over.load(Relaxed)) {
        let [from, to] =
            [round * 613 + writer, round * 877 + 3 * writer].map(|it| format!("bank/{:06}", it % ACCOUNTS));
        let steps = async |tx: client::Tx| {
            tx.increment(from.clone(), -5)?;
            tx.increment(to.clone(), 5)?;
            tx.delete(token(round))?;
            tx.put(token(round + 1), "0")
        };
        client.run_transaction(steps).await?;
        done.fetch_add(1, Relaxed);
    }
    Ok(())
}

/// Reads the bank in every way.
async fn audit(client: &Client, leaders: &[String], http: &str, keys: u64) -> Result<()> {
    ensure!(client.count("bank/").await? == keys, "a count");
    ensure!(sum(client.scan(all_of("bank/"))).await? == 0, "a scan");
    let listed = client.list("bank/").await?.items;
    ensure!(listed.iter().map(|item| number(&item.value)).sum::<Result<i64>>()? == 0, "a list");

    let (mut watch, mut initial) = (client.watch(WatchTarget::Prefix("bank/".into()), WatchFrom::Current)?, 0);
    while let WatchEvent::Present { value, .. } = watch.next().await? {
        initial += number(&value)?;
    }
    ensure!(initial == 0, "the initial values of a watch");

    let counted: serde_json::Value =
        serde_json::from_slice(&ask(http, "GET", "/kvs/count?prefix=bank/", &[], "").await?.body)?;
    let page: serde_json::Value =
        serde_json::from_slice(&ask(http, "GET", "/kvs/keys?prefix=bank/&limit=4000", &[], "").await?.body)?;
    ensure!(counted["count"] == keys && page["keys"].as_array().context("no keys")?.len() as u64 == keys, "HTTP");

    let leaders = leaders.to_vec();
    let exported = tokio::task::spawn_blocking(move || dhtctl::run(&leaders, "export --prefix bank/", 0)).await??;
    let value = |line: &str| {
        number(serde_json::from_str::<serde_json::Value>(line)?["value"].as_str().context("no value")?.as_bytes())
    };
    ensure!(String::from_utf8(exported.stdout)?.lines().map(value).sum::<Result<i64>>()? == 0, "an export");
    Ok(())
}

/// Guards against half of a transaction in any read of many keys, and against readers and writers that starve each other.
#[tokio::test]
#[ignore = "slow"]
async fn all_reads_of_many_keys_add_up_beside_transfers() -> Result<()> {
    const WRITERS: u64 = 4;
    let (playground, leaders, client) = start(&["--storage", "3"], "3").await?;
    import(&leaders, "bank/", ACCOUNTS, "0")?;
    try_join_all((0..WRITERS).map(|writer| client.put(format!("bank/token/{writer}/0"), "0", Condition::None))).await?;
    let (http, done, is_over) =
        (playground.of(Role::Storaged)?.remove(0).http, AtomicU64::new(0), AtomicBool::new(false));
    let audits = async {
        let first = client.snapshot("bank/").await?;
        let balance = first.get("bank/000001").await?;
        for _ in 0..4 {
            let before = done.load(Relaxed);
            audit(&client, &leaders, &http, ACCOUNTS + WRITERS).await?;
            ensure!(done.load(Relaxed) > before, "no transfer has got through");
        }
        is_over.store(true, Relaxed);
        ensure!(sum(first.scan(all_of("bank/"))).await? == 0 && first.get("bank/000001").await? == balance);
        ensure!(matches!(first.count("other/").await, Err(Error::Invalid(_))));
        Ok(())
    };
    let transfers = try_join_all((0..WRITERS).map(|writer| transfer(&client, writer, (&done, &is_over))));
    tokio::try_join!(Box::pin(audits), transfers).map(drop)
}

/// Guards against a scan that keeps the old values of its own rewrites, against old values beyond `--memory`, and against a snapshot
/// that goes on at another instant.
#[tokio::test]
#[ignore = "slow"]
async fn old_values_stay_within_the_memory() -> Result<()> {
    const KEYS: u64 = 2_400;
    let (playground, leaders, client) = start(&["--storage", "1", "--memory", "32MiB"], "1").await?;
    let [old, new] = ["o", "n"].map(|letter| letter.repeat(16 << 10));
    import(&leaders, "big/", KEYS, &old)?;

    let (mut scan, mut rewritten) = (client.scan(all_of("big/")), 0);
    while let Some(item) = scan.next().await? {
        ensure!(item.value == old);
        client.put(item.key, new.clone(), Condition::None).await?;
        rewritten += 1;
    }
    ensure!(rewritten == KEYS);

    let snapshot = client.snapshot("big/").await?;
    import(&leaders, "big/", KEYS / 2, &old)?;
    ensure!(is_lost(&snapshot.count("big/").await), "it has kept 19 MiB");

    let (snapshot, mut loose) = (client.snapshot("big/").await?, client.clone().loose().scan(all_of("big/")));
    loose.next().await?;
    playground.kill_all(Role::Storaged)?;
    let began = Instant::now();
    while !is_lost(&snapshot.get("big/000000").await) {
        ensure!(began.elapsed() < Duration::from_secs(30), "it has survived its node");
    }
    let mut left = 0;
    while loose.next().await?.is_some() {
        left += 1;
    }
    ensure!(left == KEYS - 1);
    Ok(())
}
