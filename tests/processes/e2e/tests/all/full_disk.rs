//! Disks that fill up under load, and get room again. Each is a small file system in memory.
//!
//! Mounting one needs a mount namespace. So each test starts itself again inside one, which also makes sure that nothing
//! stays mounted. Where that isn't allowed, the tests are skipped and say so.

use anyhow::{Context, Result, bail, ensure};
use client::{Client, ClusterStatus, DeleteOutcome, Error, Leaders, NodeStatus, Options, PutOutcome};
use e2e::dhtctl_commands::{exit_code::UNAVAILABLE, json, run_refused};
use e2e::storage_node::StorageNode;
use e2e::{Playground, Process, Role, await_health, insist};
use futures::stream::{self, StreamExt, TryStreamExt};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use types::{Condition, ErrorCode, NodeId};

/// Set inside the namespace: where the small disk is.
const MOUNTED_AT: &str = "E2E_SMALL_DISK";
const DISK_MIB: usize = 300;
/// Small segments, so that three nodes fit on one small disk. Few partitions, so that less needs to move.
const SMALL: [(&str, &str); 4] = [
    ("DHT_SEGMENT_SIZE", "4MiB"),
    ("DHT_UNAPPLIED_MAX", "2MiB"),
    ("DHT_DISK_RESERVE", "64MiB"),
    ("DHT_PARTITIONS", "16"),
];
const WRITERS: u64 = 4;
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The longest time that a read may take while disks fill up. Usual are some milliseconds.
const READ_MAX: Duration = Duration::from_secs(3);

/// Runs `test` with the path of an empty disk of [`DISK_MIB`], which is also the directory for temporary files if `for_all`.
/// `name` is the test's name in this program.
fn with_small_disk(name: &str, for_all: bool, test: impl AsyncFnOnce(&Path) -> Result<()>) -> Result<()> {
    if let Some(mounted) = std::env::var_os(MOUNTED_AT) {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        return runtime.block_on(test(Path::new(&mounted)));
    }
    let directory = tempfile::tempdir()?;
    let in_namespace = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c"]);
        command.arg(format!("mount -t tmpfs -o size={DISK_MIB}m tmpfs \"$0\" && {script}")).arg(directory.path());
        command
    };
    let allowed = in_namespace("true").output();
    if !allowed.as_ref().is_ok_and(|output| output.status.success()) {
        doubles::report_skipped(name, &format!("unshare and the permission to mount a file system ({allowed:?})"));
        return Ok(());
    }
    let mut again = in_namespace("exec \"$@\"");
    again
        .arg(std::env::current_exe()?)
        .args([name, "--exact", "--include-ignored", "--nocapture"])
        .env(MOUNTED_AT, directory.path());
    if for_all {
        again.env("TMPDIR", directory.path());
    }
    let output = again.output()?;
    let said = [output.stdout, output.stderr].map(|said| String::from_utf8_lossy(&said).into_owned()).concat();
    ensure!(output.status.success(), "{said}");
    Ok(())
}

/// Takes space away, like another program on the same disk.
fn write_ballast(path: &Path, mib: usize) -> Result<()> {
    let mut file = std::fs::File::create(path)?;
    let part = vec![b'x'; 1 << 20];
    (0..mib).try_for_each(|_| file.write_all(&part))?;
    Ok(())
}

fn key(writer: u64, number: u64) -> String {
    format!("{writer}-{number}")
}

fn value(key: &str) -> String {
    key.repeat(4_000)
}

async fn check(client: &Client, key: String) -> Result<()> {
    let found = client.get(key.clone()).await?;
    ensure!(found.is_some_and(|found| found.value == value(&key)), "{key} is lost");
    Ok(())
}

/// Clients that write new keys, and one that reads them all the time.
struct Load {
    client: Client,
    stop: Arc<AtomicBool>,
    /// Writes that were acknowledged, and those that were refused because disks are full.
    counts: watch::Receiver<(u64, u64)>,
    /// Each returns the numbers of the keys that it has written.
    writers: Vec<JoinHandle<Result<Vec<u64>>>>,
    /// Returns the longest time that a read took.
    reader: JoinHandle<Result<Duration>>,
}

