//! Flips bits in cold data of a running storage node: in values that no client reads. A verification must find them, and
//! the cluster must become whole again without an operator.

use super::FaultContext;
use crate::cluster::ServerRole;
use crate::error::Error;
use crate::recovery_probe::key_per_partition;
use client::{Client, Options};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use types::Condition;

/// A cold value is a random tag, repeated this often. Sled keeps the short ones in its tree, and the long ones beside it.
const TAGS_PER_VALUE: [usize; 2] = [192, 512];
/// Shorter than a value, so that the search meets each one.
const SEARCH_STEP: usize = 512;
/// Many places belong to old copies, which nothing will read again.
const FLIPS_MAX: usize = 32;
const ATTEMPTS: usize = 3;
const STORED_WITHIN: Duration = Duration::from_secs(60);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let target = context.choose(Some(ServerRole::Storaged))?;
    let client =
        Client::connect_through(context.cluster.leaders().clone(), Options { timeout: CLIENT_TIMEOUT }).await?;
    let keys = key_per_partition(&client.view(), "cold-");
    context.begin(context.name(target));
    for _ in 0..ATTEMPTS {
        let tag = format!("<{:06x}>", context.random.below(1 << 24));
        let value = tag.repeat(TAGS_PER_VALUE[context.random.below(TAGS_PER_VALUE.len())]);
        put_all(&client, &keys, &value).await?;
        let flipped = flip_when_stored(context, target, &tag).await?;
        if context.cluster.verify(target).await?.is_empty() {
            continue;
        }
        context.end();
        context.cluster.await_healthy().await?;
        if let Some(damage) = context.cluster.verify(target).await?.first() {
            return Err(Error::Cluster(format!(
                "{} is still damaged after its repair: {damage}",
                context.name(target)
            )));
        }
        ensure_all(&client, &keys, &value).await?;
        return Ok(format!("flipped {flipped} bits in the store; the node found and repaired the damage"));
    }
    Err(Error::NotLanded(format!("{ATTEMPTS} verifications have found nothing: the bits were unused, or overlooked")))
}

pub(super) async fn put_all(client: &Client, keys: &[String], value: &str) -> Result<(), Error> {
    for key in keys {
        let put = || client.put(key.clone(), value.to_owned(), Condition::None);
        // P29 (honest outcomes): after wrong clocks, a new client's first stamp may be refused when it repeats an attempt.
        match put().await {
            Err(client::Error::Unknown { .. }) => put().await?,
            outcome => outcome?,
        };
    }
    Ok(())
}

pub(super) async fn ensure_all(client: &Client, keys: &[String], value: &str) -> Result<(), Error> {
    for key in keys {
        if client.get(key.clone()).await?.is_none_or(|found| found.value != value) {
            return Err(Error::Cluster(format!("{key} has lost its value")));
        }
    }
    Ok(())
}

/// Waits until the node's engine has written values with this tag, and damages some. Returns the number of flipped bits.
async fn flip_when_stored(context: &mut FaultContext<'_>, target: usize, tag: &str) -> Result<usize, Error> {
    let store = context.cluster.slot(target).data_dir.join("state");
    let began = Instant::now();
    let mut places = Vec::new();
    while places.is_empty() {
        if began.elapsed() > STORED_WITHIN {
            return Err(Error::NotLanded("the values have not reached the engine's files".to_owned()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        // A verification begins with a checkpoint.
        context.cluster.verify(target).await?;
        tokio::task::block_in_place(|| search(&store, tag.as_bytes(), &mut places)).map_err(Error::file(&store))?;
    }
    context.cluster.expect_damage(target)?;
    context.random.shuffle(&mut places);
    places.truncate(FLIPS_MAX);
    for (path, at) in &places {
        flip(path, *at, context.random.below(8)).map_err(Error::file(path))?;
    }
    Ok(places.len())
}

fn search(path: &Path, tag: &[u8], places: &mut Vec<(PathBuf, u64)>) -> io::Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| search(&entry?.path(), tag, places));
    }
    // The node may have removed it meanwhile.
    let content = fs::read(path).or_else(|error| if path.exists() { Err(error) } else { Ok(Vec::new()) })?;
    let samples = content.windows(2 * tag.len()).enumerate().step_by(SEARCH_STEP);
    let found = samples.filter(|(_, sample)| sample.windows(tag.len()).any(|bytes| bytes == tag));
    places.extend(found.map(|(at, _)| (path.to_owned(), (at + tag.len()) as u64)));
    Ok(())
}

fn flip(path: &Path, at: u64, bit: usize) -> io::Result<()> {
    let (file, mut byte) = (File::options().read(true).write(true).open(path)?, [0]);
    match file.read_at(&mut byte, at)? {
        // The engine has shortened the file meanwhile.
        0 => Ok(()),
        _ => file.write_all_at(&[byte[0] ^ (1 << bit)], at),
    }
}
