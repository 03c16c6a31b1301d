//! What a storage node does unasked: it repairs a store that has lost a file, and compacts one. Either may be interrupted.

use super::{FaultContext, promise, rot};
use crate::cluster::ServerRole;
use crate::error::Error;
use crate::recovery_probe::key_per_partition;
use client::{Client, Options};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// For a copy of the store to begin, and to get as far as it is meant to.
const COPIED_WITHIN: Duration = Duration::from_secs(90);
/// About as many syncs as the copy of a small store and its exchange take.
const SYNCS_OF_A_COPY: usize = 80;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Sled keeps a value of this length in a value file.
const LONG_VALUE_BYTES: usize = 3_000;

/// A stopped node loses a value file, or the second half of one. `cuts_power` interrupts the repair.
pub(super) async fn lost_values(context: &mut FaultContext<'_>, cuts_power: bool) -> Result<String, Error> {
    let mut on_sled = context.cluster.running(Some(ServerRole::Storaged));
    on_sled.retain(|index| context.cluster.slot(*index).data_dir.join("state/sled").is_dir());
    let Some(target) = context.random.choose(&on_sled).copied() else {
        context.begin("nobody");
        context.end();
        return Ok("only sled has value files".to_owned());
    };
    let client =
        Client::connect_through(context.cluster.leaders().clone(), Options { timeout: CLIENT_TIMEOUT }).await?;
    let keys = key_per_partition(&client.view(), "long-");
    let value = format!("<{:06x}>", context.random.below(1 << 24)).repeat(LONG_VALUE_BYTES / 8);
    rot::put_all(&client, &keys, &value).await?;
    context.begin(context.name(target));
    let (file, offset) = stop_when_stored(context, target, &value).await?;
    context.cluster.expect_damage(target)?;
    let lost = match context.random.percent(50) {
        true => fs::remove_file(&file).map(|()| "lost"),
        false => File::options().write(true).open(&file).and_then(|it| it.set_len(offset)).map(|()| "shortened"),
    };
    let mut effect =
        format!("{} {}", lost.map_err(Error::file(&file))?, file.file_name().unwrap_or_default().display());
    context.cluster.start_at(target).await?;
    if cuts_power {
        effect += &format!("; {}", interrupt_copy(context, target, async |_| {}).await?);
    }
    context.end();
    let verdict = promise::await_all_right(context).await?;
    let stopped = promise::keep(context, &verdict, &[target]).await?;
    if let Some(damage) = context.cluster.verify(target).await?.first() {
        return Err(Error::Cluster(format!("status was all right, but {} is damaged: {damage}", context.name(target))));
    }
    rot::ensure_all(&client, &keys, &value).await?;
    Ok(format!("{effect}; {stopped}"))
}

/// Returns the value file and the place at which it has the value.
async fn stop_when_stored(context: &mut FaultContext<'_>, target: usize, value: &str) -> Result<(PathBuf, u64), Error> {
    let began = Instant::now();
    let folder = context.cluster.slot(target).data_dir.join("state/values");
    while began.elapsed() < COPIED_WITHIN {
        if tokio::task::block_in_place(|| find(&folder, value)).is_some() {
            // A verification begins with a checkpoint, after which the tree refers to the value for good.
            context.cluster.verify(target).await?;
            context.cluster.terminate(target).await?;
            match tokio::task::block_in_place(|| find(&folder, value)) {
                Some(found) => return Ok(found),
                None => context.cluster.start_at(target).await?,
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Err(Error::NotLanded("the values have not reached the engine's files".to_owned()))
}

/// In the newest file that has it. An older one may be out of use.
fn find(folder: &Path, value: &str) -> Option<(PathBuf, u64)> {
    let mut files: Vec<PathBuf> = fs::read_dir(folder).ok()?.flatten().map(|entry| entry.path()).collect();
    files.sort();
    files.into_iter().rev().find_map(|file| {
        let offset = fs::read(&file).ok()?.windows(16).position(|bytes| value.as_bytes().starts_with(bytes))?;
        Some((file, offset as u64))
    })
}

pub(super) async fn interrupted_compaction(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let target = context.choose(Some(ServerRole::Storaged))?;
    let (view, address) = (context.cluster.leaders().view().await?, context.cluster.slot(target).address());
    let node = view.nodes.values().find(|node| node.address == address && node.alive);
    let node = node.ok_or_else(|| Error::NotLanded("the node is not alive".to_owned()))?;
    context.begin(context.name(target));
    // The node may stall before it answers, and gives up while replicas move.
    let compact = async |context: &FaultContext<'_>| {
        let _begun = context.cluster.leaders().compact(node, true, ANSWER_MAX).await;
    };
    let effect = interrupt_copy(context, target, compact).await?;
    context.end();
    let verdict = promise::await_all_right(context).await?;
    context.cluster.check_no_damage()?;
    Ok(format!("{effect}; {}", promise::keep(context, &verdict, &[target]).await?))
}

/// Kills a node at a random sync after it has begun to copy its store, usually cuts its power, and starts it again. `prod` is called
/// once a second until then.
async fn interrupt_copy(
    context: &mut FaultContext<'_>,
    target: usize,
    prod: impl AsyncFn(&FaultContext<'_>),
) -> Result<String, Error> {
    let disk = context.cluster.disk(target).cloned();
    let disk = disk.ok_or_else(|| Error::NotLanded("the disk can't lose power".to_owned()))?;
    let (mut syncs_left, mut has_begun) = (context.random.below(SYNCS_OF_A_COPY), false);
    disk.stall_from(move |path| {
        has_begun |= path.iter().any(|name| name == "rebuilding");
        let counts = has_begun && path.iter().any(|name| name == "state");
        syncs_left = syncs_left.saturating_sub(counts.into());
        // That folder gets its last sync when the copy has arrived.
        counts && (syncs_left == 0 || path.ends_with("arriving"))
    });
    let (began, mut prodded) = (Instant::now(), None::<Instant>);
    let stalled_at = loop {
        if let Some(path) = disk.stalled_at() {
            break path;
        } else if began.elapsed() > COPIED_WITHIN {
            return Err(Error::NotLanded(format!("{} has not copied its store", context.name(target))));
        } else if prodded.is_none_or(|at| at.elapsed() > Duration::from_secs(1)) {
            prod(context).await;
            prodded = Some(Instant::now());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    context.cluster.kill_together(&[target]).await?;
    let cuts_power = context.random.percent(75);
    if cuts_power {
        let lost = disk.cut_power(&mut |bound| context.random.next() % bound);
        lost.map_err(Error::machine(format!("cut the power of {}", context.name(target))))?;
    }
    context.cluster.start_at(target).await?;
    let place = stalled_at.strip_prefix(&context.cluster.slot(target).data_dir).unwrap_or(&stalled_at);
    Ok(format!("{} at the sync of {}", if cuts_power { "the power failed" } else { "killed" }, place.display()))
}
