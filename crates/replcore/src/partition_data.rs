//! The data of a partition on this node: the log, and everything that follows from it.
//!
//! An entry is appended first, then committed, and then applied to the state:
//!
//! ```text
//! trimmed │ in the state │ committed, in the overlay │ may be truncated
//!         ▲              ▲                           ▲                 ▲
//!         trim point     applied                     committed         end of the log
//! ```
//!
//! P1 (committed state only): only committed entries reach the state, and only entries after `committed` are truncated.

use crate::effect::Apply;
use crate::log::Log;
use crate::overlay::Overlay;
use crate::remembered_requests::RememberedRequests;
use crate::state::{State, StateDamaged};
use crate::wal_record::{MalformedRecord, ReplicaMeta};
use bytes::Bytes;
use types::{
    Batch, BootId, Entry, EntryId, Generation, ListedRange, Page, RangeQuery, Record, RecordKey, RecordKind, Seq,
};

/// See [`handed_out`].
const COPIED_BYTES_MAX: usize = 512;

/// One generation of a partition's data.
#[derive(Clone, Hash, Debug)]
pub(crate) struct PartitionData {
    /// Identifies this generation among all that this node has had.
    pub(crate) generation: Generation,
    pub(crate) log: Log,
    /// The last entry known to be committed.
    pub(crate) committed: Seq,
    /// Every replica has the log on disk up to here.
    pub(crate) held_by_all: Seq,
    /// The changes after `applied`.
    pub(crate) overlay: Overlay,
    pub(crate) requests: RememberedRequests,
    /// The last entry that the state contains.
    pub(crate) applied: EntryId,
    /// The last entry of the changes that are being applied.
    applying: Option<EntryId>,
    /// The state on disk contains everything up to this entry.
    pub(crate) checkpointed: Seq,
    /// See [`ReplicaMeta::settled`].
    pub(crate) settled: Seq,
    /// The boot ID of the last term that this replica has begun as the primary.
    pub(crate) boot: BootId,
}

impl PartitionData {
    /// The data that a log and a state on disk contain.
    pub(crate) fn recover(
        meta: &ReplicaMeta,
        log: Vec<Entry>,
        applied: EntryId,
        requests: RememberedRequests,
    ) -> Result<PartitionData, MalformedRecord> {
        let mut data = PartitionData {
            generation: meta.generation,
            log: Log::new(meta.trim, log),
            committed: meta.committed,
            held_by_all: meta.trim.seq,
            overlay: Overlay::default(),
            requests,
            applied,
            applying: None,
            checkpointed: meta.trim.seq,
            settled: meta.settled,
            boot: BootId::UNKNOWN,
        };
        let end = data.log.last().seq;
        for entry in data.log.range(applied.seq.next(), end, usize::MAX) {
            let batch = Batch::decode(&entry.payload)?;
            data.requests.append(entry.id.seq, &batch);
            data.overlay.append(entry.id.seq, batch.changes);
        }
        data.requests.commit(data.committed);
        Ok(data)
    }

    /// The data of a state that contains everything up to `start`, with an empty log.
    pub(crate) fn new(
        generation: Generation,
        start: EntryId,
        settled: Seq,
        requests: RememberedRequests,
    ) -> PartitionData {
        PartitionData {
            generation,
            log: Log::new(start, Vec::new()),
            committed: start.seq,
            held_by_all: start.seq,
            overlay: Overlay::default(),
            requests,
            applied: start,
            applying: None,
            checkpointed: start.seq,
            settled,
            boot: BootId::UNKNOWN,
        }
    }

    /// Appends an entry with its decoded payload.
    pub(crate) fn append(&mut self, entry: Entry, batch: Batch) {
        let seq = entry.id.seq;
        self.log.push(entry);
        self.requests.append(seq, &batch);
        self.overlay.append(seq, batch.changes);
    }

    /// Removes all entries from `from` on.
    pub(crate) fn truncate(&mut self, from: Seq) {
        assert!(from > self.committed, "truncation from {from}, but {} is committed", self.committed);
        for entry in self.log.truncate(from) {
            let batch = Batch::decode(&entry.payload).expect("an entry is decoded before it is appended");
            self.overlay.remove(entry.id.seq, &batch);
        }
        self.requests.truncate(from);
        // Other entries will take their place, and no replica has those yet.
        self.held_by_all = self.held_by_all.min(from.before());
    }

    /// Moves `committed` forward, but not beyond the end of the log.
    pub(crate) fn commit_through(&mut self, seq: Seq) {
        let seq = seq.min(self.log.last().seq);
        if seq > self.committed {
            self.committed = seq;
            self.requests.commit(seq);
        }
    }

    // ------------------------------------------------------------------------------------------ reading

    /// P12 (conditions see appended entries): the record as of the end of the log. The seq is that of the entry that
    /// wrote or deleted it, or 0 if that entry is applied.
    pub(crate) fn newest(&self, key: &RecordKey, state: &dyn State) -> Result<(Option<Record>, Seq), StateDamaged> {
        if let Some(version) = self.overlay.newest(key) {
            let record = version.value.clone().map(|value| Record { seq: version.seq, value });
            return Ok((record, version.seq));
        }
        Ok((state.get(self.generation, key)?, Seq(0)))
    }

