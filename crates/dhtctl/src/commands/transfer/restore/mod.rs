//! `restore`: brings a backup back, into a cluster without keys.
//!
//! Nothing is written before every file of the backup was checked. A restore that was interrupted is continued by the next
//! one: see [`journal`].
//!
//! # Fencing tokens
//!
//! Programs outside of the cluster may remember the newest fencing token that they have seen, and refuse older ones. So the new
//! cluster must not issue a token that the old one has issued, and the old one may have issued more of them since the backup.
//! Nobody knows how many. Therefore the new cluster continues far behind the backup's newest token, and also behind a number
//! that grows with time. That keeps tokens growing if the same backup is restored a second time.
//!
//! Versions and lease IDs need not grow, but must not repeat. They begin after that number, too: P34 (versions after a restore).

mod files;
mod journal;

use super::backup::manifest::{Manifest, Partition};
use crate::commands::transfer::key_writer::{Existing, KeyWriter};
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
use files::{PARTITIONS_AT_ONCE, check_files, read_final_lines};
use futures::stream::{StreamExt, TryStreamExt};
use journal::Journal;
use serde_json::json;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::mpsc;
use types::limits::numbers_unused_at;
use types::{ErrorCode, FencingToken, Seq};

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
    If the command is interrupted, run it again with the same backup. It then writes only the keys that don't exist.\n\n\
    The users come last. From then on, commands need a token of the old cluster, or your certificate. The command says \
    whether the tokens need another fingerprint."
)]
pub(crate) struct RestoreFlags {
    /// The directory that dhtctl backup has written.
    #[arg(required_unless_present = "give_up")]
    directory: Option<PathBuf>,
    /// Only check that the backup is complete and undamaged.
    #[arg(long)]
    check: bool,
    /// Leave out the users and the settings.
    #[arg(long, conflicts_with = "check")]
    keys_only: bool,
    /// Accept that an interrupted restore stays incomplete, so that dhtctl status no longer names it.
    #[arg(long, conflicts_with_all = ["directory", "check", "keys_only"])]
    give_up: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: RestoreFlags) -> Result<Exit, Failure> {
    let RestoreFlags { directory, check, keys_only, cluster, .. } = flags;
    let Some(directory) = directory else {
        journal::give_up(globals.leaders(&cluster)?).await?;
        return output::print(globals.output, || "no restore is unfinished now".to_owned(), || json!({}), Vec::new);
    };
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
    let (client, leaders, admin) =
        (globals.connect(&cluster).await?, globals.leaders(&cluster)?, Admin::new(globals, &cluster)?);
    let journal = Journal::open(leaders.clone(), &admin, &manifest).await?;
    if journal.is_continued {
        output::note("continuing an unfinished restore; keys that exist stay as they are");
    } else {
        refuse_used_cluster(&client).await?;
        let retired = retired_tokens(manifest.tokens_issued, SystemTime::now());
        globals.coordination(&cluster)?.retire_tokens(retired).await.map_err(to_failure)?;
        let highest = manifest.partitions.iter().map(|partition| partition.through).max().unwrap_or_default();
        begin_versions_after(version_offset(highest, SystemTime::now()), &leaders, &client, globals.timeout).await?;
    }
    let all = async {
        if let Some(setup) = &manifest.setup {
            setup.restore_tenants(&Namespaces::new(client.clone())).await?;
        }
        let restored = journal.during(restore_keys(&client, &directory, &manifest, &journal)).await?;
        let users = match manifest.setup.as_ref().filter(|_| !keys_only) {
            None => (0, String::new()),
            Some(setup) => setup.restore(&admin).await?,
        };
        Ok::<_, Failure>((restored, users))
    };
    let outcome = all.await;
    journal.close(outcome.is_ok()).await;
    let (Restored { keys, of_leases, .. }, (users, about_tokens)) = outcome.map_err(|Failure { exit, message }| {
        Failure::new(exit, format!("{message}; the backup is only partly restored: run this command again"))
    })?;
    if of_leases > 0 {
        output::note(&format!("left out {} that depended on leases", counted(of_leases as usize, "key")));
    }
    let and_users = if users == 0 { String::new() } else { format!(" and {}{about_tokens}", counted(users, "user")) };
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

#[derive(Default)]
struct Restored {
    keys: u64,
    of_leases: u64,
    /// Of etcd namespaces. They are not written yet.
    heads: Vec<(Name, Bytes)>,
}

async fn restore_keys(
    client: &Client,
    directory: &Path,
    manifest: &Manifest,
    journal: &Journal,
) -> Result<Restored, Failure> {
    let progress = Progress::of_bytes(manifest.bytes());
    let existing = if journal.is_continued { Existing::Keep } else { Existing::Refuse };
    let one = async |(index, partition): (usize, &Partition)| {
        let restored =
            restore(client, partition, partition.path(directory), (existing, journal.is_done(index)), &progress).await;
        restored.inspect(|_| journal.set_done(index))
    };
    let mut restored = futures::stream::iter(manifest.partitions.iter().enumerate())
        .map(&one)
        .buffer_unordered(PARTITIONS_AT_ONCE)
        .try_fold(Restored::default(), async |sum, one| {
            let heads = [sum.heads, one.heads].concat();
            Ok(Restored { keys: sum.keys + one.keys, of_leases: sum.of_leases + one.of_leases, heads })
        })
        .await?;
    // A front that finds a head expects all other keys of its namespace.
    let namespaces = Namespaces::new(client.clone());
    for (name, head) in restored.heads.drain(..) {
        match namespaces.restore(&name, head.clone()).await {
            Err(etcd_front::Error::Exists(_))
                if namespaces.stems_from(&name, head).await.map_err(namespace_failure)? => {}
            Err(etcd_front::Error::Exists(_)) => {
                let why = format!("the namespace {name} was created meanwhile; stop its fronts, and remove it");
                return Err(Failure::new(Exit::Denied, why));
            }
            outcome => outcome.map_err(namespace_failure)?,
        }
    }
    Ok(restored)
}

/// If an earlier run has written the partition, it `is_done`. Its keys may have been deleted on purpose since then.
async fn restore(
    client: &Client,
    partition: &Partition,
    path: PathBuf,
    (existing, is_done): (Existing, bool),
    progress: &Progress,
) -> Result<Restored, Failure> {
    let (sender, mut lines) = mpsc::channel(LINES_WAITING_MAX);
    let (through, shown) = (Seq(partition.through), progress.clone());
    let reading = tokio::task::spawn_blocking(move || read_final_lines(&path, through, &shown, &sender));
    let (mut writer, mut restored) = (KeyWriter::new(client.clone(), existing), Restored::default());
    let mut is_in_use = BTreeMap::new();
    while let Some((number, line)) = lines.recv().await {
        let is_wanted = match Name::of_key(&line.key) {
            _ if line.lease().is_some() => {
                restored.of_leases += 1;
                continue;
            }
            Some((_, Part::Hint)) => continue,
            Some((name, Part::Head)) => {
                restored.heads.extend(line.value.clone().map(|head| (name, head)));
                false
            }
            // A namespace's keys belong together: it gets all that it lacks, or none if it has a head.
            Some((name, Part::Body)) => match is_in_use.entry(name) {
                Entry::Occupied(known) => !known.get(),
                Entry::Vacant(new) => {
                    let exists = Namespaces::new(client.clone()).exists(new.key()).await.map_err(namespace_failure)?;
                    !*new.insert(exists)
                }
            },
            None => !is_done,
        };
        restored.keys += 1;
        if is_wanted {
            writer.write(number, line).await?;
        }
    }
    reading.await.map_err(|error| Failure::bug(error.to_string()))??;
    writer.finish().await?;
    Ok(restored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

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
