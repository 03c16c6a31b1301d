//! Programs that watch.

use super::ledger::Write;
use super::process::Process;
use crate::world::ms;
use bytes::Bytes;
use client::{PutOutcome, Watch, WatchEvent, WatchFrom, WatchStatus, WatchTarget, WatchUpdate};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use types::{Condition, Seq};

/// How long a watch may take to notice that a partition is unavailable.
const NOTICED_WITHIN: Duration = ms(6000);

struct Cache {
    target: WatchTarget,
    versions: BTreeMap<Bytes, Seq>,
}

impl Cache {
    fn apply(&mut self, process: &Process, event: WatchEvent) {
        let (WatchEvent::Present { key, version, .. } | WatchEvent::Changed { key, version, .. }) = event else {
            return;
        };
        process.world.count("events");
        if self.versions.insert(key.clone(), version).is_some_and(|before| before >= version) {
            process.violated("watches", &format!("the version {version} of {key:?} comes twice, or too late"));
        }
    }

    /// P85 (current watches).
    fn judge_status(&self, process: &Process, watch: &mut Watch) {
        if watch.status() == WatchStatus::Current
            && let Some(key) = Instant::now().checked_sub(NOTICED_WITHIN).and_then(|then| self.outdated(process, then))
        {
            process.violated("current watches", &format!("it calls itself current, but lacks an old write of {key}"));
        }
    }

    /// Takes events until the watch has been current and silent for a moment.
    async fn catch_up(&mut self, process: &Process, watch: &mut Watch) -> Result<(), client::Error> {
        let began = Instant::now();
        loop {
            self.judge_status(process, watch);
            match timeout(ms(10), watch.next()).await {
                Ok(event) => self.apply(process, event?),
                Err(_) if watch.status() == WatchStatus::Current => return Ok(()),
                Err(_) if began.elapsed() > ms(60_000) => {
                    process.violated("current watches", &format!("after a minute, it still says {:?}", watch.status()));
                    return Ok(());
                }
                Err(_) => {}
            }
        }
    }

    /// A key of which the cache lacks a write that was acknowledged before this time.
    fn outdated(&self, process: &Process, before: Instant) -> Option<String> {
        let writes = process.ledger.writes.lock();
        let is_watched = |key: &str| match &self.target {
            WatchTarget::Key(watched) => watched == key,
            WatchTarget::Prefix(prefix) => key.as_bytes().starts_with(prefix),
        };
        let mut old = writes.iter().take_while(|write| write.at < before).filter(|write| is_watched(&write.key));
        old.find(|write| self.versions.get(write.key.as_bytes()) < Some(&write.version)).map(|write| write.key.clone())
    }
}

/// A watch of a prefix needs all nodes, so any cut shows in a failed subscription. Only a watch of one key can be left with nothing but
/// a primary that was replaced.
pub(crate) async fn keep_caches(process: &Process, writers: &[Process]) {
    let keys = writers.iter().map(|writer| WatchTarget::Key(format!("service/{}/0", writer.host).into()));
    let targets = keys.chain([WatchTarget::Prefix("service/".into())]);
    join_all(targets.map(|target| keep_a_cache(process, target, process.world.between_ms(0, 4000)))).await;
}

/// Opens one watch after the other for this long. So at the end, there is one in each phase of loading.
pub(crate) async fn keep_opening(process: &Process, time: Duration) {
    const COUNT: u32 = 20;
    let prefix = || WatchTarget::Prefix("service/".into());
    join_all((0..COUNT).map(|number| keep_a_cache(process, prefix(), time * number / COUNT))).await;
}

async fn keep_a_cache(process: &Process, target: WatchTarget, after: Duration) {
    sleep(after).await;
    // A watch may fail while it loads.
    while let Err(error) = follow(process, target.clone()).await {
        process.failed("progress", &format!("a watch: {error}"));
        sleep(ms(100)).await;
    }
}

async fn follow(process: &Process, target: WatchTarget) -> Result<(), client::Error> {
    let mut watch = process.client.watch(target.clone(), WatchFrom::Current)?;
    let (mut cache, began, mut closed_at) = (Cache { target, versions: BTreeMap::new() }, Instant::now(), None);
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
        cache.judge_status(process, &mut watch);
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

/// P77 (shared watch streams): a watch that is read seldom gets all its changes. The other watches of its process go on.
pub(crate) async fn read_slowly(process: &Process) {
    let Ok(mut watch) = process.client.watch(WatchTarget::Prefix("bulk/".into()), WatchFrom::Now) else { return };
    if process.call("a watch", watch.next()).await.is_none() {
        return;
    }
    while process.goes_on() {
        // More than fits into the watch's queue and the node's window.
        let (key, mut unreported) = (format!("bulk/{}", process.world.below(8)), BTreeSet::new());
        for _ in 0..20 {
            let put = process.client.put(key.clone(), vec![0; 100 << 10], Condition::None);
            if let Some(PutOutcome::Done(written)) = process.call("a put", put).await {
                unreported.insert(written.version);
            }
        }
        process.world.pause(1000, 4000).await;
        while let Some(oldest) = unreported.first() {
            match timeout(ms(20_000), watch.next()).await {
                Ok(Ok(WatchEvent::Changed { version, .. })) if version <= *oldest => unreported.remove(&version),
                other => {
                    return process
                        .violated("watches", &format!("{key} lacks {oldest}: {:?}", other.map(|it| it.map(drop))));
                }
            };
        }
        process.world.count("slow reads");
    }
}

/// A program that takes no events for a while. Meanwhile, its watch stays open or is closed, to be resumed from its stored cursor.
pub(crate) async fn take_breaks(process: &Process, writer: &Process, prefix: &'static str, resumes: bool) {
    let target = WatchTarget::Prefix(prefix.into());
    let mut cache = Cache { target: target.clone(), versions: BTreeMap::new() };
    let follow = async {
        let mut watch = process.client.watch(target.clone(), WatchFrom::Current)?;
        while process.goes_on() {
            cache.catch_up(process, &mut watch).await?;
            let pause = async {
                write_a_burst(writer, prefix).await;
                sleep(NOTICED_WITHIN + process.world.between_ms(500, 2000)).await;
            };
            if resumes {
                let stored = watch.cursor().to_string();
                drop(watch);
                pause.await;
                watch = process.client.watch(target.clone(), WatchFrom::After(stored.parse()?))?;
            } else {
                pause.await;
            }
            process.world.count("breaks of watchers");
        }
        cache.catch_up(process, &mut watch).await
    };
    // The cluster never loses its history, so no cursor may be refused.
    if let Err(error) = follow.await {
        process.violated("watches", &format!("a watch that takes breaks: {error}"));
    }
}

/// Writes more than fits into a watch's queue and the node's window, and so slowly that the node pauses the watch only after that.
async fn write_a_burst(process: &Process, prefix: &str) {
    for _ in 0..20 {
        let key = format!("{prefix}bulk/{}", process.world.below(8));
        let put = process.client.put(key.clone(), vec![0; 200 << 10], Condition::None);
        if let Some(PutOutcome::Done(written)) = process.call("a put", put).await {
            process.ledger.writes.lock().push(Write { key, version: written.version, at: Instant::now() });
        }
        sleep(ms(100)).await;
    }
}
