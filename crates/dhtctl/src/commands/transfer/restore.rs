//! `restore`: brings a backup back, into a cluster without keys.
//!
//! Nothing is written before every file of the backup was checked.
//!
//! # Fencing tokens
//!
//! Programs outside of the cluster may remember the newest fencing token that they have seen, and refuse older ones. So the new
//! cluster must not issue a token that the old one has issued, and the old one may have issued more of them since the backup.
//! Nobody knows how many. Therefore the new cluster continues far behind the backup's newest token, and also behind a number
//! that grows with time. That keeps tokens growing if the same backup is restored a second time.
//!
//! Versions and lease IDs need not grow, but must not repeat. They begin after that number, too: P34 (versions after a restore).

use super::backup::manifest::{Manifest, Partition};
use crate::commands::transfer::key_lines::KeyLine;
use crate::commands::transfer::key_writer::KeyWriter;
use crate::connection::admin::Admin;
use crate::connection::client_errors::{namespace_failure, to_failure};
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, counted};
use crate::terminal::progress::Progress;
use bytes::Bytes;
use clap::Args;
use client::{Client, Leaders, ScanOptions};
use daemon::{Exit, Failure};
use etcd_front::{Name, Namespaces, Part};
use futures::stream::{StreamExt, TryStreamExt};
use serde_json::json;
use std::collections::HashMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::mpsc;
use types::limits::numbers_unused_at;
use types::{Condition, ErrorCode, FencingToken, Seq};

/// Partitions that are restored at the same time.
const PARTITIONS_AT_ONCE: usize = 8;
/// Lines that are read ahead in each of them.
const LINES_WAITING_MAX: usize = 16;
/// More tokens or versions than a cluster issues between two backups.
const NUMBERS_BETWEEN_BACKUPS: u64 = 1 << 32;
/// The pause before the storage nodes are asked again whether their versions have begun anew.
const ASK_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "The cluster must have no keys, so that nothing is overwritten. It may have another number of nodes and partitions than \
    the old one. Don't let clients in before the command has ended.\n\n\
    A key with a TTL gets the time that it had left. Keys that depended on a lease are left out, because it has ended. \
    All fencing tokens of the new cluster are greater than those of the old one, and no old version matches a key.\n\n\
    The users come last. From then on, commands need a token of the old cluster."
)]
pub(crate) struct RestoreFlags {
    /// The directory that dhtctl backup has written.
    directory: PathBuf,
    /// Only check that the backup is complete and undamaged.
    #[arg(long)]
    check: bool,
    /// Leave out the users and the settings.
    #[arg(long, conflicts_with = "check")]
    keys_only: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: RestoreFlags) -> Result<Exit, Failure> {
    let RestoreFlags { directory, check, keys_only, cluster } = flags;
    let manifest = Manifest::read(&directory)?;
    check_files(&directory, &manifest).await?;
    if check {
        let (partitions, bytes) = (manifest.partitions.len(), manifest.bytes());
        return output::print(
            globals.output,
            || format!("the backup is complete and undamaged: {partitions} partitions"),
            || json!({ "partitions": partitions, "bytes": bytes }),
            || vec![bytes.to_string()],
        );
    }
    let client = globals.connect(&cluster).await?;
    refuse_used_cluster(&client).await?;
    let retired = retired_tokens(manifest.tokens_issued, SystemTime::now());
    globals.coordination(&cluster)?.retire_tokens(retired).await.map_err(to_failure)?;
    let highest = manifest.partitions.iter().map(|partition| partition.through).max().unwrap_or_default();
    let offset = version_offset(highest, SystemTime::now());
    begin_versions_after(offset, &globals.leaders(&cluster)?, &client, globals.timeout).await?;

    let progress = Progress::of_bytes(manifest.bytes());
    let restored = futures::stream::iter(&manifest.partitions)
        .map(|partition| restore(&client, partition, partition.path(&directory), &progress))
        .buffer_unordered(PARTITIONS_AT_ONCE)
        .try_fold(Restored::default(), async |sum, one| {
            let heads = [sum.heads, one.heads].concat();
            Ok(Restored { keys: sum.keys + one.keys, of_leases: sum.of_leases + one.of_leases, heads })
        });
    let with_namespaces = async {
        let mut restored = restored.await?;
        // A front that finds a head expects all other keys of its namespace.
        for (name, head) in restored.heads.drain(..) {
            Namespaces::new(client.clone()).restore(&name, head).await.map_err(namespace_failure)?;
            restored.keys += 1;
        }
        Ok(restored)
    };
    let Restored { keys, of_leases, .. } = with_namespaces.await.map_err(|Failure { exit, message }| {
        Failure::new(exit, format!("{message}; the backup is only partly restored: begin again with a new cluster"))
    })?;
    drop(progress);
    if of_leases > 0 {
        output::note(&format!("left out {} that depended on leases", counted(of_leases as usize, "key")));
    }
    let users = match manifest.setup.as_ref().filter(|_| !keys_only) {
        None => 0,
        Some(setup) => setup.restore(&Admin::new(globals, &cluster)?).await.map_err(|Failure { exit, message }| {
            Failure::new(exit, format!("all keys are restored, but perhaps not the settings and the users: {message}"))
        })?,
    };
    let and_users =
        if users == 0 { String::new() } else { format!(" and {}, with their old tokens", counted(users, "user")) };
    output::print(
        globals.output,
        || format!("restored {}{and_users}", counted(keys as usize, "key")),
        || json!({ "restored": keys, "left_out": of_leases, "users": users }),
        || vec![keys.to_string()],
    )
}

