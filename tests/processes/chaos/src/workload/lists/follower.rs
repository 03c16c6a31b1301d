//! A follower lists a prefix, watches it from the list's cursor for a while, and begins again.
//!
//! It leaves a watch only when that has reported all changes that were known at the end of the while, or has ended with an error.

use super::findings::{Findings, Judged};
use crate::workload::WorkloadClient;
use client::{Cursor, Watch, WatchEvent, WatchFrom, WatchTarget};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use types::Seq;

/// The time between a list and its watch, in which the keys go on changing.
const DELAY: (Duration, Duration) = (Duration::ZERO, Duration::from_millis(300));
const LIFE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(4));
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for changes after the load has ended. The cluster is healthy then, so a missing change is lost.
const PATIENCE: Duration = Duration::from_secs(30);

/// Keys that can be followed.
pub(super) trait Followed: Sync {
    type Cache: Send;
    /// How far the keys have changed.
    type Progress: Send;

    fn prefix(&self) -> &str;

    fn findings(&self) -> &Findings;

    /// `None` if the list has failed or is wrong.
    fn load(&self, worker: &WorkloadClient) -> impl Future<Output = Option<(Self::Cache, Cursor)>> + Send;

    /// The error says why the change is impossible.
    fn apply(cache: &mut Self::Cache, key: &[u8], value: Option<&[u8]>, version: Seq) -> Result<(), String>;

    /// What the answers to all clients have shown so far.
    fn known(&self) -> Self::Progress;

    /// Names a change that the cache lacks.
    fn missing(cache: &Self::Cache, known: &Self::Progress) -> Option<String>;
}

pub(super) async fn follow(keys: &impl Followed, mut worker: WorkloadClient) {
    while worker.next().await {
        let Some((cache, cursor)) = keys.load(&worker).await else { continue };
        sleep(worker.random.between(DELAY.0, DELAY.1)).await;
        let target = WatchTarget::Prefix(keys.prefix().to_owned().into());
        let Ok(watch) = worker.client.watch(target, WatchFrom::After(cursor)) else { continue };
        let (began_us, life) = (worker.load.now_us(), worker.random.between(LIFE.0, LIFE.1));
        if let Err(why) = judge(keys, &worker, watch, cache, life).await {
            let text = format!("a watch from a list's cursor {why}");
            keys.findings().violated(worker.number, began_us..worker.load.now_us(), text);
        }
    }
}

async fn judge<Keys: Followed>(
    keys: &Keys,
    worker: &WorkloadClient,
    mut watch: Watch,
    mut cache: Keys::Cache,
    life: Duration,
) -> Result<(), String> {
    let has_tag = worker.client.view().partition_count.tag_of_prefix(keys.prefix().as_bytes()).is_some();
    let (began, mut newest, mut known, mut load_ended) = (Instant::now(), Seq(0), None, None);
    loop {
        match timeout(POLL_INTERVAL, watch.next()).await {
            Ok(Ok(WatchEvent::Changed { key, value, version, .. })) => {
                let wrong = |why: String| {
                    let value = value.as_ref().map_or("nothing".to_owned(), |it| format!("\"{}\"", it.escape_ascii()));
                    format!("reported {value} for {} in version {version}, but {why}", key.escape_ascii())
                };
                if has_tag && version < newest {
                    return Err(wrong(format!("it had already reported version {newest}")));
                }
                newest = version;
                Keys::apply(&mut cache, &key, value.as_deref(), version).map_err(wrong)?;
                keys.findings().note(Judged::Change, worker.number, 0..0, Ok(()));
            }
            Ok(Ok(WatchEvent::Watching)) | Err(_) => {}
            Ok(Ok(event)) => return Err(format!("reported {event:?}")),
            // For example, the changes are no longer kept.
            Ok(Err(_)) => return Ok(()),
        }
        load_ended = load_ended.or_else(|| worker.load.has_ended().then(Instant::now));
        if began.elapsed() > life || load_ended.is_some() {
            let Some(missing) = Keys::missing(&cache, known.get_or_insert_with(|| keys.known())) else { return Ok(()) };
            if load_ended.is_some_and(|at| at.elapsed() > PATIENCE) {
                return Err(format!("never reported {missing}"));
            }
        }
    }
}
