//! Fills followers that need more than the log: when a snapshot begins, hurries or is given up, and what hinders it.
//!
//! `snapshot_sender.rs` makes the chunks of one snapshot.

use super::Primary;
use super::follower_progress::FollowerProgress;
use super::snapshot_sender::{ChunkTaken, Outcome, SnapshotSender};
use crate::delays::Delays;
use crate::local_replica::LocalReplica;
use crate::message::SnapshotId;
use types::{NodeId, Record, RecordKey, Seq};

/// For a follower that is being filled, the log may grow to this many times its normal limit.
const PINNED_TIMES_MAX: usize = 8;

/// P60 (moves end): why a follower is not getting any fuller.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Hindrance {
    /// It confirms nothing of what it is sent.
    Silent,
    /// The partition's writes are faster than the copy.
    Outrun,
}

/// Whether the log is too long to be kept even for followers that are being filled.
pub(super) fn is_log_overlong(local: &LocalReplica) -> bool {
    local.data.log.bytes() / PINNED_TIMES_MAX > local.settings.log_bytes_max
}

impl Primary {
    /// Begins a snapshot for a follower. This may happen before the primary serves, because it may need that follower's
    /// vote.
    pub(super) fn begin_snapshot(&mut self, local: &mut LocalReplica, to: NodeId) {
        let snapshot = SnapshotSender::begin(local, self.term, to);
        if let Some(follower) = self.follower_mut(to) {
            if follower.snapshot.is_none() && follower.snapshot_start > Seq(0) {
                // Its last snapshot was complete, but it has not caught up with the log.
                follower.note_waste(u64::MAX);
            }
            follower.begin_snapshot(snapshot);
        }
        self.advance_snapshots(local);
    }

    /// Whether most replicas could confirm a new entry without waiting for a stream or a snapshot.
    pub(super) fn has_ready_majority(&self, local: &LocalReplica) -> bool {
        let is_ready = |it: &&FollowerProgress| it.votes && it.snapshot.is_none() && local.is_up(it.node);
        1 + self.followers.iter().filter(is_ready).count() as u32 >= self.majority()
    }

    /// P59 (known cures): whether the partition needs a follower that is behind.
    pub(super) fn clients_wait(&self, local: &LocalReplica) -> bool {
        // A follower that has failed silently still has its stream. Then entries wait.
        !self.has_ready_majority(local) || self.waiting_ticks >= local.settings.resend_ticks
    }

    pub(super) fn advance_snapshots(&mut self, local: &mut LocalReplica) {
        if self.followers.iter().all(|follower| follower.snapshot.is_none()) {
            return;
        }
        let clients_wait = self.clients_wait(local);
        for follower in &mut self.followers {
            if let Some(snapshot) = &mut follower.snapshot {
                snapshot.set_urgent(local, follower.votes && clients_wait);
                snapshot.advance(local);
            }
        }
    }

    /// The driver has read a page of the state for a snapshot.
    pub(super) fn on_state_read(
        &mut self,
        local: &mut LocalReplica,
        (to, snapshot): (NodeId, SnapshotId),
        applied: Seq,
        page: Vec<(RecordKey, Record)>,
    ) {
        if let Some(sender) = self.follower_mut(to).and_then(|follower| follower.snapshot.as_mut()) {
            sender.on_state_read(local, snapshot, applied, page);
        }
        if let Some(filling) = self.follower_mut(to).and_then(|follower| follower.filling.as_mut()) {
            filling.crowded_ticks = 0;
        }
    }

    /// A follower tells how much of its snapshot it has.
    pub(super) fn on_chunk_taken(
        &mut self,
        local: &mut LocalReplica,
        from: NodeId,
        snapshot: SnapshotId,
        taken: ChunkTaken,
    ) {
        let Some(follower) = self.followers.iter_mut().find(|follower| follower.node == from) else { return };
        if follower.votes {
            // This primary may be unable to commit until the snapshot is complete. Another one would not be faster.
            self.stuck_ticks = 0;
        }
        let Some(sender) = &mut follower.snapshot else { return };
        match sender.on_chunk_taken(local, snapshot, taken) {
            Outcome::Continues => {}
            Outcome::Advances => follower.note_progress(),
            Outcome::Lost => self.begin_snapshot(local, from),
            Outcome::Complete => {
                let start = sender.start.seq;
                follower.end_snapshot(start);
                self.replicate(local);
            }
        }
    }

    pub(super) fn tick_fillings(&mut self, local: &mut LocalReplica, delays: &Delays) {
        for follower in &mut self.followers {
            // P109 (refills): while other partitions use the line, nothing is learned about this one.
            let has_pause = follower.only_waits_for_turn() && delays.grace(follower.node) > 0;
            let Some(filling) = &mut follower.filling else { continue };
            let snapshot = follower.snapshot.as_ref();
            let owes_answer = follower.wish.is_some() || snapshot.is_none_or(SnapshotSender::awaits_answer);
            let is_crowded = snapshot.is_some_and(|snapshot| !snapshot.is_reading());
            let count = |ticks: u32, goes_on: bool| if goes_on { local.settings.stuck_ticks.min(ticks + 1) } else { 0 };
            if !has_pause {
                filling.silent_ticks = count(filling.silent_ticks, owes_answer);
                filling.crowded_ticks = count(filling.crowded_ticks, is_crowded);
            }
            let data = &local.data;
            let is_too_far_behind = |snapshot: &mut SnapshotSender| {
                let holds_log_back = snapshot.start.seq < data.checkpointed.min(data.committed);
                snapshot.start.seq < data.log.trim().seq || holds_log_back && is_log_overlong(local)
            };
            if let Some(abandoned) = follower.snapshot.take_if(is_too_far_behind) {
                // The log is trimmed past the start only while the follower is away.
                if abandoned.start.seq >= data.log.trim().seq {
                    follower.note_waste(abandoned.pages);
                }
            } else if let Some(snapshot) = &mut follower.snapshot {
                snapshot.on_tick(local, delays);
            }
        }
        self.advance_snapshots(local);
    }

    /// P60 (moves end): what keeps the learner from catching up at the moment. Waiting for the limit on the rate doesn't count.
    pub(crate) fn learner_hindrance(&self, local: &LocalReplica) -> Option<Hindrance> {
        let learner = self.followers.iter().find(|follower| !follower.votes)?;
        let stuck_ticks = local.settings.stuck_ticks;
        let Some(filling) = learner.filling.as_ref().filter(|_| local.is_up(learner.node)) else {
            return (!local.is_up(learner.node) || learner.entries_timer.has_run_out()).then_some(Hindrance::Silent);
        };
        if filling.silent_ticks >= stuck_ticks {
            return Some(Hindrance::Silent);
        }
        let pages = learner.snapshot.as_ref().map_or(0, |snapshot| snapshot.pages);
        let repeats_itself = filling.wasted_pages.is_some_and(|wasted| pages <= wasted);
        let is_outrun = learner.snapshot.as_ref().is_some_and(|snapshot| snapshot.is_outrun(local));
        (repeats_itself || is_outrun || filling.crowded_ticks >= stuck_ticks).then_some(Hindrance::Outrun)
    }
}
