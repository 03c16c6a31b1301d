//! Gives the disk space of deleted keys back. The node goes on serving.
//!
//! A compaction begins when an operator asks for it, or when it is worthwhile and the viewleaders say that it is this node's
//! turn. Space that the engine can free without copying the store is freed at once.

use crate::basics::failure::NodeFailure;
use crate::messaging::apply_scope::ApplyScope;
use crate::messaging::shard_inbox::Shards;
use crate::store::disk_space::contents::{WASTE_FACTOR, estimated_bytes};
use crate::store::disk_space::volumes::Volume;
use crate::store::disk_space::{DiskSpace, Room};
use crate::store::engine_threads::applier::Applier;
use crate::store::memory_account::MemoryAccount;
use crate::store::scrub::Scrub;
use engine::{Engine, Statistics};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// For how many checks in a row a compaction must be worthwhile. Space that is soon used again is not worth giving back.
const WORTHWHILE_CHECKS_MIN: u32 = 4;
/// The required number of checks doubles with each failure in a row, up to about six hours.
const DOUBLINGS_MAX: u32 = 10;
/// A compaction must free more than this to be worthwhile.
const UNUSED_BYTES_MIN: u64 = 64 << 20;
/// The pause between two pages of the copy while the engine is busy for clients.
const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// The last compaction since the node's start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Compaction {
    /// Counts the compactions. 0: there was none.
    pub(crate) number: u64,
    pub(crate) is_running: bool,
    pub(crate) problem: Option<String>,
    /// Whether another compaction is worthwhile.
    pub(crate) is_wanted: bool,
}

/// Requests compactions, and reports how the last one went.
#[derive(Clone, Debug, Default)]
pub(crate) struct Compactor(watch::Sender<Compaction>);

/// What a [`Compactor`] works on.
pub(crate) struct Store {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) shards: Shards,
    pub(crate) applier: Applier,
    pub(crate) disk: watch::Receiver<DiskSpace>,
    pub(crate) memory: Arc<MemoryAccount>,
    pub(crate) scrub: Arc<Scrub>,
    pub(crate) failure: Arc<NodeFailure>,
}

impl Compactor {
    /// Begins a compaction, unless one is running.
    pub(crate) fn request(&self) {
        self.0.send_if_modified(|last| {
            let begins = !last.is_running;
            *last = Compaction { number: last.number + u64::from(begins), is_running: true, ..Compaction::default() };
            begins
        });
    }

    /// Begins a compaction if one is wanted. Called when the viewleaders say that no other node is compacting.
    pub(crate) fn permit(&self) {
        if self.last().is_wanted {
            self.request();
        }
    }

    pub(crate) fn last(&self) -> Compaction {
        self.0.borrow().clone()
    }

    /// Carries out the requests until the node ends.
    pub(crate) async fn run(self, store: Store) {
        let (ended, mut requests) = (CancellationToken::new(), self.0.subscribe());
        let _when_dropped = ended.clone().drop_guard();
        let mut judge = Judge::default();
        loop {
            store.scrub.ask_engine_for_damage();
            if tokio::time::timeout(CHECK_EVERY, requests.wait_for(|last| last.is_running)).await.is_err() {
                store.reclaim(|| self.last().is_running).await;
                let sizes = Sizes::of(&store.engine.statistics());
                let is_wanted = judge.check(sizes) && store.check_room().is_ok() && !store.scrub.record().is_damaged();
                self.0.send_modify(|last| last.is_wanted = is_wanted && !last.is_running);
                if judge.worthwhile_checks == 1 {
                    // The engine may give space back by itself at a checkpoint.
                    store.applier.checkpoint().await;
                }
                continue;
            }
            let before = Sizes::of(&store.engine.statistics());
            let problem = store.compact(ended.clone()).await.err();
            tracing::info!(problem, "the compaction has ended");
            match problem {
                None => judge.compacted(before, Sizes::of(&store.engine.statistics())),
                Some(_) => judge.failed(),
            }
            self.0.send_modify(|last| (last.is_running, last.problem) = (false, problem));
        }
    }
}

impl Store {
    /// P63 (honest repairs): checks that a copy of the store fits. Only the volumes that get the copy count.
    fn check_room(&self) -> Result<(), String> {
        let statistics = self.engine.statistics();
        self.disk.borrow().volumes.check_copy(&statistics, Volume::spare_bytes)
    }

    /// Frees the space that needs no copy of the store. Takes at most half of the engine's time, unless the disk is nearly full.
    async fn reclaim(&self, is_interrupted: impl Fn() -> bool) {
        while !is_interrupted() && !self.disk.borrow().is_lost {
            let Volume { free_bytes, room, .. } = self.disk.borrow().volumes.long_values;
            let disk = engine::Disk { free_bytes, is_nearly_full: room != Room::Enough };
            let (engine, began) = (self.engine.clone(), Instant::now());
            match tokio::task::spawn_blocking(move || engine.reclaim(disk)).await {
                Ok(Ok(true)) if disk.is_nearly_full => {}
                Ok(Ok(true)) => tokio::time::sleep(began.elapsed()).await,
                Ok(Err(error)) => return self.failure.report(error.into()),
                Ok(Ok(false)) | Err(_) => return,
            }
            self.scrub.ask_engine_for_damage();
        }
    }

