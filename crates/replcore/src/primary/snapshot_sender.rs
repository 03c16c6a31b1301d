//! P23 (snapshots): sends a snapshot to a replica that needs entries which are trimmed here.
//!
//! The snapshot begins at `start`, the last applied entry at that moment, and the log after it is kept. The state is
//! read page by page while writes continue. So the pages are a mixture of the state at `start` and later changes, up to
//! the last entry applied when the reading ends (`settled`). The receiver replays the log from `start`. This writes
//! every record that has changed in between again, so at `settled` its state is exact. All of these changes are
//! committed.
//!
//! P60 (moves end): the log of a long snapshot would not fit into memory. So `start` follows the applied entries, and their
//! changes go into chunks too, before any further page. Only changes of records that were already sent are needed. The other
//! records are still to be read, from a state that contains `start`.
//!
//! A few chunks are in flight at a time. They are kept until the receiver's state contains them, and repeated after a
//! broken stream. The receiver tells both how many chunks have arrived and how many its state contains, because the
//! state may be slow. A snapshot begins anew only if the receiver has restarted and lost chunks. An answer that was
//! merely delayed also reports less than is known. To tell the two apart, the sender numbers its repetitions, and
//! answers contain that number.

use super::resend_timer::ResendTimer;
use crate::delays::Delays;
use crate::effect::Effect;
use crate::local_replica::LocalReplica;
use crate::message::{Body, Chunk, SnapshotId};
use std::collections::{BTreeMap, VecDeque};
use types::{Batch, Change, EntryId, NodeId, Record, RecordKey, Seq, Term};

/// Chunks in flight at a time.
const CHUNKS_IN_FLIGHT_MAX: usize = 4;
/// The writes' lead over the pages is counted up to this many chunks, so that a faster link soon makes it up.
const LEAD_CHUNKS_MAX: usize = 4 * CHUNKS_IN_FLIGHT_MAX;

/// A snapshot on its way to one replica.
#[derive(Clone, Hash, Debug)]
pub(crate) struct SnapshotSender {
    id: SnapshotId,
    to: NodeId,
    term: Term,
    /// The log is kept after this entry.
    pub(crate) start: EntryId,
    /// `start` as the first chunk names it.
    pub(super) first_start: Seq,
    /// The receiver's state contains the first chunk. Only then may later chunks name a later `start`.
    is_first_chunk_taken: bool,
    /// The last record that was read from the state.
    after: Option<RecordKey>,
    reading: Reading,
    /// How many pages were sent.
    pub(super) pages: u64,
    /// How many more bytes clients have written than the chunks have carried, while no page was being read.
    writes_lead_bytes: usize,
    /// P59 (known cures): the partition commits nothing until this snapshot is complete.
    is_urgent: bool,
    stage: Stage,
    next_number: u64,
    /// Chunks that the receiver's state is not known to contain, in order.
    unanswered: VecDeque<Chunk>,
    /// P109 (refills): chunks from this one on wait for a turn.
    sent_before: u64,
    /// Chunks before this one have arrived, according to the last answer.
    arrived: u64,
    /// The missing chunks before this one were sent again. Until it arrives, an answer without news may be that to a duplicate.
    resent_before: Option<u64>,
    timer: ResendTimer,
    /// A chunk was repeated since the last answer.
    has_repeated: bool,
    /// How often chunks were repeated, the oldest unanswered chunk at the last repetition, and the first repetition
    /// with that same oldest chunk.
    asked: u64,
    oldest_when_asked: u64,
    first_asked: u64,
}

/// Whether the driver is reading the next page.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Reading {
    No,
    Yes,
    /// `start` had overtaken the first attempt. It waits for this one.
    Again,
}

/// What is sent next.
#[derive(Clone, Hash, Debug)]
enum Stage {
    /// Records of the state.
    Records,
    /// Remembered requests after this entry. `settled` was the last applied entry when the state was read to its end.
    Requests { after: Seq, settled: Seq },
    /// Nothing: the last chunk exists.
    Complete,
}

