//! Programs that read the jobs of [`lists`](super::lists) in snapshots, scans, counts and caches.

use super::lists::{BOARDS, JOBS};
use super::process::Process;
use crate::world::ms;
use bytes::Bytes;
use client::{Error, ListOptions, Scan, ScanOptions, Snapshot};
use tokio::time::{Instant, sleep, timeout};
use types::ErrorCode;

fn judge<'a>(process: &Process, what: &str, keys: impl IntoIterator<Item = &'a Bytes>) {
    let keys = Vec::from_iter(keys);
    let mut jobs: Vec<_> = keys.iter().map(|key| usize::from(key[key.len() - 1] - b'0')).collect();
    jobs.sort_unstable();
    if !jobs.into_iter().eq(0..JOBS) {
        process.violated("one instant", &format!("{what} has {keys:?}"));
    }
}

/// Its pages have one key each.
fn slow_scan(board: &'static str) -> ScanOptions {
    ScanOptions { prefix: board.into(), memory_bytes_max: 0, ..ScanOptions::default() }
}

async fn keys_of(process: &Process, mut scan: Scan) -> Result<Vec<Bytes>, Error> {
    let mut keys = Vec::new();
    while let Some(item) = scan.next().await? {
        keys.push(item.key);
        process.world.pause(0, 100).await;
    }
    Ok(keys)
}

/// Reads in every way, with pauses in which jobs move.
async fn read_all(process: &Process, snapshot: &Snapshot, board: &'static str) -> Result<(), Error> {
    let keys = keys_of(process, snapshot.scan(slow_scan(board))).await?;
    judge(process, "the scan of a snapshot", &keys);
    let mut paged: Vec<Bytes> = Vec::new();
    while let Some(item) = snapshot
        .list(ListOptions::prefix(board).after(paged.last().cloned().unwrap_or_default()).limit(1))
        .await?
        .items
        .pop()
    {
        paged.push(item.key);
        process.world.pause(0, 100).await;
    }
    let first_place = format!("{board}a/");
    let at_first_place = keys.iter().filter(|key| key.starts_with(first_place.as_bytes())).count() as u64;
    let (counted, found) = (snapshot.count(first_place).await?, snapshot.get(keys[0].clone()).await?);
    if paged != keys || counted != at_first_place || found.is_none() {
        process.violated("one instant", &format!("a snapshot has {keys:?}, then {paged:?}, {counted} and {found:?}"));
    }
    Ok(())
}

/// P96 (snapshots of ranges): each snapshot, scan and count has every job once. Only a failover may end one.
pub(crate) async fn read_at_one_instant(process: &Process, board: &'static str) {
    while process.goes_on() {
        let view = process.client.view();
        let outcome = match process.world.below(3) {
            0 => process.client.count(board).await.map(|count| {
                if count != JOBS as u64 {
                    process.violated("one instant", &format!("a count is {count}"));
                }
            }),
            1 => keys_of(process, process.client.scan(slow_scan(board)))
                .await
                .map(|keys| judge(process, "a scan", &keys)),
            _ => async { read_all(process, &process.client.snapshot(board).await?, board).await }.await,
        };
        match outcome {
            Ok(()) => process.world.count("reads at one instant"),
            Err(Error::NotDone { code: ErrorCode::SnapshotLost, .. }) => {
                // Its own view may be late.
                sleep(ms(3000)).await;
                process.world.count("lost snapshots");
                if process.client.view().epoch == view.epoch {
                    process.failed("progress", "a snapshot was lost without a new view");
                }
            }
            Err(error) => process.failed("progress", &format!("a read at one instant: {error}")),
        }
        process.world.pause(0, 500).await;
    }
}

/// A cache of a hash tag never shows half of a move. Any cache ends with the cluster's keys.
pub(crate) async fn cache_jobs(process: &Process, board: &'static str) {
    let Some(mut cache) = process.call("a cache", process.client.cache(board)).await else { return };
    let mut closed_at = None;
    // The last moves may take their whole timeout.
    while closed_at.is_none_or(|at: Instant| at.elapsed() < ms(12_000)) {
        if let Ok(Err(error)) = timeout(ms(200), cache.changed()).await {
            return process.violated("watches", &format!("a cache has ended: {error}"));
        }
        if board == BOARDS[1] {
            cache.read(|keys| judge(process, "a cache", keys.keys()));
        }
        closed_at = closed_at.or((!process.goes_on()).then(Instant::now));
    }
    let Some(listing) = process.call("a list", process.client.list(board)).await else { return };
    let cached = cache.read(|keys| Vec::from_iter(keys.iter().map(|(key, found)| (key.clone(), found.version))));
    if !cache.is_current() || !listing.items.into_iter().map(|item| (item.key, item.version)).eq(cached.clone()) {
        process.violated("watches", &format!("a cache has ended with {cached:?}, current: {}", cache.is_current()));
    }
}

/// Each transaction that a watch of the hash tag hands out is one move: first the deletion, and then the put.
pub(crate) async fn watch_moves(process: &Process) {
    use client::{WatchEvent::Changed, WatchFrom, WatchTarget};
    let Ok(mut watch) = process.client.watch(WatchTarget::Prefix(BOARDS[1].into()), WatchFrom::Now) else { return };
    while process.goes_on() {
        match timeout(ms(200), watch.next_transaction()).await.unwrap_or(Ok(Vec::new())).as_deref() {
            Ok([] | [client::WatchEvent::Watching]) => {}
            Ok([Changed { value: None, more: true, .. }, Changed { value: Some(_), more: false, .. }]) => {
                process.world.count("watched moves");
            }
            other => return process.violated("watches", &format!("a transaction is {other:?}")),
        }
    }
}
