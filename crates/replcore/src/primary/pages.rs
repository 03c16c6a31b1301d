//! Makes a page from what the driver has read of the state, and from the committed changes that the state lacked:
//!
//! ```text
//! state as of `applied`  +  changes in the overlay after `applied` up to `committed`  =  partition as of `committed`
//! ```
//!
//! P96 (snapshots of ranges): a page of a snapshot has its old values in the place of the records that have changed since.

use super::range_snapshots::RangeSnapshot;
use crate::partition_data::PartitionData;
use bytes::Bytes;
use types::{Page, PageItem, RangePurpose, RangeQuery, Record, RecordKey, Seq};

/// The size of a record on a page, in addition to its name and value.
pub(crate) const ITEM_BYTES: usize = 16;

/// What the driver has read of the state.
#[derive(Clone, Hash, Debug)]
pub(super) struct Stored {
    /// The state's last entry.
    pub(super) applied: Seq,
    /// In the query's direction.
    pub(super) records: Vec<(Bytes, Record)>,
    /// The last name that was read. `None` if the range has no more.
    pub(super) end: Option<Bytes>,
}

impl Stored {
    pub(super) fn new(applied: Seq, records: Vec<(Bytes, Record)>, ended: bool) -> Stored {
        let end = records.last().filter(|_| !ended).map(|(name, _)| name.clone());
        Stored { applied, records, end }
    }

    pub(super) fn bytes(&self) -> usize {
        self.records.iter().map(|(name, record)| name.len() + record.value.len()).sum()
    }

    /// Drops the records that are hidden, or that a committed entry has replaced or deleted since. If the first record is among them,
    /// returns the last name of that gap.
    pub(super) fn drop_outdated(&mut self, data: &PartitionData, query: &RangeQuery) -> Option<Bytes> {
        let (applied, at) = (self.applied, data.shown_by(query));
        let is_outdated = |name: &Bytes| {
            let key = RecordKey { kind: query.kind, name: name.clone() };
            data.overlay.newest_at(&key, at).is_some_and(|version| version.seq > applied)
        };
        let is_kept = |name: &Bytes| query.range.contains(name) && !(applied < at && is_outdated(name));
        let gap = self.records.iter().map(|(name, _)| name).take_while(|name| !is_kept(name)).last().cloned();
        self.records.retain(|(name, _)| is_kept(name));
        gap
    }

    /// The page as of the snapshot or else the present, and whether it has reached a limit. No record may be outdated.
    pub(super) fn page(
        &self,
        data: &mut PartitionData,
        query: &RangeQuery,
        snapshot: Option<&RangeSnapshot>,
    ) -> (Page, bool) {
        let range = self.end.as_ref().map_or_else(|| query.range.clone(), |end| query.range_through(end));
        let covered = RangeQuery { range, ..*query };
        let is_unchanged = |name: &Bytes| snapshot.is_none_or(|snapshot| snapshot.old_value(name).is_none());
        let shown = data.shown_by(query);
        let recent = data.overlay.written_between(&covered, self.applied, shown, is_unchanged);
        let present = recent.iter().chain(self.records.iter().filter(|(name, _)| is_unchanged(name)));
        let old = snapshot.into_iter().flat_map(|snapshot| snapshot.first_old_records(&covered));
        let all = present.map(|(name, record)| (name, record)).chain(old);
        let mut all: Vec<_> = all.map(|(name, record)| (name, record.seq, &record.value)).collect();
        all.sort_by(|one, other| query.order(one.0, other.0));

        // P75 (lists): the limit that users know is about keys and values.
        let item_bytes = if query.purpose == RangePurpose::List { 0 } else { ITEM_BYTES };
        let (mut items, mut bytes) = (Vec::with_capacity(all.len().min(query.records_max)), 0);
        for (name, seq, value) in &all {
            let value = (!query.names_only && value.len() <= query.bytes_max).then(|| (*value).clone());
            bytes += name.len() + value.as_ref().map_or(0, Bytes::len) + item_bytes;
            if items.len() == query.records_max || (bytes > query.bytes_max && !items.is_empty()) {
                break;
            }
            items.push(PageItem { name: (*name).clone(), seq: *seq, value, lifetime: None });
        }
        let is_cut = items.len() < all.len();
        let resume = if is_cut { items.last().map(|item| item.name.clone()) } else { self.end.clone() };
        let is_full = is_cut || items.len() == query.records_max;
        let at = snapshot.map_or(shown, |snapshot| snapshot.at);
        let draft_of = query.is_draft.then(|| data.log.last().term);
        (Page { items, at, boot: data.boot, resume, draft_of }, is_full)
    }
}
