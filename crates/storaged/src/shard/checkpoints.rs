//! Hands committed changes to the engine, and trims the log that held them.

use super::worker::Shard;
use crate::mail::portion::Portion;
use crate::mail::shard_inbox::AppliedPositions;
use crate::shard::hosted_replica::HostedReplica;
use crate::store::disk_space::Room;
use replcore::Event;
use tokio::sync::oneshot;
use wal::SegmentNumber;

impl Shard {
    /// Whether the engine gets committed changes now.
    pub(super) fn is_hand_over_due(&self) -> bool {
        let is_due = self.backlog.is_due(self.now, self.submissions.durable());
        match self.disk.here() {
            Room::Enough => is_due,
            // At once: what waits here can't be measured, and even deletes make the engine's file longer at first.
            Room::Low => is_due || self.backlog.is_ready(),
            Room::NoneLeft => false,
        }
    }

    /// Gives the engine what is committed: everything, unless it is only the turn of some partitions.
    pub(super) fn hand_over(&mut self) {
        let asked_for = self.backlog.asked_for(self.submissions.durable());
        let portion = asked_for.unwrap_or(Portion::All);
        let mut batches = Vec::new();
        let replicas = &mut self.replicas;
        let mut take = |hosted: &mut HostedReplica| {
            let partition = hosted.replica.partition();
            if portion.includes(partition) {
                batches.extend(hosted.replica.take_apply().map(|apply| (partition, apply)));
            }
        };
        self.backlog.slots.retain(|slot| {
            let Some(hosted) = replicas.get_mut(*slot) else { return false };
            hosted.in_backlog = hosted.unapplied_bytes > 0;
            if hosted.in_backlog {
                take(hosted);
            }
            hosted.in_backlog
        });
        if asked_for.is_some() {
            // Entries without changes, such as a term's first, are not in the backlog, but they keep the log from being
            // trimmed.
            replicas.iter_mut().for_each(take);
        }
        let any = !batches.is_empty();
        if any {
            self.metrics.handed_over(batches.iter().map(|(_, apply)| apply.changes.len()).sum());
            self.context.applier.apply(batches, self.completions.clone());
        }
        let waiters = self.backlog.handed_over(any, self.now, self.submissions.durable());
        self.answer_applied(waiters);
    }

    /// Answers those who waited for the engine to have everything.
    pub(super) fn answer_applied(&self, waiters: Vec<oneshot::Sender<AppliedPositions>>) {
        for waiter in waiters {
            let positions = self.replicas.iter().map(|hosted| {
                let replica = &hosted.replica;
                (replica.partition(), (replica.meta().generation, replica.applied().seq))
            });
            // The caller may have gone.
            let _gone = waiter.send(positions.collect());
        }
    }

    /// Trims the replicas' logs as far as the engine's state is durable, and writes their metadata again. Then older segments
    /// of the write-ahead log are not needed any more.
    pub(super) fn trim(
        &mut self,
        checkpointed: &AppliedPositions,
        room_before: SegmentNumber,
        done: oneshot::Sender<Option<SegmentNumber>>,
    ) {
        self.memory.limit_history(&mut self.replicas);
        for slot in self.replicas.slots() {
            let Some(hosted) = self.replicas.get_mut(slot) else { continue };
            let oldest = hosted.segments.oldest_needed(hosted.replica.first_kept());
            let make_room = oldest.is_some_and(|oldest| oldest < room_before);
            self.trim_one(slot, checkpointed, make_room);
        }
        for slot in self.memory.long_logs(&self.replicas) {
            self.trim_one(slot, checkpointed, true);
        }
        for slot in self.replicas.slots() {
            self.step(slot, Event::WriteMeta);
        }
        // The metadata leaves with this burst. A shard without replicas has written none.
        self.submissions.await_next(self.replicas.iter().next().is_some(), done);
    }

    fn trim_one(&mut self, slot: usize, checkpointed: &AppliedPositions, make_room: bool) {
        if let Some((generation, through)) = checkpointed.get(&self.partition_at(slot)).copied() {
            self.step(slot, Event::Checkpointed { generation, through, make_room });
        }
    }

    pub(super) fn answer_trimming(&mut self) {
        let Some(trimmer) = self.submissions.take_trimmer() else { return };
        let oldest = self.replicas.iter_mut().filter_map(|hosted| {
            let first_kept = hosted.replica.first_kept();
            hosted.segments.oldest_needed(first_kept)
        });
        // The log trimmer goes only when the node ends.
        let _ended = trimmer.send(oldest.min());
    }
}
