//! A program that keeps a cache with a watch.

use super::process::Process;
use crate::world::{locked, ms};
use bytes::Bytes;
use client::{WatchEvent, WatchFrom, WatchStatus, WatchTarget, WatchUpdate};
use std::collections::BTreeMap;
use tokio::time::{Instant, sleep, timeout};
use types::Seq;

/// How long a watch may take to notice that a partition is away.
const NOTICED_WITHIN: std::time::Duration = ms(6000);

#[derive(Default)]
struct Cache(BTreeMap<Bytes, Seq>);

impl Cache {
    fn apply(&mut self, process: &Process, event: WatchEvent) {
        let (WatchEvent::Present { key, version, .. } | WatchEvent::Changed { key, version, .. }) = event else {
            return;
        };
        process.world.count("events");
        if self.0.insert(key.clone(), version).is_some_and(|before| before >= version) {
            process.violated("watches", &format!("the version {version} of {key:?} comes twice, or too late"));
        }
    }

    /// A key of which the cache lacks a write that was acknowledged before this time.
    fn outdated(&self, process: &Process, before: Instant) -> Option<String> {
        let writes = locked(&process.ledger.writes);
        let mut old = writes.iter().take_while(|write| write.at < before);
        old.find(|write| self.0.get(write.key.as_bytes()) < Some(&write.version)).map(|write| write.key.clone())
    }
}

pub(crate) async fn keep_a_cache(process: &Process) {
    process.world.pause(0, 4000).await;
    // A watch may fail while it loads.
    while let Err(error) = follow(process).await {
        process.failed("progress", &format!("a watch: {error}"));
        sleep(ms(100)).await;
    }
}

async fn follow(process: &Process) -> Result<(), client::Error> {
    let mut watch = process.client.watch(WatchTarget::Prefix("service/".into()), WatchFrom::Current)?;
    let (mut cache, began, mut closed_at) = (Cache::default(), Instant::now(), None);
    while closed_at.is_none_or(|at: Instant| at.elapsed() < ms(5000)) {
        match timeout(ms(200), watch.next_update()).await.ok().transpose()? {
            Some(WatchUpdate::Event(event)) => cache.apply(process, event),
            Some(WatchUpdate::Status(WatchStatus::Away { .. })) => process.world.count("absences of partitions"),
            Some(WatchUpdate::Status(WatchStatus::Current)) => {
                if let Some(key) = cache.outdated(process, began) {
                    process.violated("watches", &format!("it has loaded, but lacks {key}"));
                }
            }
            _ => {}
        }
        if watch.status() == WatchStatus::Current
            && let Some(key) = Instant::now().checked_sub(NOTICED_WITHIN).and_then(|then| cache.outdated(process, then))
        {
            process.violated("current watches", &format!("it calls itself current, but lacks an old write of {key}"));
        }
        closed_at = closed_at.or((!process.goes_on()).then(Instant::now));
    }
    if let Some(key) = cache.outdated(process, closed_at.unwrap_or_else(Instant::now)) {
        process.violated("watches", &format!("a write of {key} was never reported"));
    }
    if watch.status() != WatchStatus::Current {
        process.violated("current watches", &format!("all is well again, but it says {:?}", watch.status()));
    }
    Ok(())
}
