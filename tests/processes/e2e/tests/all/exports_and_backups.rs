//! Keys leave a cluster and come back: exports and backups.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use client::{Client, Cursor, Error, Found, Options, ScanItem, ScanOptions, WatchEvent, WatchFrom, WatchTarget};
use e2e::dhtctl_commands::exit_code::{DENIED, UNAVAILABLE, USAGE};
use e2e::dhtctl_commands::{json, run, run_refused};
use e2e::{FEW_PARTITIONS, Playground, Role};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;
use tokio::task::JoinSet;
use types::{Condition, Fence, FencingToken, Lifetime, Seq, TransactionOperation};

const ACCOUNTS: u64 = 40;
const EACH: i64 = 1_000;
const BACKUPS: usize = 2;
/// How many instants are looked at while clients transfer money.
const INSTANTS: usize = 40;
const DAY: Duration = Duration::from_secs(24 * 3600);

async fn all_keys(client: &Client) -> Result<Vec<ScanItem>> {
    let mut scan = client.scan(ScanOptions { with_lifetimes: true, ..ScanOptions::default() });
    let mut found = Vec::new();
    while let Some(item) = scan.next().await? {
        found.push(item);
    }
    Ok(found)
}

/// Guards against an export that changes or loses a key or its lifetime, and against a continued export with a gap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_brings_every_key_back() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], FEW_PARTITIONS)?;
    let result = export_and_import(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn export_and_import(playground: &Playground) -> Result<()> {
    let leaders = playground.leaders()?;
    let client = Client::connect(&leaders, Options::default()).await?;
    for number in 0..300 {
        client.put(format!("key-{number:03}"), vec![number as u8; 100], Condition::None).await?;
    }
    client.put(&b"\xff\x00"[..], "\"\u{9b}\n", Condition::None).await?;
    client.put("large", vec![0xfe; 1 << 20], Condition::None).await?;
    client.put_with_ttl("expires", "x", DAY, Condition::None, None).await?;
    client.put_with_ttl("stays", "x", DAY, Condition::None, None).await?;
    client.put("stays", "x", Condition::None).await?;
    let before = all_keys(&client).await?;
    let expiring: Vec<_> = before.iter().filter(|item| item.lifetime.is_some()).map(|item| &item.key[..]).collect();
    ensure!(expiring == [b"expires"], "these keys expire: {expiring:?}");

    let file = playground.directory().join("keys.jsonl");
    let (name, partial) = (file.display(), playground.directory().join("keys.jsonl.partial"));
    let exported = json(&leaders, &format!("export {name}"))?;
    ensure!(exported["exported"] == before.len() && !partial.exists(), "{exported}");
    let complete = std::fs::read(&file)?;
    // As if the export had been interrupted in the middle of a line.
    std::fs::write(&partial, &complete[..complete.len() / 2])?;
    std::fs::write(partial.with_added_extension("source"), format!("{} \n", client.view().cluster))?;
    run_refused(&leaders, &format!("export --prefix k {name}"), USAGE, &["another --prefix", "delete it"])?;
    run(&leaders, &format!("export --loose {name}"), 0)?;
    ensure!(std::fs::read(&file)? == complete, "the continued export differs");
    // Otherwise it starts again, because its beginning is of another instant.
    std::fs::write(&partial, "{\"key\":\"key-050\",\"value\":\"old\"}\n")?;
    std::fs::write(partial.with_added_extension("source"), format!("{} \n", client.view().cluster))?;
    ensure!(json(&leaders, &format!("export {name}"))?["exported"] == before.len(), "it has continued");
    ensure!(std::fs::read(&file)?.split(|b| *b == b'\n').count() == before.len() + 1, "it has kept old lines");
    ensure!(run(&leaders, "export --prefix key-0 --after key-050", 0)?.stdout.split(|b| *b == b'\n').count() == 50);

    // What `scan --keys-only --output json` prints must not delete keys.
    std::fs::write(&partial, r#"{"key":"stays","version":1}"#)?;
    run_refused(&leaders, &format!("import {}", partial.display()), USAGE, &["line 1", "no value"])?;

    for item in &before {
        client.delete(item.key.clone(), Condition::None).await?;
    }
    std::fs::write(&partial, [&complete[..], b"{\"key\":1}\n"].concat())?;
    let bad = format!("line {}", before.len() + 1);
    run_refused(&leaders, &format!("import {}", partial.display()), USAGE, &[&bad, "nothing was imported"])?;
    let said = e2e::dhtctl_commands::feed(&leaders, "import", std::fs::read(&partial)?, USAGE)?;
    ensure!(said.contains(&bad) && said.contains("nothing was imported"), "{said}");
    ensure!(all_keys(&client).await?.is_empty(), "an input with a mistake was imported in part");
    let imported = json(&leaders, &format!("import {name}"))?;
    ensure!(imported["imported"] == before.len(), "{imported}");
    ensure!(without_versions(all_keys(&client).await?) == without_versions(before), "the keys have changed");
    Ok(())
}

/// Guards against a backup that can't be restored because of a key that only a Redis client would write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn hashes_and_very_long_lifetimes_come_back() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], FEW_PARTITIONS)?;
    let leaders = playground.leaders()?;
    let client = Client::connect(&leaders, Options::default()).await?;
    client.put("large", vec![b'x'; 1 << 20], Condition::None).await?;
    let mut redis = TcpStream::connect(playground.of(Role::Storaged)?.remove(0).redis.context("a Redis port")?)?;
    redis.write_all(b"HSET hash a 1 b 2\r\nEXPIRE hash 2147483647\r\nEXPIRE large 2147483647\r\nQUIT\r\n")?;
    assert_eq!(std::io::read_to_string(redis)?, ":2\r\n:1\r\n:1\r\n+OK\r\n");
    let before = without_versions(all_keys(&client).await?);
    for (save, load) in [("backup", "restore"), ("export", "import")] {
        let path = playground.directory().join(save);
        run(&leaders, &format!("{save} {}", path.display()), 0)?;
        for (key, ..) in &before {
            client.delete(key.clone(), Condition::None).await?;
        }
        run(&leaders, &format!("{load} {}", path.display()), 0)?;
        assert!(without_versions(all_keys(&client).await?) == before, "{load} has changed the keys");
    }
    Ok(())
}

/// Lifetimes are in hours, rounded up, because they get shorter meanwhile.
fn without_versions(items: Vec<ScanItem>) -> Vec<(Bytes, Bytes, Option<u64>)> {
    let hours = |lifetime| match lifetime {
        Lifetime::Milliseconds(ttl_ms) => ttl_ms.div_ceil(3_600_000),
        other => unreachable!("no lease was used: {other:?}"),
    };
    items.into_iter().map(|item| (item.key, item.value, item.lifetime.map(hours))).collect()
}

/// Guards against a backup with half of a transfer, or with an effect but not its cause; and against a restored cluster that
/// lacks something or issues fencing tokens once more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_backup_shows_one_instant() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let playground = Playground::start(&["--leaders", "1"], FEW_PARTITIONS)?;
    let token = back_up(&playground, backups.path()).await.with_context(|| playground.log_tails())?;
    drop(playground);
    let playground = Playground::start(&["--leaders", "1"], &[("DHT_PARTITIONS", "32")])?;
    restore(&playground, backups.path(), token).await.with_context(|| playground.log_tails())
}

