//! Brings a whole backup back, into a cluster without keys.
//!
//! Nothing is written before all that it needs was checked. A restore that was interrupted is continued by the next
//! one: see [`Journal`].
//!
//! # Fencing tokens
//!
//! Programs outside of the cluster may remember the newest fencing token that they have seen, and refuse older ones. So the new
//! cluster must not issue a token that the old one has issued, and the old one may have issued more of them since the backup.
//! Their number is unknown. Therefore the new cluster continues far behind the backup's newest token, and also behind a number
//! that grows with time. That keeps tokens growing if the same backup is restored a second time.
//!
//! Versions and lease IDs need not grow, but must not repeat. They begin after that number, too: P34 (versions after a restore).

use super::files::PARTITIONS_AT_ONCE;
use super::journal::Journal;
use super::source::Source;
use crate::commands::transfer::key_writer::{Existing, KeyWriter};
use crate::commands::transfer::moments;
use crate::connection::admin::Admin;
use crate::connection::client_errors::{namespace_failure, to_failure};
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, counted};
use crate::terminal::progress::Progress;
use bytes::Bytes;
use client::{Client, Leaders, ScanOptions};
use daemon::{Exit, Failure};
use etcd_front::{Name, Namespaces, Part};
use futures::stream::{StreamExt, TryStreamExt};
use serde_json::json;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use types::limits::numbers_unused_at;
use types::{ErrorCode, FencingToken};

/// More tokens or versions than a cluster issues between two backups.
const NUMBERS_BETWEEN_BACKUPS: u64 = 1 << 32;
/// The pause before the storage nodes are asked again whether their versions have begun anew.
const ASK_PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn run(
    globals: &GlobalFlags,
    cluster: ClusterFlags,
    source: &Source,
    keys_only: bool,
) -> Result<Exit, Failure> {
    source.check().await?;
    let (client, leaders, admin) =
        (globals.connect(&cluster).await?, globals.leaders(&cluster)?, Admin::new(globals, &cluster)?);
    let journal = Journal::open(leaders.clone(), &admin, source).await?;
    if journal.is_continued {
        output::note("continuing an unfinished restore; keys that exist stay as they are");
    } else {
        refuse_used_cluster(&client).await?;
        let (tokens_issued, highest) = source.newest_numbers();
        let retired = retired_tokens(tokens_issued, SystemTime::now());
        globals.coordination(&cluster)?.retire_tokens(retired).await.map_err(to_failure)?;
        begin_versions_after(version_offset(highest, SystemTime::now()), &leaders, &client, globals.timeout).await?;
    }
    let all = async {
        if let Some(setup) = &source.setup {
            setup.restore_tenants(&Namespaces::new(client.clone())).await?;
        }
        let restored = journal.during(restore_keys(&client, source, &journal)).await?;
        let users = match source.setup.as_ref().filter(|_| !keys_only) {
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
        || json!({ "restored": keys, "left_out": of_leases, "users": users, "point": source.time_ms.map(moments::text) }),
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
            format!(
                "the cluster has keys already, for example {}; restore into a new cluster, or give --prefix or --namespace",
                output::text_bytes(key)
            )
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

async fn restore_keys(client: &Client, source: &Source, journal: &Journal) -> Result<Restored, Failure> {
    let progress = Progress::of_keys();
    let existing = if journal.is_continued { Existing::Keep } else { Existing::Refuse };
    let one = async |index: usize| {
        let restored = restore(client, source, index, (existing, journal.is_done(index)), &progress).await;
        restored.inspect(|_| journal.set_done(index))
    };
    let mut restored = futures::stream::iter(0..source.partitions())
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
    source: &Source,
    index: usize,
    (existing, is_done): (Existing, bool),
    progress: &Progress,
) -> Result<Restored, Failure> {
    let mut lines = source.lines(index);
    let (mut writer, mut restored) = (KeyWriter::new(client.clone(), existing), Restored::default());
    let mut is_in_use = BTreeMap::new();
    while let Some(line) = lines.try_next().await? {
        progress.add(1);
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
            writer.write(restored.keys, line).await?;
        }
    }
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
