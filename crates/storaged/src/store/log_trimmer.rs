//! Keeps the write-ahead log short: an entry can go once the engine has it durably and every replica has it.
//!
//! Whenever the log begins a new segment, unless it is still short:
//! 1. the shards hand everything committed to the engine, and the engine makes a checkpoint;
//! 2. the replicas trim their logs in memory, and write their metadata again; the view is written again too;
//! 3. when all of that is durable, the segments that nothing needs any more are deleted.
//!
//! The same happens when the log takes much memory, for one group of partitions at a time: see [`ApplyScope`]. It also happens
//! when the disk is nearly full or a segment is damaged. In these two cases, no entries are kept for nodes that lack them.

use crate::messaging::apply_scope::ApplyScope;
use crate::messaging::shard_inbox::{ShardInput, Shards};
use crate::store::disk::shared_log::WalSharedLog;
use crate::store::disk_space::{DiskSpace, Room};
use crate::store::engine_threads::applier::Applier;
use crate::store::memory_account::MemoryAccount;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;
use wal::SegmentNumber;

/// How often to check the log even if no new segment has begun: followers may have caught up meanwhile.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// A trim that is not urgent waits until the log has this many segments.
const SEGMENTS_MANY: u64 = 3;
/// Beyond this, the oldest part of the log is not kept any more for nodes that lack it. Otherwise one old entry that a
/// single node lacks would keep everything written after it.
const LOG_BYTES_MAX: u64 = 1 << 30;

/// Asks for the current view to be written again, so that the segment which holds it can be deleted. The answer is the new segment.
pub(crate) type RewriteView = oneshot::Sender<SegmentNumber>;

pub(crate) struct LogTrimmer {
    pub(crate) log: Arc<WalSharedLog>,
    /// The size of a segment once the log has grown.
    pub(crate) segment_bytes: u64,
    pub(crate) shards: Shards,
    pub(crate) applier: Applier,
    pub(crate) rewrites: mpsc::Sender<RewriteView>,
    /// Notified when the scrub has found a damaged segment.
    pub(crate) trim_all: Arc<Notify>,
    pub(crate) disk_space: watch::Receiver<DiskSpace>,
    pub(crate) memory: Arc<MemoryAccount>,
}

impl LogTrimmer {
    /// Works until the node ends.
    pub(crate) async fn run(self) {
        let mut reached = self.log.reached();
        let mut disk_space = self.disk_space.clone();
        let mut had_room = true;
        // The number of the last group of partitions that was trimmed: now, and when the last segment began.
        let (mut group, mut group_before) = (0_u32, 0);
        let mut checks = tokio::time::interval(CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let (mut scope, mut keeps_nothing) = (ApplyScope::All, false);
            // The trim is worthwhile only if the log has at least this many segments.
            let segments_min = tokio::select! {
                changed = reached.changed() => match changed {
                    // A new log begins with small segments. Each trim costs the engine a checkpoint.
                    Ok(()) if self.log.writer().counters().retained_bytes < self.segment_bytes / 2 => continue,
                    // The next groups will probably free the last segment.
                    Ok(()) if std::mem::replace(&mut group_before, group) != group => SEGMENTS_MANY,
                    Ok(()) => 2,
                    Err(_) => return std::future::pending().await,
                },
                _ = checks.tick() => SEGMENTS_MANY,
                () = self.trim_all.notified() => {
                    keeps_nothing = true;
                    1
                }
                () = room_changed(&mut disk_space, &mut had_room) => if had_room { SEGMENTS_MANY } else { 2 },
                () = self.memory.log_is_long() => {
                    if had_room && self.memory.budget().allows_groups(self.memory.used()) {
                        group = group.wrapping_add(1);
                        scope = ApplyScope::Group(group);
                    }
                    1
                }
            };
            let counters = self.log.writer().counters();
            let segments = counters.current_segment.0 - counters.first_segment.0 + 1;
            if segments >= segments_min {
                let before = *reached.borrow_and_update();
                match self.trim(before, scope, keeps_nothing).await {
                    Some(first) => tracing::debug!(%first, current = %before, "trimmed the write-ahead log"),
                    // The log or the engine failed, which ends the node.
                    None => return std::future::pending().await,
                }
            }
        }
    }

    /// Returns the first segment that is still needed, or `None` if the node is ending.
    async fn trim(&self, reached: SegmentNumber, scope: ApplyScope, keeps_nothing: bool) -> Option<SegmentNumber> {
        self.memory.trim_begins(scope);
        let checkpointed = self.shards.apply_committed(scope).await?;
        if !self.applier.checkpoint().await {
            return None;
        }
        // Metadata and view are written from here on, so they lie in `reached` or later.
        let room_before = match self.disk_space.borrow().here {
            Room::Enough if !keeps_nothing => room_before(&self.log.writer().counters()),
            _ => reached,
        };
        let trim = |done| ShardInput::TrimLog { checkpointed: checkpointed.clone(), room_before, done };
        let needed = self.shards.ask_all(trim).await?;
        self.memory.log_trimmed(scope);
        let (ask, written) = oneshot::channel();
        self.rewrites.send(ask).await.ok()?;
        let view_segment = written.await.ok()?;
        let first = needed.into_iter().flatten().chain([reached, view_segment]).min()?;
        self.log.writer().release_before(first);
        Some(first)
    }
}

/// Waits until this node's disk gets low on space, or has enough again.
async fn room_changed(disk_space: &mut watch::Receiver<DiskSpace>, had_room: &mut bool) {
    let has_room = |space: &DiskSpace| space.here == Room::Enough;
    let changed = disk_space.wait_for(|space| has_room(space) != *had_room).await.is_ok();
    if !changed {
        // The node is ending.
        std::future::pending::<()>().await;
    }
    *had_room = !*had_room;
}

/// The segment where the log would have to begin to be no longer than [`LOG_BYTES_MAX`].
fn room_before(log: &wal::WalCounters) -> SegmentNumber {
    let segments = log.current_segment.0 - log.first_segment.0 + 1;
    let fitting = segments.saturating_mul(LOG_BYTES_MAX) / log.retained_bytes.max(1);
    SegmentNumber((log.current_segment.0 + 1).saturating_sub(fitting))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a log that one old entry keeps until the disk is full, and against one that is cut without need.
    #[test]
    fn only_segments_beyond_the_limit_make_room() {
        let log = |first, current, mib: u64| wal::WalCounters {
            first_segment: SegmentNumber(first),
            current_segment: SegmentNumber(current),
            retained_bytes: mib << 20,
            ..wal::WalCounters::default()
        };
        assert!(room_before(&log(5, 5, 0)) <= SegmentNumber(5));
        assert!(room_before(&log(5, 20, 1_024)) <= SegmentNumber(5));
        assert_eq!(room_before(&log(1, 32, 2_048)), SegmentNumber(17), "16 of 32 segments fit");
        assert_eq!(room_before(&log(1, 2, 4_096)), SegmentNumber(3), "each is too long by itself");
    }
}