async fn refuse_used_cluster(client: &Client) -> Result<(), Failure> {
    let first = ScanOptions { limit: Some(1), keys_only: true, ..ScanOptions::default() };
    let key = match client.clone().hiding_namespaces().scan(first).next().await.map_err(to_failure)? {
        Some(item) => Some(item.key),
        None => Namespaces::new(client.clone()).any_key().await.map_err(namespace_failure)?,
    };
    let why = match key.as_ref().map(|key| (key, Name::of_key(key))) {
        None => return Ok(()),
        Some((_, Some((name, _)))) => format!(
            "the cluster has keys already, those of the etcd namespace {name}; restore into a new cluster, before fronts start"
        ),
        Some((key, None)) => {
            format!("the cluster has keys already, for example {}; restore into a new cluster", output::text_bytes(key))
        }
    };
    Err(Failure::new(Exit::Denied, why))
}

/// The last token that the new cluster does not issue.
fn retired_tokens(issued: u64, now: SystemTime) -> FencingToken {
    FencingToken((issued + NUMBERS_BETWEEN_BACKUPS).max(unused_at(now)))
}

/// Two restores of one backup get different numbers, even if this clock is behind that of the old cluster.
fn version_offset(highest: u64, now: SystemTime) -> u64 {
    let unused = unused_at(now);
    if unused > highest.max(NUMBERS_BETWEEN_BACKUPS) {
        unused
    } else {
        highest + NUMBERS_BETWEEN_BACKUPS + unused % NUMBERS_BETWEEN_BACKUPS
    }
}

