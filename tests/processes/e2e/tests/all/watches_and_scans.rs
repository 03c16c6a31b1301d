//! Watches, scans and keys with a TTL, while processes are killed.

use crate::node_changes::{self, await_complete};
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use client::{
    Client, Coordination, Error, Leaders, Operation, Options, PutOutcome, ScanOptions, Watch, WatchEvent, WatchFrom,
    WatchTarget,
};
use e2e::playground::Playground;
use e2e::storage_node::StorageNode;
use e2e::{Load, Role, await_health, insist, is_long_run};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use types::{Condition, Duty, NodeId, Seq};

const WRITERS: u64 = 16;
/// The number of keys of each writer.
const SLOTS: u64 = 20;
/// A watch that is silent for longer is broken.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The number of changes while primaries die and a node joins.
fn changes() -> u64 {
    if is_long_run() { 50_000 } else { 5_000 }
}

/// Written values by key and version; `None` for a delete.
type Log = BTreeMap<(Bytes, Seq), Option<Bytes>>;

/// What a writer knows: acknowledged changes, and values with an unknown outcome.
#[derive(Default)]
struct Written {
    acknowledged: Log,
    unknown: Vec<Bytes>,
}

/// Writes until all writers together have made `total` changes.
async fn write(client: Client, writer: u64, made: Arc<AtomicU64>, total: u64) -> Result<Written> {
    let mut written = Written::default();
    for turn in 0.. {
        if made.load(Ordering::Relaxed) >= total {
            break;
        }
        let key = Bytes::from(format!("w-{writer}-{}", turn % SLOTS));
        if turn % 11 == 10 {
            match client.delete(key.clone(), Condition::None).await {
                Ok(client::DeleteOutcome::Done(done)) => {
                    written.acknowledged.insert((key, done.version), None);
                    made.fetch_add(1, Ordering::Relaxed);
                }
                Ok(_) | Err(Error::NotDone { .. } | Error::Unknown { .. }) => {}
                Err(error) => return Err(error.into()),
            }
            continue;
        }
        let value = Bytes::from(format!("{writer}.{turn}"));
        match client.put(key.clone(), value.clone(), Condition::None).await {
            Ok(PutOutcome::Done(done)) => {
                written.acknowledged.insert((key, done.version), Some(value));
                made.fetch_add(1, Ordering::Relaxed);
            }
            Ok(PutOutcome::ConditionFailed(_)) => bail!("there was no condition"),
            Err(Error::NotDone { .. }) => {}
            Err(Error::Unknown { .. }) => written.unknown.push(value),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(written)
}

struct Writers {
    made: Arc<AtomicU64>,
    tasks: Vec<JoinHandle<Result<Written>>>,
}

impl Writers {
    fn start(client: &Client, total: u64) -> Writers {
        let made = Arc::new(AtomicU64::new(0));
        let tasks = (0..WRITERS).map(|writer| tokio::spawn(write(client.clone(), writer, made.clone(), total)));
        Writers { tasks: tasks.collect(), made }
    }

    /// Waits until `count` changes are made.
    async fn reach(&self, count: u64) -> Result<()> {
        let began = Instant::now();
        while self.made.load(Ordering::Relaxed) < count {
            ensure!(began.elapsed() < Duration::from_secs(120), "the writers have stopped");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    async fn finish(self) -> Result<Written> {
        let mut all = Written::default();
        for task in self.tasks {
            let written = task.await??;
            all.acknowledged.extend(written.acknowledged);
            all.unknown.extend(written.unknown);
        }
        Ok(all)
    }
}

/// What a watch has received.
#[derive(Default)]
struct Seen {
    changes: Log,
    /// The last event of each key.
    last: BTreeMap<Bytes, (Seq, Option<Bytes>)>,
}

async fn next(watch: &mut Watch) -> Result<WatchEvent> {
    Ok(tokio::time::timeout(SILENCE_MAX, watch.next()).await.context("the watch is silent")??)
}

async fn watching(watch: &mut Watch) -> Result<()> {
    while next(watch).await? != WatchEvent::Watching {}
    Ok(())
}

/// Takes each event at once. If a test stops reading a watch, the nodes may drop changes that the watch still needs.
struct Reader(mpsc::UnboundedReceiver<Result<WatchEvent, Error>>);

impl Reader {
    async fn start(client: &Client, target: WatchTarget) -> Result<Reader> {
        let mut watch = client.watch(target, WatchFrom::Now)?;
        watching(&mut watch).await?;
        let (sender, events) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            loop {
                let event = watch.next().await;
                let has_ended = event.is_err();
                if sender.send(event).is_err() || has_ended {
                    break;
                }
            }
        });
        Ok(Reader(events))
    }

    async fn next(&mut self) -> Result<WatchEvent> {
        let event = tokio::time::timeout(SILENCE_MAX, self.0.recv()).await.context("the watch is silent")?;
        Ok(event.context("the watch has ended")??)
    }
}

/// Every acknowledged change must have been received, and nothing that was never written.
fn check(seen: &Seen, written: &Written) -> Result<()> {
    for (change, value) in &written.acknowledged {
        let told = seen.changes.get(change).with_context(|| format!("{change:?} is missing"))?;
        ensure!(told == value, "{change:?} is {value:?}, but was received as {told:?}");
    }
    for (change, value) in &seen.changes {
        let known = written.acknowledged.contains_key(change)
            || value.as_ref().is_none_or(|value| written.unknown.contains(value));
        ensure!(known, "{change:?} {value:?} was received, but never written");
    }
    Ok(())
}

/// Guards against a change that is missed or repeated because a primary died, data moved, or the connection broke.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_watch_receives_every_change_once() -> Result<()> {
    let playground = Playground::start(&["--restart"], &[("DHT_SEGMENT_SIZE", "512KiB")])?;
    let result = watch_all(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn watch_all(playground: &Playground) -> Result<()> {
    let addresses = playground.leaders()?;
    let client = Client::connect(&addresses, Options::default()).await?;
    let watcher = Client::connect(&addresses, Options::default()).await?;
    let mut watch = watcher.watch(WatchTarget::Prefix("w-".into()), WatchFrom::Now)?;
    watching(&mut watch).await?;
    let mut one = Reader::start(&watcher, WatchTarget::Key("w-3-7".into())).await?;
    let total = changes();
    let writers = Writers::start(&client, total);
    let seeing = tokio::spawn(see_until(watch, total));

    writers.reach(total / 5).await?;
    for index in 0..2 {
        let primary = playground.of(Role::Storaged)?.remove(index);
        playground.kill(&primary)?;
        writers.reach(total * (2 + index as u64) / 5).await.context("after a primary was killed")?;
        playground.await_restart(&primary)?;
        await_health(&client).await?;
    }
    let _fourth = StorageNode::start(&addresses, playground.directory().join("s4"), &[])?;
    let written = writers.finish().await?;
    // Wait for every acknowledged change, not for a certain time.
    let wanted = Arc::new(written);
    let seen = seeing.await?.context("the watch of a prefix")?;
    let seen = see_the_rest(seen, &wanted).await?;
    check(&seen, &wanted)?;
    ensure!(seen.changes.len() as u64 >= total, "only {} changes were received", seen.changes.len());

    let of_one = wanted.acknowledged.iter().filter(|((key, _), _)| key == "w-3-7");
    for ((_, version), value) in of_one {
        loop {
            let WatchEvent::Changed { value: told, version: at, .. } = one.next().await? else { continue };
            ensure!(at <= *version, "version {version} of the key is missing");
            if at == *version {
                ensure!(told == *value, "version {version} of the key has another value");
                break;
            }
        }
    }
    Ok(())
}

/// Guards against a watch that keeps up, but ends as compacted when a replica that came from a snapshot becomes primary.
/// That needs other keys that change while its own don't.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_watch_of_quiet_keys_outlasts_a_drain() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1", "--storage", "4"], node_changes::ENVIRONMENT)?;
    let result = watch_quiet_keys(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn watch_quiet_keys(playground: &Playground) -> Result<()> {
    let addresses = playground.leaders()?;
    let client = Client::connect(&addresses, Options::default()).await?;
    let leaders = Leaders::new(&addresses)?;
    // Enough to trim all logs, so that partitions move as snapshots.
    for number in 0..512 {
        insist(|| client.put(format!("ballast-{number}"), vec![1; 8 << 10], Condition::None)).await?;
    }
    let mut quiet = Reader::start(&client, WatchTarget::Prefix("quiet-".into())).await?;
    let mut load = Load::start(&client, WRITERS);
    load.progress(200).await?;
    for duty in [Duty::Draining, Duty::Active] {
        let operation = Operation::SetDuty { node: NodeId(2), duty };
        insist(|| leaders.operate(&operation)).await?;
        await_complete(&leaders, "the move").await?;
    }
    load.stop_and_check(&client).await?;
    for number in 0..256 {
        let written = format!("quiet-{number}");
        client.put(written.clone(), "", Condition::None).await?;
        let event = quiet.next().await?;
        ensure!(matches!(&event, WatchEvent::Changed { key, .. } if *key == written), "{event:?} instead of {written}");
    }
    Ok(())
}

/// A watch, and what it has received.
struct Seeing {
    watch: Watch,
    seen: Seen,
}

/// Receives about `count` changes.
async fn see_until(watch: Watch, count: u64) -> Result<Seeing> {
    let mut seeing = Seeing { watch, seen: Seen::default() };
    while (seeing.seen.changes.len() as u64) < count {
        seeing.step().await?;
    }
    Ok(seeing)
}

async fn see_the_rest(mut seeing: Seeing, written: &Written) -> Result<Seen> {
    while !written.acknowledged.keys().all(|change| seeing.seen.changes.contains_key(change)) {
        seeing.step().await.context("an acknowledged change was not received")?;
    }
    Ok(seeing.seen)
}

impl Seeing {
    async fn step(&mut self) -> Result<()> {
        let (key, value, version) = match next(&mut self.watch).await? {
            WatchEvent::Changed { key, value, version, .. } => {
                self.seen.changes.insert((key.clone(), version), value.clone());
                (key, value, version)
            }
            WatchEvent::Present { key, value, version, .. } => (key, Some(value), version),
            WatchEvent::Restarted { partition } => bail!("the log of {partition} was trimmed too early"),
            WatchEvent::Watching => return Ok(()),
        };
        let before = self.seen.last.insert(key.clone(), (version, value));
        ensure!(before.as_ref().is_none_or(|(before, _)| *before < version), "{key:?}: {version} after {before:?}");
        Ok(())
    }
}

/// Guards against changes that are lost or repeated at the beginning of a watch, and against a wrong cursor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_watch_can_begin_with_current_values() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], &[])?;
    let result = begin_with_current(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn begin_with_current(playground: &Playground) -> Result<()> {
    let client = Client::connect(&playground.leaders()?, Options::default()).await?;
    let writers = Writers::start(&client, 4_000);
    writers.reach(1_000).await?;
    let watch = client.watch(WatchTarget::Prefix("w-".into()), WatchFrom::Current)?;
    let mut seeing = Seeing { watch, seen: Seen::default() };
    let written = writers.finish().await?;
    let mut expected: BTreeMap<Bytes, (Seq, Option<Bytes>)> = BTreeMap::new();
    for ((key, version), value) in &written.acknowledged {
        expected.insert(key.clone(), (*version, value.clone()));
    }
    // A key that was deleted before it was read never appears.
    let told = |seen: &Seen| {
        expected.iter().all(|(key, last)| match seen.last.get(key) {
            Some(told) => told == last,
            None => last.1.is_none(),
        })
    };
    while !told(&seeing.seen) {
        seeing.step().await.context("the last value of a key was not received")?;
    }

    // Continue from a cursor: only what changed between the two watches is received.
    let mut first = client.watch(WatchTarget::Prefix("c-".into()), WatchFrom::Now)?;
    watching(&mut first).await?;
    client.put("c-1", "a", Condition::None).await?;
    ensure!(matches!(next(&mut first).await?, WatchEvent::Changed { .. }), "the first change was not received");
    let cursor = first.cursor().clone();
    drop(first);
    client.put("c-1", "b", Condition::None).await?;
    client.put("c-2", "c", Condition::None).await?;
    let mut second = client.watch(WatchTarget::Prefix("c-".into()), WatchFrom::After(cursor))?;
    let mut told = Vec::new();
    while told.len() < 2 {
        if let WatchEvent::Changed { key, value, .. } = next(&mut second).await? {
            told.push((key, value));
        }
    }
    told.sort();
    let set = |key: &'static str, value: &'static str| (Bytes::from(key), Some(Bytes::from(value)));
    ensure!(told == [set("c-1", "b"), set("c-2", "c")], "after the cursor came {told:?}");
    Ok(())
}

/// Guards against a loose scan that misses or repeats a key, changes the order, or fails because a node dies.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_scan_returns_all_keys_in_order() -> Result<()> {
    let playground = Playground::start(&[], &[])?;
    let result = scan(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn scan(playground: &Playground) -> Result<()> {
    let client = Client::connect(&playground.leaders()?, Options::default()).await?;
    let keys = 2_000;
    let name = |number: u64| format!("scanned-{number:06}");
    let mut puts = Vec::new();
    for number in 0..keys {
        let (client, key) = (client.clone(), name(number));
        puts.push(tokio::spawn(async move { client.put(key, vec![b'v'; 100], Condition::None).await }));
    }
    for put in puts {
        put.await??;
    }
    client.put("other", "x", Condition::None).await?;
    client.put("scanned-large", vec![b'l'; 900 << 10], Condition::None).await?;
    client.delete(name(7), Condition::None).await?;
    // Small pages, so that each partition needs many requests.
    let options = ScanOptions { prefix: "scanned-".into(), memory_bytes_max: 1, ..ScanOptions::default() };
    let mut scan = client.clone().loose().scan(options);
    let mut found = Vec::new();
    while let Some(item) = scan.next().await? {
        if found.len() == 500 {
            let primary = playground.of(Role::Storaged)?.remove(0);
            playground.kill(&primary)?;
        }
        ensure!(
            item.value.len() == if item.key == "scanned-large" { 900 << 10 } else { 100 },
            "{:?} has a wrong length",
            item.key
        );
        found.push(String::from_utf8(item.key.to_vec())?);
    }
    let mut expected: Vec<String> = (0..keys).filter(|number| *number != 7).map(name).collect();
    expected.push("scanned-large".to_owned());
    ensure!(found == expected, "{} of {} keys, or the wrong order", found.len(), expected.len());
    let mut first = client.scan(ScanOptions { limit: Some(3), keys_only: true, ..ScanOptions::default() });
    let mut count = 0;
    while let Some(item) = first.next().await? {
        ensure!(item.value.is_empty(), "only keys were requested");
        count += 1;
    }
    ensure!(count == 3, "{count} keys of 3");
    Ok(())
}

/// Guards against a key that expires too early, never, or although it was written again, also if its primary dies
/// meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_key_expires_once_and_not_early() -> Result<()> {
    let playground = Playground::start(&["--restart"], &[])?;
    let result = expire(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn expire(playground: &Playground) -> Result<()> {
    let client = Client::connect(&playground.leaders()?, Options::default()).await?;
    let mut watch = client.watch(WatchTarget::Prefix("t-".into()), WatchFrom::Now)?;
    watching(&mut watch).await?;
    let ttl = Duration::from_millis(1_500);
    let keys: Vec<String> = (0..60).map(|number| format!("t-{number}")).collect();
    let mut acknowledged = BTreeMap::new();
    client.put_with_ttl("t-stays", "x", ttl, Condition::None, None).await?;
    client.put("t-stays", "y", Condition::None).await?;
    for key in &keys {
        let sent = Instant::now();
        client.put_with_ttl(key.clone(), "value", ttl, Condition::None, None).await?;
        acknowledged.insert(Bytes::from(key.clone()), sent);
    }
    let primary = playground.of(Role::Storaged)?.remove(0);
    playground.kill(&primary)?;
    while !acknowledged.is_empty() {
        let WatchEvent::Changed { key, value: None, .. } = next(&mut watch).await? else { continue };
        let sent = acknowledged.remove(&key).with_context(|| format!("{key:?} was deleted twice, or never written"))?;
        ensure!(sent.elapsed() >= ttl, "{key:?} lived for {:?} of {ttl:?}", sent.elapsed());
        ensure!(client.get(key.clone()).await?.is_none(), "{key:?} was reported as deleted, but is there");
    }
    ensure!(
        client.get("t-stays").await?.is_some_and(|found| found.value == "y"),
        "a key that was written again expired"
    );
    Ok(())
}

/// Guards against a key that is deleted before its lease ends, remains afterwards, or is deleted although it was
/// written again. The primary and a viewleader die meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn keys_are_deleted_with_their_lease() -> Result<()> {
    let playground = Playground::start(&["--restart"], &[])?;
    let result = end_leases(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn end_leases(playground: &Playground) -> Result<()> {
    let leaders = playground.leaders()?;
    let client = Client::connect(&leaders, Options::default()).await?;
    let coordination = Coordination::new(&leaders, SILENCE_MAX)?;
    let mut watch = client.watch(WatchTarget::Prefix("b-".into()), WatchFrom::Now)?;
    watching(&mut watch).await?;
    // Long enough to be renewed on a busy machine.
    let kept_for = Duration::from_secs(5);
    let (kept, since) = (coordination.grant(kept_for).await?, Instant::now());
    let (revoked, expires) = (
        coordination.grant_without_renewal(Duration::from_secs(600)).await?,
        coordination.grant_without_renewal(Duration::from_secs(3)).await?,
    );
    let put = async |key: String, lease| client.put_with_lease(key, "x", lease, Condition::None, None).await;
    for number in 0..20 {
        put(format!("b-kept-{number}"), kept.id()).await?;
        put(format!("b-revoked-{number}"), revoked).await?;
        coordination.keep_alive(expires).await?;
        put(format!("b-expires-{number}"), expires).await?;
    }
    put("b-freed".to_owned(), revoked).await?;
    client.put("b-freed", "y", Condition::None).await?;
    put("b-moved".to_owned(), revoked).await?;
    put("b-moved".to_owned(), kept.id()).await?;
    // The processes that knew the leases from memory die.
    let (primary, leader) = (playground.of(Role::Storaged)?.remove(0), playground.of(Role::Viewleader)?.remove(0));
    playground.kill(&primary)?;
    playground.kill(&leader)?;
    ensure!(coordination.revoke(revoked).await?, "the lease had already ended");
    let mut gone = 0;
    while gone < 40 {
        let WatchEvent::Changed { key, value: None, .. } = next(&mut watch).await? else { continue };
        ensure!(
            key.starts_with(b"b-revoked-") || key.starts_with(b"b-expires-"),
            "{key:?} was deleted, but its lease has not ended"
        );
        ensure!(client.get(key.clone()).await?.is_none(), "{key:?} was reported as deleted, but is there");
        gone += 1;
    }
    // P89 (keys of leases): a put with an ended lease is refused, so the key stays with its owner.
    let late = put("b-moved".to_owned(), revoked).await;
    ensure!(late.as_ref().is_err_and(|error| error.to_string().contains("has ended")), "{late:?}");
    tokio::time::sleep(kept_for.saturating_sub(since.elapsed())).await;
    for number in 0..20 {
        ensure!(client.get(format!("b-kept-{number}")).await?.is_some(), "a key was deleted before its lease ended");
    }
    ensure!(client.get("b-moved").await?.is_some(), "a key was deleted with an old lease");
    ensure!(
        client.get("b-freed").await?.is_some_and(|found| found.value == "y"),
        "a key that was written again expired"
    );
    Ok(())
}