/// A receiver's progress; see [`Body::ChunkTaken`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkTaken {
    pub(crate) next: u64,
    pub(crate) arrived: u64,
    pub(crate) asked: u64,
}

/// What an answer means for the snapshot.
pub(super) enum Outcome {
    Continues,
    /// The receiver has more than before.
    Advances,
    /// The receiver has lost what it had.
    Lost,
    Complete,
}

impl SnapshotSender {
    /// A snapshot of what the state contains now. [`SnapshotSender::advance`] begins to read.
    pub(super) fn begin(local: &mut LocalReplica, term: Term, to: NodeId) -> SnapshotSender {
        local.snapshots_begun += 1;
        SnapshotSender {
            id: SnapshotId(local.snapshots_begun),
            to,
            term,
            start: local.data.applied,
            first_start: local.data.applied.seq,
            is_first_chunk_taken: false,
            after: None,
            reading: Reading::No,
            pages: 0,
            writes_lead_bytes: 0,
            is_urgent: false,
            stage: Stage::Records,
            next_number: 0,
            unanswered: VecDeque::new(),
            sent_before: 0,
            arrived: 0,
            resent_before: None,
            timer: ResendTimer::new(local.settings.resend_ticks),
            has_repeated: false,
            asked: 0,
            oldest_when_asked: 0,
            first_asked: 0,
        }
    }

    /// P59 (known cures): an urgent snapshot is read without a limit on its rate.
    pub(super) fn set_urgent(&mut self, local: &mut LocalReplica, is_urgent: bool) {
        if is_urgent && !self.is_urgent && self.reading == Reading::Yes {
            local.outbox.push(Effect::HurryRead { to: self.to });
        }
        self.is_urgent = is_urgent;
    }

    pub(super) fn is_reading(&self) -> bool {
        self.reading != Reading::No
    }

    /// P60 (moves end): whether the writes are faster than the link.
    ///
    /// Pages still get through then, as long as few writes concern the records before them. But they get ever rarer.
    pub(super) fn is_outrun(&self, local: &LocalReplica) -> bool {
        self.writes_lead_bytes > CHUNKS_IN_FLIGHT_MAX * local.settings.chunk_bytes_max
    }

    pub(super) fn awaits_answer(&self) -> bool {
        self.oldest() < self.sent_before
    }

    /// The sizes of the chunks that wait for a turn.
    pub(super) fn unsent_bytes(&self) -> impl Iterator<Item = usize> {
        self.unanswered.iter().filter(|chunk| chunk.number >= self.sent_before).map(Chunk::bytes)
    }

    /// Sends the chunks that wait for a turn, as far as they fit.
    pub(super) fn send_unsent(&mut self, local: &mut LocalReplica, mut bytes_max: usize) {
        let first = self.sent_before;
        for chunk in self.unanswered.iter().filter(|chunk| chunk.number >= first) {
            let Some(left) = bytes_max.checked_sub(chunk.bytes()) else { return };
            (bytes_max, self.sent_before) = (left, chunk.number + 1);
            let chunk = Chunk { asked: self.asked, ..chunk.clone() };
            local.outbox.send(self.to, self.term, Body::Chunk(Box::new(chunk)));
        }
    }

    /// The chunks that were sent, and have not arrived.
    fn missing(&self) -> impl Iterator<Item = &Chunk> {
        self.unanswered.iter().filter(|chunk| (self.arrived..self.sent_before).contains(&chunk.number))
    }

    /// Reads and sends as much as may be in flight.
    pub(super) fn advance(&mut self, local: &mut LocalReplica) {
        while self.unanswered.len() < CHUNKS_IN_FLIGHT_MAX {
            match self.stage {
                Stage::Complete => return,
                _ if self.can_move_start(local) => self.send_changes(local),
                Stage::Records if self.is_reading() => return,
                Stage::Records => self.read(local, Reading::Yes),
                Stage::Requests { after, settled } => {
                    let (records, last) =
                        local.data.requests.page(after, self.start.seq, local.settings.chunk_bytes_max);
                    self.stage = last.map_or(Stage::Complete, |after| Stage::Requests { after, settled });
                    self.send_new(local, records, Vec::new(), last.is_none().then_some(settled.max(self.start.seq)));
                }
            }
        }
    }

