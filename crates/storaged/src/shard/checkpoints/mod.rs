//! Hands committed changes to the engine, and trims the log that held them.

pub(super) mod state;

use super::worker::Shard;
use crate::messaging::apply_scope::ApplyScope;
use crate::messaging::shard_inbox::{AppliedPositions, PersistedRecords};
use crate::shard::hosted_replica::HostedReplica;
use crate::store::disk::segment_index::SegmentIndex;
use crate::store::disk_space::Room;
use engine::Keyspace;
use replcore::Event;
use state::{Checkpoints, Trimmer, Waiter};
use types::EntryId;
use wal::SegmentNumber;

/// P61 (large partitions): about how many records of one partition the engine changes in one call. Sled keeps some KiB for each
/// change until the call ends, and its readers wait. With fewer, rewrites of a key would merge less often.
const RECORDS_PER_RUN: usize = 4 * engine::CHANGES_PER_CALL;

impl Shard {
    pub(super) fn apply_committed(&mut self, scope: ApplyScope, done: Waiter) {
        // Records that are not submitted yet belong to the next submission, and their entries may be committed already.
        let submission = self.checkpoints.submitted + u64::from(self.output.has_records());
        self.checkpoints.backlog.ask(submission, scope, done);
    }

    pub(super) fn on_persisted(&mut self, segment: SegmentNumber, records: Vec<PersistedRecords>) {
        self.checkpoints.durable += 1;
        for PersistedRecords { partition, through, highest, reset } in records {
            let slot = self.slot_of(partition);
            if let Some(hosted) = self.replicas.get_mut(slot) {
                if reset {
                    hosted.segments = SegmentIndex::default();
                }
                if let Some(highest) = highest {
                    hosted.segments.written(segment, highest);
                }
            }
            self.step(slot, Event::Persisted { through });
        }
        self.answer_trimming();
    }

    pub(super) fn on_applied(&mut self, applied: Vec<(Keyspace, EntryId)>) {
        for (Keyspace { partition, generation }, through) in applied {
            self.step(self.slot_of(partition), Event::Applied { generation, through });
        }
        let waiters = self.checkpoints.backlog.applied();
        self.answer_applied(waiters);
    }

    /// Whether the engine gets committed changes now.
    pub(super) fn is_hand_over_due(&self) -> bool {
        let is_due = self.checkpoints.backlog.is_due(self.now, self.checkpoints.durable);
        match self.disk.here() {
            Room::Enough => is_due || (self.expiry.pace.has_full_batch() && self.checkpoints.backlog.is_ready()),
            // Hand over at once. The disk space that waiting changes need can't be measured, and even deletes make the engine's
            // file longer at first.
            Room::Low => is_due || self.checkpoints.backlog.is_ready(),
            // P63 (honest repairs): the log can be trimmed only after a hand-over.
            Room::NoneLeft => self.disk.is_only_log_full() && (is_due || self.checkpoints.backlog.is_ready()),
        }
    }

    /// Gives the engine what is committed: everything, unless only one group of partitions is asked for.
    pub(super) fn hand_over(&mut self) {
        let asked_for = self.checkpoints.backlog.asked_for(self.checkpoints.durable);
        let scope = asked_for.unwrap_or(ApplyScope::All);
        let mut batches = Vec::new();
        let replicas = &mut self.replicas;
        let mut take = |hosted: &mut HostedReplica| {
            let partition = hosted.replica.partition();
            if scope.includes(partition) {
                let runs = hosted.replica.take_apply_in_runs(RECORDS_PER_RUN);
                batches.extend(runs.into_iter().map(|apply| (partition, apply)));
            }
        };
        self.checkpoints.backlog.slots.retain(|slot| {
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
        self.expiry.pace.handed_over();
        let any = !batches.is_empty();
        if any {
            self.metrics.handed_over(batches.iter().map(|(_, apply)| apply.changes.len()).sum());
            self.context.applier.apply(batches, self.completions.clone());
        }
        let waiters = self.checkpoints.backlog.handed_over(any, self.now, self.checkpoints.durable);
        self.answer_applied(waiters);
    }

    /// Sends each waiter the applied positions of all replicas.
    fn answer_applied(&self, waiters: Vec<Waiter>) {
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
    pub(super) fn trim(&mut self, checkpointed: &AppliedPositions, room_before: SegmentNumber, done: Trimmer) {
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
        // The metadata is submitted with this burst. A shard without replicas has written none.
        let awaited = if self.replicas.iter().next().is_some() { self.checkpoints.submitted + 1 } else { 0 };
        self.checkpoints.trimming = Some((awaited, done));
    }

    fn trim_one(&mut self, slot: usize, checkpointed: &AppliedPositions, make_room: bool) {
        if let Some((generation, through)) = checkpointed.get(&self.partition_at(slot)).copied() {
            self.step(slot, Event::Checkpointed { generation, through, make_room });
        }
    }

    /// Answers the log trimmer, once the replicas' metadata is durable.
    pub(super) fn answer_trimming(&mut self) {
        let Checkpoints { trimming, durable, .. } = &mut self.checkpoints;
        let Some((_, trimmer)) = trimming.take_if(|(awaited, _)| awaited <= durable) else { return };
        let oldest = self.replicas.iter_mut().filter_map(|hosted| {
            let first_kept = hosted.replica.first_kept();
            hosted.segments.oldest_needed(first_kept)
        });
        // The log trimmer ends only when the node ends.
        let _ended = trimmer.send(oldest.min());
    }
}