impl Load {
    async fn start(client: &Client) -> Result<Load> {
        let stop = Arc::new(AtomicBool::new(false));
        let (counting, counts) = watch::channel((0, 0));
        for writer in 0..WRITERS {
            client.put(key(writer, 0), value(&key(writer, 0)), Condition::None).await?;
        }
        let counting = Arc::new(counting);
        let write = |writer| tokio::spawn(write(client.clone(), writer, stop.clone(), counting.clone()));
        let writers = (0..WRITERS).map(write).collect();
        let reader = tokio::spawn(read(client.clone(), stop.clone()));
        Ok(Load { client: client.clone(), stop, counts, writers, reader })
    }

    async fn acknowledges(&mut self, more: u64) -> Result<()> {
        let before = self.counts.borrow().0;
        // Each write has its own deadline, so a slow machine only takes longer.
        for next in before + 1..=before + more {
            let reached = self.counts.wait_for(|(acknowledged, _)| *acknowledged >= next);
            tokio::time::timeout(WAIT_MAX, reached).await.context("writes don't go on")??;
        }
        Ok(())
    }

    async fn is_refused(&mut self) -> Result<()> {
        let reached = self.counts.wait_for(|(_, refused)| *refused > 0);
        tokio::time::timeout(WAIT_MAX, reached).await.context("the disk never gets full")??;
        Ok(())
    }

    /// Checks that everything acknowledged can be read, and that reads never stopped.
    async fn stop_and_check(self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        let longest_read = self.reader.await??;
        let mut keys = Vec::new();
        for (writer, written) in (0..).zip(self.writers) {
            keys.extend(written.await??.into_iter().map(|number| key(writer, number)));
        }
        let checks = stream::iter(keys).map(|key| check(&self.client, key)).buffer_unordered(16);
        checks.try_collect::<Vec<()>>().await?;
        ensure!(longest_read < READ_MAX, "a read took {longest_read:?}");
        Ok(())
    }
}