    fn read(&mut self, local: &mut LocalReplica, reading: Reading) {
        self.reading = reading;
        local.outbox.push(Effect::ReadState {
            to: self.to,
            snapshot: self.id,
            generation: local.data.generation,
            after: self.after.clone(),
            bytes_max: local.settings.chunk_bytes_max,
            // The first attempt has counted against the rate.
            is_urgent: self.is_urgent || reading == Reading::Again,
        });
    }

    /// Whether the receiver would lack a change of this record if no chunk had it.
    fn has_passed(&self, key: &RecordKey) -> bool {
        !matches!(self.stage, Stage::Records) || self.after.as_ref().is_some_and(|after| key <= after)
    }

    fn can_move_start(&self, local: &LocalReplica) -> bool {
        let has_sent_nothing = self.next_number == 0 && matches!(self.stage, Stage::Records);
        (self.is_first_chunk_taken || has_sent_nothing)
            && self.reading != Reading::Again
            && (local.data.log.trim().seq..local.data.applied.seq).contains(&self.start.seq)
    }

    /// P60 (moves end): moves `start` past some applied entries, and sends those of their changes that no later page will have.
    fn send_changes(&mut self, local: &mut LocalReplica) {
        let data = &local.data;
        let mut changes = BTreeMap::new();
        for entry in data.log.range(self.start.seq.next(), data.applied.seq, local.settings.message_bytes_max) {
            let batch = Batch::decode(&entry.payload).expect("an entry is decoded before it is appended");
            for Change { key, value } in batch.changes {
                if self.has_passed(&key) {
                    changes.insert(key, (entry.id.seq, value));
                } else if !self.is_reading() {
                    // A read may wait for `rebalance-rate`, which says nothing about the link.
                    self.writes_lead_bytes += key.name.len() + value.map_or(0, |value| value.len());
                }
            }
            self.start = entry.id;
        }
        self.writes_lead_bytes = self.writes_lead_bytes.min(LEAD_CHUNKS_MAX * local.settings.chunk_bytes_max);
        if changes.is_empty() {
            return;
        }
        let (mut records, mut deleted) = (Vec::new(), Vec::new());
        for (key, (seq, value)) in changes {
            match value {
                Some(value) => records.push((key, Record { seq, value })),
                None => deleted.push(key),
            }
        }
        self.send_new(local, records, deleted, None);
    }

    fn send_new(
        &mut self,
        local: &mut LocalReplica,
        records: Vec<(RecordKey, Record)>,
        deleted: Vec<RecordKey>,
        settled: Option<Seq>,
    ) {
        let (snapshot, number, start, asked) = (self.id, self.next_number, self.start, self.asked);
        if number == 0 {
            self.first_start = start.seq;
        }
        let chunk = Chunk { snapshot, number, start, records, deleted, settled, asked };
        self.next_number += 1;
        self.unanswered.push_back(chunk);
        if !local.settings.takes_turns {
            self.send_unsent(local, usize::MAX);
        }
    }

    /// The driver has read a page from a state that contained the entry `applied`. An empty page is the end.
    pub(super) fn on_state_read(
        &mut self,
        local: &mut LocalReplica,
        snapshot: SnapshotId,
        applied: Seq,
        page: Vec<(RecordKey, Record)>,
    ) {
        if self.id != snapshot || !self.is_reading() {
            return;
        }
        if applied < self.start.seq {
            // The page may lack changes that no chunk has either.
            return self.read(local, Reading::Again);
        }
        self.reading = Reading::No;
        match page.last() {
            Some((last, _)) => {
                self.after = Some(last.clone());
                self.pages += 1;
                let bytes = page.iter().map(|(key, record)| key.name.len() + record.value.len()).sum();
                self.writes_lead_bytes = self.writes_lead_bytes.saturating_sub(bytes);
                self.send_new(local, page, Vec::new(), None);
            }
            None => {
                self.stage = Stage::Requests { after: Seq(0), settled: local.data.visible_through() };
                self.writes_lead_bytes = 0;
            }
        }
        self.advance(local);
    }

