//! Programs that list keys, alone and in transactions.

use super::process::Process;
use crate::world::ms;
use bytes::Bytes;
use client::{Error, ListOptions, Listing, Tx, WatchEvent, WatchFrom, WatchTarget};
use std::collections::BTreeMap;
use tokio::time::{Instant, timeout};
use types::{Condition, ErrorCode, Seq};

/// Each job is under its prefix either as `a/N` or as `b/N`. The second prefix has a hash tag.
pub(crate) const BOARDS: [&str; 2] = ["jobs/", "{jobs}/"];
pub(super) const JOBS: usize = 6;
const SEATS: &str = "{seats}/";
const SEATS_MAX: usize = 2;

pub(crate) async fn post_jobs(judge: &Process) {
    for (board, job) in BOARDS.into_iter().flat_map(|board| (0..JOBS).map(move |job| (board, job))) {
        judge.call("a put", judge.client.put(format!("{board}a/{job}"), "", Condition::None)).await;
    }
}

/// Runs a transaction that has to succeed if progress is promised. A far process may lose against near ones.
async fn transact<T, Run: Future<Output = Result<T, Error>>>(
    process: &Process,
    function: impl FnMut(Tx) -> Run,
) -> Option<T> {
    match Box::pin(process.client.run_transaction(function)).await {
        Ok(result) => return Some(result),
        Err(Error::NotDone { code: ErrorCode::Conflict, .. }) => process.world.count("lost races"),
        Err(error) => process.failed("progress", &format!("a transaction's function: {error}")),
    }
    None
}

/// The transaction's home is elsewhere, so the jobs' partitions write after it has been answered.
pub(crate) async fn move_jobs(process: &Process, board: &str) {
    while process.goes_on() {
        let (job, home) = (process.world.below(JOBS as u64), &format!("mover/{}", process.world.below(50)));
        let [a, b] = &["a", "b"].map(|place| format!("{board}{place}/{job}"));
        let moved = transact(process, |tx| async move {
            tx.get(home.clone()).await?;
            let (from, to) = if tx.get(a.clone()).await?.is_some() { (a, b) } else { (b, a) };
            tx.delete(from.clone())?;
            tx.put(to.clone(), "")
        });
        moved.await.inspect(|()| process.world.count("moves of jobs"));
        process.world.pause(0, 600).await;
    }
}

async fn list(process: &Process, options: ListOptions) -> Option<Listing> {
    process.call("a list", process.client.list(options)).await
}

/// P75 (lists): each list has every job once, in order.
pub(crate) async fn list_jobs(process: &Process, board: &'static str) {
    while process.goes_on() {
        let (is_descending, options) = (process.world.below(2) == 0, ListOptions::prefix(board));
        let options = if is_descending { options.descending() } else { options };
        let options = if process.world.below(2) == 0 { options.limit(JOBS) } else { options };
        if let Some(Listing { items, .. }) = list(process, options).await {
            let keys: Vec<_> = items.into_iter().map(|item| item.key).collect();
            let mut jobs: Vec<_> = keys.iter().map(|key| usize::from(key[key.len() - 1] - b'0')).collect();
            jobs.sort_unstable();
            if !jobs.into_iter().eq(0..JOBS) || !keys.is_sorted_by(|one, other| (one > other) == is_descending) {
                process.violated("one instant", &format!("a list has {keys:?}"));
            }
            process.world.count("lists");
        }
        process.world.pause(0, 300).await;
    }
}

/// P76 (ranges in transactions): the obvious semaphore. With `is_wide`, its transactions also write in another partition.
pub(crate) async fn take_seats(process: &Process, is_wide: bool) {
    let seat = &format!("{SEATS}{}/{is_wide}", process.host);
    while process.goes_on() {
        let other = &format!("guests/{}", process.world.below(50));
        let others = transact(process, |tx| async move {
            let others = tx.list(SEATS).await?.iter().filter(|item| item.key != seat.as_bytes()).count();
            if others < SEATS_MAX {
                tx.put(seat.clone(), "")?;
                if is_wide {
                    tx.increment(other.clone(), 1)?;
                }
            }
            Ok(others)
        });
        if others.await.is_some_and(|others| others < SEATS_MAX) {
            process.world.count("seats");
        }
        let taken = list(process, SEATS.into()).await.map_or(0, |listing| listing.items.len());
        if taken > SEATS_MAX {
            process.violated("no phantoms", &format!("{taken} programs have one of {SEATS_MAX} seats"));
        }
        let _any = process.try_call("a delete", process.client.delete(seat.clone(), Condition::None)).await;
        process.world.pause(0, 400).await;
    }
}

/// A watch from a list's cursor repeats nothing and misses nothing. That of a hash tag is in order over all keys.
pub(crate) async fn follow_a_list(process: &Process, board: &'static str) {
    let has_tag = board == BOARDS[1];
    process.world.pause(0, 4000).await;
    let Some(Listing { items, cursor, .. }) = list(process, board.into()).await else { return };
    let mut cache: BTreeMap<Bytes, Seq> = items.into_iter().map(|item| (item.key, item.version)).collect();
    let Ok(mut watch) = process.client.watch(WatchTarget::Prefix(board.into()), WatchFrom::After(cursor)) else {
        return;
    };
    let (mut last, mut closed_at) = (Seq(0), None);
    // The last moves may take their whole timeout.
    while closed_at.is_none_or(|at: Instant| at.elapsed() < ms(12_000)) {
        match timeout(ms(200), watch.next()).await {
            Ok(Ok(WatchEvent::Changed { key, value, version, .. })) => {
                let before = if value.is_some() { cache.insert(key.clone(), version) } else { cache.remove(&key) };
                let is_late = has_tag && version < std::mem::replace(&mut last, version);
                if before.is_some() == value.is_some() || is_late {
                    process
                        .violated("watches", &format!("the version {version} of {key:?} doesn't follow from the list"));
                }
            }
            Ok(Err(error)) => return process.violated("watches", &format!("a watch from a list's cursor: {error}")),
            Ok(Ok(_)) | Err(_) => {}
        }
        closed_at = closed_at.or((!process.goes_on()).then(Instant::now));
    }
    let Some(Listing { items, .. }) = list(process, board.into()).await else { return };
    if !items.into_iter().map(|item| (item.key, item.version)).eq(cache.clone()) {
        process.violated("watches", &format!("a cache has ended with {cache:?}"));
    }
}
