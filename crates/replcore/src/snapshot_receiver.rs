//! P23 (snapshots): receives a snapshot from the primary.
//!
//! The snapshot's records go into a new generation. Until all of it is on disk, the replica keeps its old log, votes
//! with it and reports it. Then a single log record makes the new generation the current one. If the old log contains
//! the entry at which the snapshot begins, the entries after it stay, because the replica may have voted for them in
//! the meantime.

use crate::effect::Effect;
use crate::local_replica::LocalReplica;
use crate::message::{Body, Chunk, SnapshotId};
use crate::partition_data::PartitionData;
use crate::remembered_requests::RememberedRequests;
use crate::wal_record::{Membership, PersistRecord};
use bytes::Bytes;
use types::{Batch, EntryId, Generation, NodeId, RecordKind, Seq, Term};

/// Receives one snapshot at a time.
#[derive(Clone, Hash, Debug, Default)]
pub(crate) struct SnapshotReceiver {
    snapshot: Option<Incoming>,
}

/// The snapshot that is arriving.
#[derive(Clone, Hash, Debug)]
struct Incoming {
    from: NodeId,
    term: Term,
    id: SnapshotId,
    /// The log continues after this entry, according to the last chunk that has arrived.
    start: EntryId,
    /// The generation being filled.
    generation: Generation,
    /// How many chunks have arrived, and how many of them the state contains.
    arrived: u64,
    installed: u64,
    /// The highest [`Chunk::asked`] seen.
    asked: u64,
    /// The state's records of remembered requests.
    requests: Vec<(Bytes, Bytes)>,
    /// See [`Chunk::settled`]. Known once the last chunk has arrived.
    settled: Option<Seq>,
}

impl Incoming {
    fn progress(&self) -> Body {
        chunk_taken(self.id, self.installed, self.arrived, self.asked)
    }
}

fn chunk_taken(snapshot: SnapshotId, next: u64, arrived: u64, asked: u64) -> Body {
    Body::ChunkTaken { snapshot, next, arrived, asked }
}

impl SnapshotReceiver {
    /// A chunk from the primary of the promised term.
    pub(crate) fn on_chunk(&mut self, local: &mut LocalReplica, from: NodeId, term: Term, chunk: Chunk) {
        if chunk.start.seq <= local.data.committed {
            // The snapshot contains nothing new.
            self.abandon(local);
            let body = Body::Mismatch { last: local.data.log.last(), committed: local.data.committed };
            return local.outbox.send_when_persisted(from, term, body);
        }
        let is_newer = |s: &Incoming| s.from == from && s.term == term && s.id.0 > chunk.snapshot.0;
        if self.snapshot.as_ref().is_some_and(is_newer) {
            return; // a late chunk of an earlier snapshot
        }
        let is_known = |s: &Incoming| (s.from, s.term, s.id) == (from, term, chunk.snapshot);
        if !self.snapshot.as_ref().is_some_and(is_known) {
            if chunk.number > 0 {
                return local.outbox.send_when_persisted(from, term, chunk_taken(chunk.snapshot, 0, 0, chunk.asked));
            }
            self.begin(local, from, term, &chunk);
        }
        let Some(snapshot) = &mut self.snapshot else { return };
        snapshot.asked = snapshot.asked.max(chunk.asked);
        if chunk.number != snapshot.arrived {
            // A repeated chunk, or one before it is missing.
            let body = snapshot.progress();
            return local.outbox.send_when_persisted(from, term, body);
        }
        if snapshot.settled.is_some() {
            return;
        }
        snapshot.arrived += 1;
        (snapshot.start, snapshot.settled) = (chunk.start, chunk.settled);
        let requests = chunk.records.iter().filter(|(key, _)| key.kind == RecordKind::Requests);
        snapshot.requests.extend(requests.map(|(key, record)| (key.name.clone(), record.value.clone())));
        // The log must know the generation before the state has data of it.
        local.outbox.push_when_persisted(Effect::Install {
            generation: snapshot.generation,
            number: chunk.number,
            records: chunk.records,
            deleted: chunk.deleted,
            start: chunk.settled.map(|_| snapshot.start),
        });
    }

    fn begin(&mut self, local: &mut LocalReplica, from: NodeId, term: Term, chunk: &Chunk) {
        self.abandon(local);
        self.snapshot = Some(Incoming {
            from,
            term,
            id: chunk.snapshot,
            start: chunk.start,
            generation: local.new_generation(),
            arrived: 0,
            installed: 0,
            asked: chunk.asked,
            requests: Vec::new(),
            settled: None,
        });
        local.persist_meta();
    }

    /// The state contains this chunk. If it was the last one, the whole generation is on disk.
    pub(crate) fn on_installed(&mut self, local: &mut LocalReplica, generation: Generation, number: u64) {
        let Some(snapshot) = self.snapshot.as_mut().filter(|s| s.generation == generation) else { return };
        snapshot.installed = number + 1;
        let (from, term, progress) = (snapshot.from, snapshot.term, snapshot.progress());
        if snapshot.installed == snapshot.arrived
            && let Some(settled) = snapshot.settled
        {
            self.switch_generations(local, settled);
        }
        local.outbox.send_when_persisted(from, term, progress);
    }

    /// Makes the new generation the current one.
    fn switch_generations(&mut self, local: &mut LocalReplica, settled: Seq) {
        let Some(Incoming { term, start, generation, requests, .. }) = self.snapshot.take() else { return };
        // P8 (the primary obeys its own promise): a snapshot of an earlier term is not used either.
        let is_current =
            local.membership == Membership::Member && local.promised == term && start.seq > local.data.committed;
        let requests = RememberedRequests::recover(&requests).ok().filter(|_| is_current);
        let Some(requests) = requests else { return local.delete_generation(generation) };
        let later_entries = if local.data.log.contains(start) {
            let end = local.data.log.last().seq;
            local.data.log.range(start.seq.next(), end, usize::MAX)
        } else {
            Vec::new()
        };
        let data = PartitionData::new(generation, start, settled, requests);
        let old = std::mem::replace(&mut local.data, data);
        local.outbox.truncate_log(later_entries.last().map_or(Seq(0), |entry| entry.id.seq));
        let keeps_log = !later_entries.is_empty();
        for entry in later_entries {
            let batch = Batch::decode(&entry.payload).expect("an entry is decoded before it is appended");
            local.data.append(entry, batch);
        }
        if keeps_log {
            local.persist_meta();
        } else {
            local.outbox.drop_messages();
            let meta = local.meta();
            local.outbox.persist(PersistRecord::Reset(meta));
        }
        local.outbox.log_is_durable_when_persisted(start.seq);
        local.delete_generation(old.generation);
    }

    /// Gives up a snapshot that begins at or before the last committed entry.
    pub(crate) fn abandon_if_outdated(&mut self, local: &mut LocalReplica) {
        if self.snapshot.as_ref().is_some_and(|snapshot| snapshot.start.seq <= local.data.committed) {
            self.abandon(local);
        }
    }

    /// Gives up the snapshot, and deletes what the state contains of it.
    pub(crate) fn abandon(&mut self, local: &mut LocalReplica) {
        if let Some(snapshot) = self.snapshot.take() {
            local.delete_generation(snapshot.generation);
        }
    }
}
