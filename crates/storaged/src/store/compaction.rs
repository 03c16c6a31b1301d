//! Gives the disk space of deleted keys back. The node goes on serving.
//!
//! A compaction begins when an operator asks for it, or when it pays and the viewleaders say that it is this node's turn.

use crate::mail::portion::Portion;
use crate::mail::shard_inbox::Shards;
use crate::store::disk_space::DiskSpace;
use crate::store::engine_threads::applier::Applier;
use crate::store::memory_account::MemoryAccount;
use engine::{Engine, Statistics};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const LOOK_EVERY: Duration = Duration::from_secs(5);
/// For how many looks in a row a compaction must pay. Space that is soon used again is not worth giving back.
const PAYING_LOOKS_MIN: u32 = 4;
/// What a key takes in a fresh store besides its bytes.
const KEY_OVERHEAD_BYTES: u64 = 256;
const UNUSED_BYTES_MIN: u64 = 64 << 20;
/// The pause between two pages of the copy while the engine is busy for clients.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
const NO_ROOM: &str = "the disk has no room for a copy of the store besides its reserve; make some";

/// The last compaction since the node's start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Compaction {
    /// 0: there was none.
    pub(crate) number: u64,
    pub(crate) is_running: bool,
    pub(crate) problem: Option<String>,
    /// Another one would pay.
    pub(crate) is_wanted: bool,
}

/// Asks for compactions, and tells how the last one went.
#[derive(Clone, Debug, Default)]
pub(crate) struct Compactor(watch::Sender<Compaction>);

/// What a [`Compactor`] works on.
pub(crate) struct Store {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) shards: Shards,
    pub(crate) applier: Applier,
    pub(crate) disk: watch::Receiver<DiskSpace>,
    pub(crate) memory: Arc<MemoryAccount>,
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

    /// The viewleaders say that no other node is compacting.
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
            if tokio::time::timeout(LOOK_EVERY, requests.wait_for(|last| last.is_running)).await.is_err() {
                let sizes = Sizes::of(&store.engine.statistics());
                let is_wanted = judge.look(sizes) && store.has_room_for(sizes);
                self.0.send_modify(|last| last.is_wanted = is_wanted && !last.is_running);
                if judge.paying_looks == 1 {
                    // The engine may give space back by itself at a checkpoint.
                    store.applier.checkpoint().await;
                }
                continue;
            }
            let problem = store.compact(ended.clone()).await.err();
            tracing::info!(problem, "the compaction has ended");
            judge.ended(problem.is_none().then(|| Sizes::of(&store.engine.statistics())));
            self.0.send_modify(|last| (last.is_running, last.problem) = (false, problem));
        }
    }
}

impl Store {
    fn has_room_for(&self, sizes: Sizes) -> bool {
        sizes.needed <= self.disk.borrow().spare_bytes
    }

    async fn compact(&self, ended: CancellationToken) -> Result<(), String> {
        // Otherwise the copy would contain keys whose deletion is only in the log.
        self.shards.apply_committed(Portion::All).await;
        if !self.has_room_for(Sizes::of(&self.engine.statistics())) {
            return Err(NO_ROOM.to_owned());
        }
        tracing::info!("copying the store to compact it");
        let (engine, disk, memory) = (self.engine.clone(), self.disk.clone(), self.memory.clone());
        let room_before = disk.borrow().here;
        let go_on = move || {
            if memory.is_busy() {
                std::thread::sleep(BUSY_PAUSE);
            }
            match (ended.is_cancelled(), &*disk.borrow()) {
                (true, _) => Err("the node is stopping; try again".to_owned()),
                (_, space) if space.here > room_before || space.spare_bytes == 0 => Err(NO_ROOM.to_owned()),
                _ => Ok(()),
            }
        };
        tokio::task::spawn_blocking(move || engine.compact(&go_on)).await.map_err(|error| error.to_string())?
    }
}

/// In bytes.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    store: u64,
    /// About what a fresh copy would take.
    needed: u64,
}

impl Sizes {
    fn of(statistics: &Statistics) -> Sizes {
        let needed =
            statistics.keyspaces.values().map(|it| it.user_bytes / 2 * 3 + it.user_records * KEY_OVERHEAD_BYTES);
        Sizes { store: statistics.disk_bytes, needed: needed.sum() }
    }
}

/// Decides whether a compaction pays: it gives back half of the store, and the contents have shrunk to half since the last one. A
/// store that is large only because its keys are rewritten would grow again at once.
#[derive(Debug, Default)]
struct Judge {
    /// The most that the contents have needed since the last compaction. `None` before the first.
    peak_bytes: Option<u64>,
    paying_looks: u32,
}

impl Judge {
    fn look(&mut self, Sizes { store, needed }: Sizes) -> bool {
        self.peak_bytes = self.peak_bytes.map(|peak_bytes| peak_bytes.max(needed));
        let has_shrunk = self.peak_bytes.is_none_or(|peak_bytes| 2 * needed < peak_bytes);
        let pays = has_shrunk && store.saturating_sub(needed) > needed.max(UNUSED_BYTES_MIN);
        self.paying_looks = if pays { self.paying_looks.saturating_add(1) } else { 0 };
        self.paying_looks >= PAYING_LOOKS_MIN
    }

    /// With the sizes afterwards, unless it was given up.
    fn ended(&mut self, sizes: Option<Sizes>) {
        *self = Judge { peak_bytes: sizes.map(|sizes| sizes.needed).or(self.peak_bytes), paying_looks: 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against space that stays, and against copying a busy store over and over.
    #[test]
    fn a_compaction_is_wanted_once_for_each_time_that_the_contents_shrink() {
        let sizes = |store: u64, needed: u64| Sizes { store: store << 20, needed: needed << 20 };
        let lasting = |judge: &mut Judge, sizes| (0..PAYING_LOOKS_MIN).filter(|_| judge.look(sizes)).count() > 0;
        let mut judge = Judge::default();
        assert!(!lasting(&mut judge, sizes(60, 0)) && !lasting(&mut judge, sizes(1_000, 600)));
        assert!(!judge.look(sizes(1_000, 100)) && !judge.look(sizes(1_000, 600)), "the space was used again");
        assert!(lasting(&mut judge, sizes(1_000, 100)));
        judge.ended(None);
        assert!(lasting(&mut judge, sizes(1_000, 100)), "it was given up");
        judge.ended(Some(sizes(100, 100)));
        assert!(!lasting(&mut judge, sizes(500, 100)), "keys were only rewritten");
        assert!(lasting(&mut judge, sizes(500, 40)));
    }
}