fn unused_at(time: SystemTime) -> u64 {
    numbers_unused_at(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
}

/// Returns when all primaries use the offset. Later ones get it before the view that names them.
async fn begin_versions_after(
    offset: u64,
    leaders: &Leaders,
    client: &Client,
    patience: Duration,
) -> Result<(), Failure> {
    match leaders.begin_numbers_after(offset).await {
        Err(client::Error::NotDone { code: ErrorCode::Invalid, .. }) => {
            output::note("the viewleaders are of an earlier version: old versions of keys may match new values");
            return Ok(());
        }
        begun => begun.map_err(to_failure)?,
    };
    let started = Instant::now();
    while client.one_instant().await.map_err(to_failure)?.positions.values().any(|position| position.0 < offset) {
        if started.elapsed() > patience {
            return Err(Failure::unavailable(
                "some storage nodes keep their old versions; upgrade them, and try again",
            ));
        }
        tokio::time::sleep(ASK_PAUSE).await;
    }
    Ok(())
}

async fn check_files(directory: &Path, manifest: &Manifest) -> Result<(), Failure> {
    let progress = Progress::of_bytes(manifest.bytes());
    progress.say("checking");
    let checks = manifest.partitions.iter().map(|partition| {
        let (partition, path, progress) = (partition.clone(), partition.path(directory), progress.clone());
        async move {
            let check = tokio::task::spawn_blocking(move || check_file(&partition, &path, &progress));
            check.await.map_err(|error| Failure::bug(error.to_string()))?
        }
    });
    futures::stream::iter(checks).buffer_unordered(PARTITIONS_AT_ONCE).try_collect().await
}

fn check_file(partition: &Partition, path: &Path, progress: &Progress) -> Result<(), Failure> {
    let (mut bytes, mut checksum, mut buffer) = (0, 0, vec![0; 256 << 10]);
    let mut file = File::open(path).map_err(|error| damaged(path, &error.to_string()))?;
    loop {
        let length = file.read(&mut buffer).map_err(|error| damaged(path, &error.to_string()))?;
        if length == 0 {
            break;
        }
        bytes += length as u64;
        checksum = crc32c::crc32c_append(checksum, &buffer[..length]);
        progress.add(length as u64);
    }
    match (bytes, checksum) == (partition.bytes, partition.crc32c) {
        // A line that this version can't read would end the restore halfway.
        true => for_each_line(path, Seq(partition.through), |_, _, _| true),
        false => Err(damaged(path, "its checksum is wrong")),
    }
}

fn damaged(path: &Path, why: &str) -> Failure {
    Failure::unavailable(format!("{} is damaged: {why}; use another backup", path.display()))
}

#[derive(Default)]
struct Restored {
    keys: u64,
    of_leases: u64,
    /// Of etcd namespaces. They are not written yet.
    heads: Vec<(Name, Bytes)>,
}

async fn restore(
    client: &Client,
    partition: &Partition,
    path: PathBuf,
    progress: &Progress,
) -> Result<Restored, Failure> {
    let (sender, mut lines) = mpsc::channel(LINES_WAITING_MAX);
    let (through, shown) = (Seq(partition.through), progress.clone());
    let reading = tokio::task::spawn_blocking(move || read_final_lines(&path, through, &shown, &sender));
    // Nobody else may write to a cluster that is being restored.
    let mut writer = KeyWriter::new(client.clone(), Condition::Absent);
    let (mut of_leases, mut heads) = (0, Vec::new());
    while let Some((number, line)) = lines.recv().await {
        match Name::of_key(&line.key) {
            _ if line.lease().is_some() => of_leases += 1,
            Some((name, Part::Head)) => heads.extend(line.value.map(|head| (name, head))),
            Some((_, Part::Hint)) => {}
            Some((_, Part::Body)) | None => writer.write(number, line).await?,
        }
    }
    reading.await.map_err(|error| Failure::bug(error.to_string()))??;
    writer.finish().await?;
    Ok(Restored { keys: writer.written(), of_leases, heads })
}

/// Sends the last line of each key that counts, with its number, unless the key was deleted.
fn read_final_lines(
    path: &Path,
    through: Seq,
    progress: &Progress,
    lines: &mpsc::Sender<(u64, KeyLine)>,
) -> Result<(), Failure> {
    let mut last: HashMap<Bytes, u64> = HashMap::new();
    for_each_line(path, through, |number, line, _| {
        last.insert(line.key, number);
        true
    })?;
    for_each_line(path, through, |number, line, bytes| {
        progress.add(bytes as u64);
        // Fails if the restore has failed elsewhere.
        line.value.is_none() || last.get(&line.key) != Some(&number) || lines.blocking_send((number, line)).is_ok()
    })
}

/// Calls `with` for each line up to a position, until it returns false.
fn for_each_line(path: &Path, through: Seq, mut with: impl FnMut(u64, KeyLine, usize) -> bool) -> Result<(), Failure> {
    let mut file =
        BufReader::with_capacity(256 << 10, File::open(path).map_err(|error| damaged(path, &error.to_string()))?);
    let mut text = Vec::new();
    for number in 1.. {
        text.clear();
        if file.read_until(b'\n', &mut text).map_err(|error| damaged(path, &error.to_string()))? == 0 {
            break;
        }
        let line = KeyLine::parse(&text).map_err(|why| damaged(path, &format!("line {number}: {why}")))?;
        if line.version.is_none_or(|version| version <= through) && !with(number, line, text.len()) {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Guards against a key that comes back as it was before or after the instant of the backup.
    #[test]
    fn the_last_line_before_the_instant_counts() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("p0.jsonl");
        let lines = [
            r#"{"key":"a","value":"old","version":1}"#,
            r#"{"key":"b","value":"deleted later","version":2}"#,
            r#"{"key":"a","value":"new","version":3}"#,
            r#"{"key":"b","version":4}"#,
            r#"{"key":"a","value":"too new","version":5}"#,
        ];
        std::fs::write(&path, lines.join("\n") + "\n").unwrap();
        let (sender, mut received) = mpsc::channel(9);
        read_final_lines(&path, Seq(4), &Progress::hidden(), &sender).unwrap();
        assert_eq!(received.try_recv().unwrap().1.value.unwrap(), "new");
        assert!(received.try_recv().is_err());
    }

    /// Guards against a token that the lost cluster has issued too, also if the same backup is restored twice.
    #[test]
    fn tokens_never_go_back() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let first = retired_tokens(7, at(1_800_000_000));
        assert!(first.0 > 7 + 1_000_000_000);
        assert!(retired_tokens(7, at(1_800_000_060)).0 > first.0 + 60_000_000);
        assert!(retired_tokens(first.0, at(0)) > first, "the clock is wrong");
        assert!(first.0 < 1 << 52, "programs that keep numbers as 64-bit floats must understand it");
    }
}
