//! The open snapshots of a primary. Each keeps what a key was, from the key's first change after the snapshot's position.

use crate::partition_data::PartitionData;
use crate::primary::key_expiry;
use crate::state::{State, StateDamaged};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use types::{Change, KeyRange, Lifetime, RangeQuery, RangeSnapshotId, Record, RecordKey, RecordKind, Seq, Time};

/// A snapshot ends when its reader has been silent for more than so many [`Age`](crate::Event::Age).
const SILENT_AGES_MAX: u32 = 6;
/// The memory of a snapshot without its range, and of an old value without its key and value.
const SNAPSHOT_BYTES: usize = 320;
const OLD_VALUE_BYTES: usize = 192;

#[derive(Clone, Hash, Debug, Default)]
pub(crate) struct OpenSnapshots {
    by_id: BTreeMap<RangeSnapshotId, RangeSnapshot>,
    /// The keys that entries have changed during the present event.
    unsaved: Vec<(Bytes, Seq)>,
}

#[derive(Clone, Hash, Debug)]
pub(crate) struct RangeSnapshot {
    /// What the reader still needs.
    range: KeyRange,
    /// The last entry that it shows.
    pub(crate) at: Seq,
    /// TTLs are judged by this time.
    pub(super) time: Time,
    old: BTreeMap<Bytes, OldValue>,
    bytes: usize,
    silent_ages: u32,
}

/// What a key was at a snapshot's position.
#[derive(Clone, Hash, Debug)]
pub(crate) struct OldValue {
    /// `None` if it did not exist.
    record: Option<Record>,
    pub(super) lifetime: Option<Lifetime>,
    pub(super) replaced_by: Seq,
}

impl OldValue {
    /// Copies the value, which would keep a whole entry or message in memory.
    fn read(
        data: &PartitionData,
        state: &dyn State,
        key: &Bytes,
        replaced_by: Seq,
        has_lifetimes: bool,
    ) -> Result<OldValue, StateDamaged> {
        let record = data.record_before(&RecordKey::user(key.clone()), replaced_by, state)?;
        let lifetime = match &record {
            Some(record) if has_lifetimes => key_expiry::lifetime_before(data, state, key, record.seq, replaced_by)?,
            _ => None,
        };
        let record = record.map(|Record { seq, value }| Record { seq, value: Bytes::copy_from_slice(&value) });
        Ok(OldValue { record, lifetime, replaced_by })
    }

    fn bytes(&self, key: &Bytes) -> usize {
        OLD_VALUE_BYTES + key.len() + self.record.as_ref().map_or(0, |record| record.value.len())
    }
}

/// A range that doesn't keep the message in which it has arrived.
fn copy_of(range @ KeyRange { prefix, start, end, .. }: &KeyRange) -> KeyRange {
    let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
    KeyRange { prefix: copy(prefix), start: copy(start), end: end.as_ref().map(copy), ..*range }
}

impl RangeSnapshot {
    /// `None` if the key has not changed.
    pub(crate) fn old_value(&self, key: &Bytes) -> Option<&OldValue> {
        self.old.get(key)
    }

    /// The first keys of a query that have changed, as they were. Returns one more than fit on a page, if there are more.
    pub(crate) fn first_old_records(&self, query: &RangeQuery) -> impl Iterator<Item = (&Bytes, &Record)> {
        let (least, beyond) = query.range.bounds();
        let end = beyond.map_or(Bound::Unbounded, |beyond| Bound::Excluded(beyond.max(least.clone())));
        let mut within = self.old.range((Bound::Included(least), end));
        let in_direction =
            std::iter::from_fn(move || if query.descending { within.next_back() } else { within.next() });
        let existed = in_direction.filter_map(|(key, old)| Some((key, old.record.as_ref()?)));
        existed.filter(|(key, _)| query.range.contains(key)).take(query.records_max + 1)
    }

    /// From now on, the snapshot lacks this key, which has changed.
    pub(super) fn leave_out(&mut self, key: &Bytes) {
        let record = self.old.get_mut(key).and_then(|old| old.record.take());
        self.bytes -= record.map_or(0, |record| record.value.len());
    }