    pub(super) fn on_chunk_taken(
        &mut self,
        local: &mut LocalReplica,
        snapshot: SnapshotId,
        taken: ChunkTaken,
    ) -> Outcome {
        if self.id != snapshot {
            return Outcome::Continues;
        }
        let ChunkTaken { next, arrived, .. } = taken;
        let oldest = self.oldest();
        if next < oldest {
            return if self.has_lost_chunks(&taken) { Outcome::Lost } else { Outcome::Continues };
        }
        // From now on the first chunk is never repeated, so a receiver that has restarted begins anew.
        self.is_first_chunk_taken |= next > 0;
        let after_repetition = std::mem::take(&mut self.has_repeated);
        self.timer.on_answer(after_repetition);
        let is_news = next > oldest || arrived > self.arrived;
        // This may be less than before, if the receiver has restarted.
        self.arrived = arrived.max(next);
        while self.unanswered.pop_front_if(|chunk| chunk.number < next).is_some() {}
        // No news means that a chunk arrived out of order, so one before it is missing. And if a repeated chunk was
        // missing, what was sent after it probably is, too.
        if !is_news || after_repetition {
            self.resend_missing(local);
        }
        if self.unanswered.is_empty() && matches!(self.stage, Stage::Complete) {
            return Outcome::Complete;
        }
        self.advance(local);
        if is_news { Outcome::Advances } else { Outcome::Continues }
    }

    /// The first chunk that is not answered, or the next one to be made.
    fn oldest(&self) -> u64 {
        self.unanswered.front().map_or(self.next_number, |chunk| chunk.number)
    }

    /// Whether an answer that reports too little comes from a receiver that has lost chunks, rather than being late. It
    /// does if the receiver gave it after a repetition, and more was known at that time.
    fn has_lost_chunks(&self, taken: &ChunkTaken) -> bool {
        taken.asked >= self.first_asked && taken.next < self.oldest_when_asked
    }

    /// Numbers a repetition.
    fn count_repetition(&mut self) {
        self.has_repeated = true;
        self.resent_before = None;
        self.asked += 1;
        if self.oldest_when_asked < self.oldest() {
            (self.oldest_when_asked, self.first_asked) = (self.oldest(), self.asked);
        }
    }

    /// Sends all chunks again that have not arrived, unless that was just done. Otherwise each duplicate would cause more of them.
    fn resend_missing(&mut self, local: &mut LocalReplica) {
        if self.resent_before.is_some_and(|before| self.arrived <= before) {
            return;
        }
        self.resent_before = Some(self.sent_before);
        for chunk in self.missing() {
            let chunk = Chunk { asked: self.asked, ..chunk.clone() };
            local.outbox.send(self.to, self.term, Body::Chunk(Box::new(chunk)));
        }
    }

    /// There is a new stream to the receiver. It may have restarted, and lost chunks that its state did not contain.
    pub(super) fn on_peer_up(&mut self, local: &mut LocalReplica) {
        self.timer.reset();
        self.count_repetition();
        self.arrived = self.oldest();
        if local.settings.takes_turns {
            self.sent_before = self.arrived;
        }
        self.resend_missing(local);
    }

    /// Repeats one chunk if the receiver has been silent for too long. The answer shows which others are missing.
    pub(super) fn on_tick(&mut self, local: &mut LocalReplica, delays: &Delays) {
        if !local.is_up(self.to) || !self.awaits_answer() || !self.timer.tick(delays.grace(self.to)) {
            return;
        }
        self.count_repetition();
        let chunk = Chunk { asked: self.asked, ..self.missing().next().unwrap_or(&self.unanswered[0]).clone() };
        local.outbox.send(self.to, self.term, Body::Chunk(Box::new(chunk)));
    }
}