fn account(number: u64) -> Bytes {
    Bytes::from(format!("account-{number}"))
}

fn number(found: Option<&Found>) -> i64 {
    found.and_then(|found| std::str::from_utf8(&found.value).ok()?.parse().ok()).unwrap_or_default()
}

/// Transfers money between accounts for ever.
async fn transfer(client: Client, teller: u64) -> Result<()> {
    for turn in teller.. {
        let keys = [account(turn * 7 % ACCOUNTS), account((turn * 7 + 1 + turn % 13) % ACCOUNTS)];
        let put = |key: &Bytes, balance: i64| TransactionOperation::Put {
            key: key.clone(),
            value: balance.to_string().into(),
        };
        let moved = client.update(&keys, |found| {
            let (from, to) = (number(found[0].as_ref()), number(found[1].as_ref()));
            Some(vec![put(&keys[0], from - 1), put(&keys[1], to + 1)])
        });
        match moved.await {
            // A transfer with an unknown outcome happens completely or not at all, too.
            Ok(_) | Err(Error::NotDone { .. } | Error::Unknown { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Writes each number first as a cause and then as its effect, into two partitions.
async fn cause_effects(client: Client) -> Result<()> {
    for number in 1.. {
        for key in ["cause", "effect"] {
            // A busy machine may need more than one attempt.
            while client.put(key, number.to_string(), Condition::None).await.is_err() {}
        }
    }
    Ok(())
}

/// Returns the newest fencing token.
async fn back_up(playground: &Playground, backups: &Path) -> Result<u64> {
    let leaders = playground.leaders()?;
    let client = Client::connect(&leaders, Options::default()).await?;
    let partition = |key: &str| client.view().partition_of(key.as_bytes());
    ensure!(partition("cause") != partition("effect"), "choose other keys");
    for number in 0..ACCOUNTS {
        client.put(account(number), EACH.to_string(), Condition::None).await?;
    }
    client.put_with_ttl("expires", "x", DAY, Condition::None, None).await?;
    let lease = json(&leaders, "lease grant 1h")?;
    let lease = lease["lease"].as_str().map(str::to_owned).unwrap_or_else(|| lease["lease"].to_string());
    run(&leaders, &format!("setr of-a-lease x --lease {lease}"), 0)?;
    let token = json(&leaders, "lock_get jobs ann")?["token"].as_u64().context("a token")?;

    let mut clients = JoinSet::new();
    (0..8).for_each(|teller| drop(clients.spawn(transfer(client.clone(), teller * 1000))));
    clients.spawn(cause_effects(client.clone()));
    look_at_instants(&client).await?;
    for number in 0..BACKUPS {
        let directory = backups.join(number.to_string());
        let (shown, addresses) = (directory.display().to_string(), leaders.clone());
        tokio::task::spawn_blocking(move || run(&addresses, &format!("backup {shown}"), 0)).await??;
        check(&contents(&directory)?)?;
    }
    if let Some(ended) = clients.try_join_next() {
        ended?.context("a client has ended too early")?;
    }
    run_refused(&leaders, &format!("backup {}", backups.join("0").display()), USAGE, &["not empty"])?;
    run_refused(&leaders, &format!("restore {}", backups.join("0").display()), DENIED, &["has keys already"])?;
    Ok(token)
}

/// Follows all changes, and checks what the cluster contained at each instant.
async fn look_at_instants(client: &Client) -> Result<()> {
    let mut watch = client.watch(WatchTarget::Prefix(Bytes::new()), WatchFrom::Current)?;
    let mut instants = Vec::new();
    let mut changes: Vec<(Bytes, Seq, Option<Bytes>)> = Vec::new();
    let is_watching = std::cell::Cell::new(false);
    while instants.len() < INSTANTS || !is_past(watch.cursor(), instants.last()) {
        let mut follow = async || -> Result<()> {
            loop {
                match watch.next().await? {
                    WatchEvent::Watching => is_watching.set(true),
                    WatchEvent::Present { key, value, version, .. } => changes.push((key, version, Some(value))),
                    WatchEvent::Changed { key, value, version, .. } => changes.push((key, version, value)),
                    WatchEvent::Restarted { .. } => bail!("the watch was too slow"),
                }
            }
        };
        if instants.len() < INSTANTS && is_watching.get() {
            tokio::select! {
                instant = client.one_instant() => instants.push(instant?),
                ended = follow() => ended?,
            }
        } else {
            // Progress without changes is only seen in the cursor.
            let _still_following = tokio::time::timeout(Duration::from_millis(20), follow()).await;
        }
    }
    let mut seen = BTreeSet::new();
    for instant in &instants {
        let through = |key: &Bytes| instant.positions.get(&client.view().partition_of(key)).copied();
        let before = changes.iter().filter(|(key, version, _)| Some(*version) <= through(key));
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let contents = before.map(|(key, _, value)| (text(key), value.as_ref().map(text))).collect();
        check(&contents)?;
        seen.insert(contents);
    }
    ensure!(seen.len() > INSTANTS / 2, "only {} of {INSTANTS} instants differ, which proves little", seen.len());
    let has_moved =
        |(key, value): (&String, &Option<String>)| key.starts_with("account-") && *value != Some(EACH.to_string());
    ensure!(seen.iter().flatten().any(has_moved), "no transfer has succeeded");
    Ok(())
}

fn is_past(cursor: &Cursor, instant: Option<&Cursor>) -> bool {
    instant.is_some_and(|it| it.positions.iter().all(|(id, wanted)| cursor.positions.get(id) >= Some(wanted)))
}

/// The keys of a backup, read without `dhtctl`.
fn contents(directory: &Path) -> Result<BTreeMap<String, Option<String>>> {
    let manifest: Value = serde_json::from_slice(&std::fs::read(directory.join("backup.json"))?)?;
    let mut keys = BTreeMap::new();
    for partition in manifest["partitions"].as_array().context("a list")? {
        let text = std::fs::read_to_string(directory.join(format!("p{}.jsonl", partition["partition"])))?;
        for line in text.lines() {
            let line: Value = serde_json::from_str(line)?;
            if line["version"].as_u64() <= partition["through"].as_u64() {
                let key = line["key"].as_str().context("a key")?;
                keys.insert(key.to_owned(), line["value"].as_str().map(str::to_owned));
            }
        }
    }
    Ok(keys)
}

fn check(keys: &BTreeMap<String, Option<String>>) -> Result<()> {
    let number = |key: &str| keys.get(key).and_then(|value| value.as_ref()?.parse::<i64>().ok()).unwrap_or_default();
    let balances = keys.keys().filter(|key| key.starts_with("account-")).map(|key| number(key));
    let total: i64 = balances.sum();
    ensure!(total == ACCOUNTS as i64 * EACH, "the total is {total}");
    let (cause, effect) = (number("cause"), number("effect"));
    ensure!(cause == effect || cause == effect + 1, "the cause is {cause}, its effect {effect}");
    Ok(())
}

async fn restore(playground: &Playground, backups: &Path, token: u64) -> Result<()> {
    let leaders = playground.leaders()?;
    let damaged = backups.join("0/p3.jsonl");
    std::fs::write(&damaged, [&std::fs::read(&damaged)?[..], b" "].concat())?;
    run_refused(&leaders, &format!("restore {}", backups.join("0").display()), UNAVAILABLE, &["p3.jsonl", "checksum"])?;
    let last = backups.join((BACKUPS - 1).to_string());
    let restored = json(&leaders, &format!("restore {}", last.display()))?;
    ensure!(restored["left_out"] == 1, "the key of a lease was restored: {restored}");

    let client = Client::connect(&leaders, Options::default()).await?;
    let keys = all_keys(&client).await?;
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let values = keys.iter().map(|item| (text(&item.key), Some(text(&item.value)))).collect();
    check(&values)?;
    let mut expected = contents(&last)?;
    expected.remove("of-a-lease");
    ensure!(values == expected, "the restored keys are {values:?}, but the backup has {expected:?}");
    let expiring = keys.iter().find(|item| item.key == "expires").and_then(|item| item.lifetime);
    let day_ms = DAY.as_millis() as u64;
    let is_right = |ttl_ms| (day_ms - 600_000..=day_ms).contains(&ttl_ms);
    ensure!(matches!(expiring, Some(Lifetime::Milliseconds(ttl_ms)) if is_right(ttl_ms)), "{expiring:?}");

    let fence = |token| Some(Fence::new("jobs", FencingToken(token)));
    let stale = client.put_fenced("job", "stale", Condition::None, fence(token)).await;
    // The token is never confirmed, so the client tries until its time is up.
    ensure!(matches!(stale, Err(Error::NotDone { .. } | Error::Unknown { .. })), "{stale:?}");
    ensure!(client.get("job").await?.is_none(), "a holder from the old cluster has written");
    let newer = json(&leaders, "lock_get jobs bob")?["token"].as_u64().context("a token")?;
    ensure!(newer > token, "the new token {newer} is not greater than {token}");
    client.put_fenced("job", "x", Condition::None, fence(newer)).await?;
    Ok(())
}