    /// As [`PartitionData::newest`], but only the record's version.
    pub(crate) fn newest_version(
        &self,
        key: &RecordKey,
        state: &dyn State,
    ) -> Result<(Option<Seq>, Seq), StateDamaged> {
        match self.overlay.newest(key) {
            Some(version) => Ok((version.value.is_some().then_some(version.seq), version.seq)),
            None => Ok((state.version(self.generation, key)?, Seq(0))),
        }
    }

    /// The record as of the last committed entry.
    pub(crate) fn committed_record(&self, key: &RecordKey, state: &dyn State) -> Result<Option<Record>, StateDamaged> {
        match self.overlay.newest_at(key, self.committed) {
            Some(version) => {
                Ok(version.value.as_ref().map(|value| Record { seq: version.seq, value: handed_out(value) }))
            }
            None => state.get(self.generation, key),
        }
    }

    /// The record as it was before an entry that is not committed yet.
    pub(crate) fn record_before(
        &self,
        key: &RecordKey,
        seq: Seq,
        state: &dyn State,
    ) -> Result<Option<Record>, StateDamaged> {
        match self.overlay.newest_at(key, seq.before()) {
            Some(version) => Ok(version.value.clone().map(|value| Record { seq: version.seq, value })),
            None => state.get(self.generation, key),
        }
    }

    /// As [`PartitionData::committed_record`], but only the record's version.
    pub(crate) fn committed_version(&self, key: &RecordKey, state: &dyn State) -> Result<Option<Seq>, StateDamaged> {
        match self.overlay.newest_at(key, self.committed) {
            Some(version) => Ok(version.value.is_some().then_some(version.seq)),
            None => state.version(self.generation, key),
        }
    }

    /// The last entry that a page of the present shows.
    pub(crate) fn shown_by(&self, query: &RangeQuery) -> Seq {
        if query.is_draft { self.log.last().seq } else { self.committed }
    }

    /// A page that only tells the position.
    pub(crate) fn empty_page(&self, resume: Option<Bytes>) -> Page {
        Page { items: Vec::new(), at: self.committed, boot: self.boot, resume, draft_of: None }
    }

    /// The first entry up to `through` that changes a key of a range after it was listed. If such an entry may be gone, the
    /// range counts as changed by entry 0.
    pub(crate) fn first_change(&self, ranges: &[ListedRange], through: Seq) -> Option<Seq> {
        let first_in = |ListedRange { range, at, draft_of }: &ListedRange| {
            // P102 (drafts): in another term, other entries may have taken the place of those that it has shown.
            let is_replaced = draft_of.is_some_and(|term| term != self.log.last().term);
            let entries = self.log.following(*at, through, range).ok().filter(|_| *at <= through && !is_replaced);
            let Some(mut entries) = entries else { return Some(Seq(0)) };
            let changes_range = |entry: &&Entry| {
                let batch = Batch::decode(&entry.payload).expect("an entry is decoded before it is appended");
                batch
                    .changes
                    .iter()
                    .any(|change| change.key.kind == RecordKind::User && range.contains(&change.key.name))
            };
            entries.find(changes_range).map(|entry| entry.id.seq)
        };
        ranges.iter().filter_map(first_in).min()
    }

    // ------------------------------------------------------------------------------------------ the state

    /// The next committed changes for the state, in [runs](Overlay::runs) of about `records_max` records. Empty if there are none
    /// or the last ones are still being applied.
    pub(crate) fn take_apply(&mut self, durable: Seq, records_max: usize) -> Vec<Apply> {
        // P9 (commit by majority): an entry is applied only when it is in this node's own log on disk.
        let Some(through) = self.log.id_at(self.committed.min(durable)) else { return Vec::new() };
        if self.applying.is_some() || through.seq <= self.applied.seq {
            return Vec::new();
        }
        self.applying = Some(through);
        let mut after = self.applied.seq;
        let runs = self.overlay.runs(through.seq, records_max).into_iter().map(|(last, mut changes)| {
            self.requests.store(std::mem::replace(&mut after, last), last, &mut changes);
            let through = self.log.id_at(last).expect("the log has every entry that is not applied");
            Apply { generation: self.generation, through, changes }
        });
        runs.collect()
    }

    /// The state contains the changes up to `through`. Ignored if they belong to an older generation, or if more runs follow.
    pub(crate) fn on_applied(&mut self, generation: Generation, through: EntryId) {
        if generation == self.generation && self.applying == Some(through) {
            self.applying = None;
            self.applied = through;
            self.overlay.applied(through.seq);
        }
    }

    /// The last entry whose changes a reader of the state may find there now.
    pub(crate) fn visible_through(&self) -> Seq {
        self.applying.unwrap_or(self.applied).seq.max(self.settled)
    }
}

/// A short value is copied. Its reader needs the bytes anyway, while the count of their owners lies elsewhere in memory.
fn handed_out(value: &Bytes) -> Bytes {
    if value.len() <= COPIED_BYTES_MAX { Bytes::copy_from_slice(value) } else { value.clone() }
}