    async fn compact(&self, ended: CancellationToken) -> Result<(), String> {
        // Otherwise the copy would contain keys whose deletion is only in the log.
        self.shards.apply_committed(ApplyScope::All).await;
        self.check_room()?;
        tracing::info!("copying the store to compact it");
        let (engine, disk, memory) = (self.engine.clone(), self.disk.clone(), self.memory.clone());
        let rooms_before = disk.borrow().volumes.of_store().map(|volume| volume.room);
        let go_on = move || {
            if memory.is_busy() {
                std::thread::sleep(BUSY_PAUSE);
            }
            if ended.is_cancelled() {
                return Err("the node is stopping; try again".to_owned());
            }
            let space = disk.borrow();
            let mut volumes = space.volumes.of_store().into_iter().zip(rooms_before);
            match volumes.find(|(volume, before)| space.is_lost || volume.room > *before || volume.spare_bytes() == 0) {
                Some((volume, _)) => Err(format!("{}; make some", volume.no_room_for_copy())),
                None => Ok(()),
            }
        };
        tokio::task::spawn_blocking(move || engine.compact(&go_on)).await.map_err(|error| error.to_string())?
    }
}

/// In bytes.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    store: u64,
    /// Approximate size of a fresh copy of the store.
    needed: u64,
}

impl Sizes {
    fn of(statistics: &Statistics) -> Sizes {
        Sizes { store: statistics.disk_bytes, needed: estimated_bytes(statistics) }
    }
}

/// Decides whether a compaction is worthwhile. It must free half of the store. But a store that is large because its keys are
/// rewritten would grow again at once. So the contents must also have shrunk to half since the last compaction, or the waste
/// must be far above the usual.
#[derive(Debug, Default)]
struct Judge {
    /// The most that the contents have needed since the last compaction began, or since the start.
    peak_bytes: u64,
    /// The size of the store after the last compaction. 0 before the first.
    compacted_bytes: u64,
    worthwhile_checks: u32,
    /// Compactions that have failed in a row.
    failures: u32,
}

impl Judge {
    /// Takes the current sizes. Returns whether a compaction has been worthwhile for long enough.
    fn check(&mut self, Sizes { store, needed }: Sizes) -> bool {
        self.peak_bytes = self.peak_bytes.max(needed);
        let is_bloated = store > WASTE_FACTOR * needed.max(self.compacted_bytes) + UNUSED_BYTES_MIN;
        let is_due = 2 * needed < self.peak_bytes || is_bloated;
        let pays = is_due && store.saturating_sub(needed) > needed.max(UNUSED_BYTES_MIN);
        self.worthwhile_checks = if pays { self.worthwhile_checks.saturating_add(1) } else { 0 };
        self.worthwhile_checks >= WORTHWHILE_CHECKS_MIN << self.failures.min(DOUBLINGS_MAX)
    }

    /// Notes a successful compaction. Keys that were deleted during it may have been copied first, so the earlier size still
    /// counts for the peak.
    fn compacted(&mut self, before: Sizes, after: Sizes) {
        let peak_bytes = before.needed.max(after.needed);
        *self = Judge { peak_bytes, compacted_bytes: after.store, ..Judge::default() };
    }

    fn failed(&mut self) {
        self.worthwhile_checks = 0;
        self.failures = self.failures.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against space that stays, and against copying a busy or a failing store over and over.
    #[test]
    fn a_compaction_is_wanted_only_when_it_pays() {
        let sizes = |store: u64, needed: u64| Sizes { store: store << 20, needed: needed << 20 };
        let lasting = |judge: &mut Judge, sizes| (0..WORTHWHILE_CHECKS_MIN).filter(|_| judge.check(sizes)).count() > 0;
        let mut judge = Judge::default();
        assert!(!lasting(&mut judge, sizes(60, 0)) && !lasting(&mut judge, sizes(1_000, 600)));
        assert!(!lasting(&mut Judge::default(), sizes(1_000, 400)), "a new store is being filled");
        assert!(!judge.check(sizes(1_000, 100)) && !judge.check(sizes(1_000, 600)), "the space was used again");
        assert!(lasting(&mut judge, sizes(1_000, 100)));
        for failures in 1..=3 {
            judge.failed();
            let checks = (1..1_000).find(|_| judge.check(sizes(1_000, 100)));
            assert_eq!(checks, Some(WORTHWHILE_CHECKS_MIN << failures), "it was given up");
        }
        judge.compacted(sizes(1_000, 100), sizes(100, 100));
        assert!(!lasting(&mut judge, sizes(350, 100)), "keys were only rewritten");
        assert!(lasting(&mut judge, sizes(350, 40)));
        judge.compacted(sizes(1_000, 100), sizes(100, 100));
        assert!(lasting(&mut judge, sizes(400, 100)), "keys came and went");
        judge.compacted(sizes(4_000, 300), sizes(270, 0));
        assert!(lasting(&mut judge, sizes(270, 0)), "keys were deleted after they had been copied");
        judge.compacted(sizes(270, 0), sizes(270, 0));
        assert!(!lasting(&mut judge, sizes(270, 0)), "a copy has not helped");
    }
}