    fn needs(&self, key: &Bytes, changed_by: Seq) -> bool {
        self.at < changed_by && self.range.contains(key) && !self.old.contains_key(key)
    }

    fn all_bytes(&self) -> usize {
        let KeyRange { prefix, start, end, .. } = &self.range;
        SNAPSHOT_BYTES + prefix.len() + start.len() + end.as_ref().map_or(0, Bytes::len) + self.bytes
    }
}

impl OpenSnapshots {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn begin(&mut self, id: RangeSnapshotId, range: &KeyRange, at: Seq, time: Time) {
        let snapshot =
            RangeSnapshot { range: copy_of(range), at, time, old: BTreeMap::new(), bytes: 0, silent_ages: 0 };
        self.by_id.insert(id, snapshot);
    }

    pub(crate) fn end(&mut self, id: RangeSnapshotId) {
        self.by_id.remove(&id);
    }

    pub(super) fn position_of(&self, id: RangeSnapshotId) -> Option<Seq> {
        Some(self.by_id.get(&id)?.at)
    }

    /// The snapshot that can answer a page. A late request may have opened another one with the same ID, at another position.
    pub(crate) fn of(&self, query: &RangeQuery, at: Seq) -> Option<&RangeSnapshot> {
        self.by_id.get(&query.snapshot?).filter(|it| it.at == at && it.range.covers(&query.range))
    }

    pub(super) fn get_mut(&mut self, id: RangeSnapshotId) -> Option<&mut RangeSnapshot> {
        self.by_id.get_mut(&id)
    }

    /// The reader is alive, and needs only this range. A late request can't widen it again.
    pub(super) fn keep(&mut self, id: RangeSnapshotId, range: &KeyRange) {
        let Some(snapshot) = self.by_id.get_mut(&id) else { return };
        snapshot.silent_ages = 0;
        if snapshot.range != *range && snapshot.range.covers(range) {
            let passed = snapshot.old.extract_if(.., |key, _| !range.contains(key));
            snapshot.bytes -= passed.map(|(key, old)| old.bytes(&key)).sum::<usize>();
            snapshot.range = copy_of(range);
        }
    }

    pub(crate) fn age(&mut self) {
        self.by_id.retain(|_, snapshot| {
            snapshot.silent_ages += 1;
            snapshot.silent_ages <= SILENT_AGES_MAX
        });
    }

    /// An entry with these changes is appended.
    pub(crate) fn note_changes(&mut self, changes: &[Change], seq: Seq) {
        if !self.by_id.is_empty() {
            let of_users = changes.iter().filter(|change| change.key.kind == RecordKind::User);
            self.unsaved.extend(of_users.map(|change| (change.key.name.clone(), seq)));
        }
    }

    /// Saves the old values of the keys that were noted. A snapshot that would keep more than `bytes_max` ends.
    pub(super) fn save(
        &mut self,
        data: &PartitionData,
        state: &dyn State,
        has_lifetimes: bool,
        bytes_max: usize,
    ) -> Result<(), StateDamaged> {
        for (key, seq) in std::mem::take(&mut self.unsaved) {
            if !self.by_id.values().any(|snapshot| snapshot.needs(&key, seq)) {
                continue;
            }
            let (old, key) = (OldValue::read(data, state, &key, seq, has_lifetimes)?, Bytes::copy_from_slice(&key));
            self.by_id.retain(|_, snapshot| {
                if snapshot.needs(&key, seq) {
                    snapshot.bytes += old.bytes(&key);
                    snapshot.old.insert(key.clone(), old.clone());
                }
                snapshot.bytes <= bytes_max
            });
        }
        // If the time has gone back, others may have seen keys that had expired at the opening.
        if has_lifetimes && !self.by_id.is_empty() {
            let now = state.time();
            self.by_id.values_mut().filter(|it| now.earliest_ms < it.time.earliest_ms).for_each(|it| it.time = now);
        }
        Ok(())
    }

    pub(super) fn sizes(&self) -> impl Iterator<Item = (RangeSnapshotId, usize)> {
        self.by_id.iter().map(|(id, snapshot)| (*id, snapshot.all_bytes()))
    }
}