async fn write(
    client: Client,
    writer: u64,
    stop: Arc<AtomicBool>,
    counting: Arc<watch::Sender<(u64, u64)>>,
) -> Result<Vec<u64>> {
    let mut written = vec![0];
    let mut number = 1;
    while !stop.load(Ordering::Relaxed) {
        let key = key(writer, number);
        match client.put(key.clone(), value(&key), Condition::None).await {
            Ok(PutOutcome::Done(_)) => {
                written.push(number);
                number += 1;
                counting.send_modify(|(acknowledged, _)| *acknowledged += 1);
            }
            Err(Error::NotDone { code: ErrorCode::DiskFull, .. }) => {
                counting.send_modify(|(_, refused)| *refused += 1);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            // The primary changed, and the next one refused the retry.
            Err(Error::Unknown { .. }) => number += 1,
            other => bail!("{key}: {other:?}"),
        }
    }
    Ok(written)
}

async fn read(client: Client, stop: Arc<AtomicBool>) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    while !stop.load(Ordering::Relaxed) {
        for writer in 0..WRITERS {
            let begun = Instant::now();
            check(&client, key(writer, 0)).await?;
            longest = longest.max(begun.elapsed());
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(longest)
}

/// The status line of the answer to an HTTP request.
fn http_status(address: &str, request: &str, body: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address)?;
    write!(
        stream,
        "{request} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

/// Guards against a full disk that ends nodes, stops reads or deletes, loses writes, or needs a restart.
#[test]
#[ignore = "slow: needs unshare and mount"]
fn a_full_disk_only_refuses_new_values() -> Result<()> {
    with_small_disk("full_disk::a_full_disk_only_refuses_new_values", true, async |disk| {
        let ballast = disk.join("ballast");
        write_ballast(&ballast, 100)?;
        let playground = Playground::start(&["--leaders", "1"], &SMALL)?;
        fill_and_free(&playground, &ballast).await.with_context(|| playground.log_tails())
    })
}

async fn fill_and_free(playground: &Playground, ballast: &Path) -> Result<()> {
    let leaders = playground.leaders()?;
    let client = Client::connect(&leaders, Options::default()).await?;
    let doomed = (0..20).map(|number| format!("doomed-{number}"));
    for key in doomed.clone() {
        client.put(key, "value", Condition::None).await?;
    }
    let mut load = Load::start(&client).await?;
    load.is_refused().await?;

    for key in doomed {
        let deleted = client.delete(key.clone(), Condition::None).await?;
        ensure!(matches!(deleted, DeleteOutcome::Done(_)), "{deleted:?}");
        ensure!(client.get(key).await?.is_none(), "a deleted key is still there");
    }
    run_refused(&leaders, "setr k v", UNAVAILABLE, &["room", "add a storage node"])?;
    let node = playground.of(Role::Storaged)?.remove(0);
    let answer = http_status(&node.http, "PUT /kvs/keys/k", r#"{"value": "v"}"#)?;
    ensure!(answer.starts_with("HTTP/1.1 507") && answer.contains(r#""error":"#), "{answer}");
    let alarms = json(&leaders, "status")?["alarms"].to_string();
    // Writes are refused once two nodes have noticed. The third may look at the disk later.
    let named = ["n1", "n2", "n3"].into_iter().filter(|node| alarms.contains(node)).count();
    ensure!(named >= 2 && alarms.contains("nearly full"), "{alarms}");

    std::fs::remove_file(ballast)?;
    load.acknowledges(100).await?;
    load.stop_and_check().await?;
    ensure!(playground.of(Role::Storaged)?.iter().all(Process::is_running), "a node has ended");
    Ok(())
}

/// Guards against one full disk that stops partitions although others have room, and against a node that takes the others'
/// writes until its disk is full.
#[test]
#[ignore = "slow: needs unshare and mount"]
fn one_full_disk_of_three_stops_nothing() -> Result<()> {
    with_small_disk("full_disk::one_full_disk_of_three_stops_nothing", false, async |disk| {
        let playground = Playground::start(&["--leaders", "1", "--storage", "2"], &SMALL)?;
        fill_one_disk(&playground, disk).await.with_context(|| playground.log_tails())
    })
}

async fn fill_one_disk(playground: &Playground, disk: &Path) -> Result<()> {
    let leaders = playground.leaders()?;
    let client = Client::connect(&leaders, Options::default()).await?;
    let cluster = Leaders::new(&leaders)?;
    let mut node = StorageNode::start(&leaders, disk.join("s3"), &SMALL)?;
    let id = node.registered(&cluster).await?.info.id;
    await_health(&client).await?;
    let mut load = Load::start(&client).await?;
    load.acknowledges(100).await?;

    let ballast = disk.join("ballast");
    write_ballast(&ballast, free_mib(disk)? - 50)?;
    await_status(&cluster, "the full node leads nothing", |status| {
        status.alarms.iter().any(|alarm| alarm.contains("nearly full")) && of(status, id).primaries == 0
    })
    .await?;
    // More than the disk has room for.
    load.acknowledges(3_000).await?;
    ensure!(load.counts.borrow().1 == 0, "writes were refused");
    ensure!(free_mib(disk)? > 10, "the node still takes all writes");

    std::fs::remove_file(ballast)?;
    await_status(&cluster, "the node leads its share again", |status| {
        status.alarms.is_empty() && of(status, id).primaries > 0
    })
    .await?;
    load.stop_and_check().await?;
    ensure!(node.is_running()?, "the node has ended");
    Ok(())
}

fn of(status: &ClusterStatus, id: NodeId) -> &NodeStatus {
    status.nodes.iter().find(|node| node.info.id == id).expect("the node is registered")
}

async fn await_status(leaders: &Leaders, what: &str, reached: impl Fn(&ClusterStatus) -> bool) -> Result<()> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let status = insist(|| leaders.status()).await?;
        if reached(&status) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "{what}: not within {WAIT_MAX:?}: {status:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn free_mib(disk: &Path) -> Result<usize> {
    let output = Command::new("df").args(["--output=avail", "--block-size=1M"]).arg(disk).output()?;
    let said = String::from_utf8(output.stdout)?;
    Ok(said.split_whitespace().last().context("df prints a number")?.parse()?)
}
