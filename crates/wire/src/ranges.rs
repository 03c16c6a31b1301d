//! Reads of ranges, and their pages.
//!
//! `Request.scan` is a simpler way to ask for a page of one partition. It becomes a [`RangeRead`] when it arrives, and its answer
//! becomes a page again in [`page_of_scan`].

use crate::convert::{Malformed, malformed, required};
use crate::lifetimes::{lifetime_from_wire, lifetime_to_wire};
use crate::v1;
use std::collections::BTreeSet;
use types::access::Action;
use types::limits::{KEY_BYTES_MAX, PAGE_BYTES_DEFAULT, PAGE_RECORDS_MAX, RANGE_PARTITIONS_MAX, VALUE_BYTES_MAX};
use types::{
    KeyRange, ListedRange, Page, PageItem, PartitionId, RangePart, RangePurpose, RangeQuery, RangeSnapshotId, Seq, Term,
};

/// P74 (one request for each node): one query for several partitions. The first one decides where the request goes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeRead {
    pub query: RangeQuery,
    /// Each with the position from which a [check](RangePurpose::Check) looks, or at which the query's snapshot was opened.
    pub partitions: Vec<(PartitionId, Seq)>,
}

impl RangeRead {
    /// A page of one partition.
    pub fn of_partition(partition: PartitionId, query: RangeQuery) -> RangeRead {
        RangeRead { query, partitions: vec![(partition, Seq(0))] }
    }

    /// What the read does, as far as permissions are concerned.
    pub(crate) fn action(&self) -> Action<'_> {
        // Empty pages only tell how many changes the partitions have had. Watches begin with them.
        if self.query.records_max == 0 && self.query.is_for_page() && self.query.snapshot.is_none() {
            return Action::Look;
        }
        // The bounds only shorten the range.
        Action::Read(&self.query.range.prefix)
    }

    pub(crate) fn check(&self) -> Result<(), Malformed> {
        let count = self.partitions.len();
        let distinct = || self.partitions.iter().map(|(partition, _)| partition).collect::<BTreeSet<_>>().len();
        if !(1..=RANGE_PARTITIONS_MAX).contains(&count) || distinct() < count {
            return Err(malformed(format!("a read of a range names 1 to {RANGE_PARTITIONS_MAX} different partitions")));
        }
        if matches!(self.query.purpose, RangePurpose::Open | RangePurpose::Keep) && self.query.snapshot.is_none() {
            return Err(malformed("the request is about a snapshot, but names none"));
        }
        if self.query.is_draft && (self.query.purpose != RangePurpose::List || self.query.snapshot.is_some()) {
            return Err(malformed("only a list outside of a snapshot can be a draft"));
        }
        check_range(&self.query.range)
    }
}

/// # Errors
/// [`Malformed`] if the prefix or a bound is too long.
pub fn check_range(KeyRange { prefix, start, end, .. }: &KeyRange) -> Result<(), Malformed> {
    // The bound just after a key has one more byte.
    let bound_bytes = start.len().max(end.as_ref().map_or(0, |end| end.len()));
    if prefix.len() > KEY_BYTES_MAX || bound_bytes > KEY_BYTES_MAX + 1 {
        return Err(malformed(format!("the prefix or a bound is longer than any key: at most {KEY_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// The limits of a page, as a request has them.
fn page_limits(records_max: u32, bytes_max: u32) -> (usize, usize) {
    let bytes_max = if bytes_max == 0 { PAGE_BYTES_DEFAULT } else { bytes_max as usize };
    ((records_max as usize).min(PAGE_RECORDS_MAX), bytes_max.min(VALUE_BYTES_MAX))
}

impl From<KeyRange> for v1::KeyRange {
    fn from(KeyRange { prefix, start, end, hides_namespaces, hides_records }: KeyRange) -> Self {
        v1::KeyRange { prefix, start, end, hide_namespaces: hides_namespaces, with_records: !hides_records }
    }
}

fn range_from_wire(range: Option<v1::KeyRange>) -> Result<KeyRange, Malformed> {
    let v1::KeyRange { prefix, start, end, hide_namespaces, with_records } = required(range, "the range")?;
    Ok(KeyRange { prefix, start, end, hides_namespaces: hide_namespaces, hides_records: !with_records })
}

fn draft_from_wire(term: u64) -> Option<Term> {
    (term != 0).then_some(Term(term))
}

impl From<ListedRange> for v1::ListedRange {
    fn from(listed: ListedRange) -> Self {
        v1::ListedRange {
            range: Some(listed.range.into()),
            at: listed.at.0,
            draft_term: listed.draft_of.unwrap_or_default().0,
        }
    }
}

impl TryFrom<v1::ListedRange> for ListedRange {
    type Error = Malformed;

    fn try_from(listed: v1::ListedRange) -> Result<Self, Malformed> {
        Ok(ListedRange {
            range: range_from_wire(listed.range)?,
            at: Seq(listed.at),
            draft_of: draft_from_wire(listed.draft_term),
        })
    }
}

const PURPOSES: [(RangePurpose, v1::RangePurpose); 6] = [
    (RangePurpose::Scan, v1::RangePurpose::Scan),
    (RangePurpose::List, v1::RangePurpose::List),
    (RangePurpose::Count, v1::RangePurpose::Count),
    (RangePurpose::Check, v1::RangePurpose::Check),
    (RangePurpose::Open, v1::RangePurpose::Open),
    (RangePurpose::Keep, v1::RangePurpose::Keep),
];

impl From<RangeRead> for v1::ReadRange {
    fn from(RangeRead { query, partitions }: RangeRead) -> Self {
        let partition = |(id, at): (PartitionId, Seq)| v1::RangePartition { partition: id.0, at: at.0 };
        let purpose = PURPOSES.into_iter().find(|(purpose, _)| *purpose == query.purpose);
        v1::ReadRange {
            partitions: partitions.into_iter().map(partition).collect(),
            range: Some(query.range.into()),
            purpose: purpose.expect("the table has every purpose").1.into(),
            descending: query.descending,
            records_max: query.records_max as u32,
            bytes_max: query.bytes_max as u32,
            keys_only: query.names_only,
            with_lifetimes: query.with_lifetimes,
            snapshot: query.snapshot.unwrap_or_default().0,
            pause_ticks: query.pause_ticks,
            draft: query.is_draft,
        }
    }
}

impl TryFrom<v1::ReadRange> for RangeRead {
    type Error = Malformed;

    fn try_from(read: v1::ReadRange) -> Result<Self, Malformed> {
        let purpose = PURPOSES.into_iter().find(|(_, purpose)| i32::from(*purpose) == read.purpose);
        let (purpose, _) = purpose.ok_or_else(|| malformed(format!("unknown purpose {} of a read", read.purpose)))?;
        let mut query = RangeQuery::new(range_from_wire(read.range)?, purpose);
        (query.records_max, query.bytes_max) = page_limits(read.records_max, read.bytes_max);
        (query.descending, query.with_lifetimes) = (read.descending, read.with_lifetimes);
        query.names_only |= read.keys_only;
        query.snapshot = (read.snapshot != 0).then_some(RangeSnapshotId(read.snapshot));
        (query.pause_ticks, query.is_draft) = (read.pause_ticks, read.draft);
        let partitions = read.partitions.into_iter().map(|it| (PartitionId(it.partition), Seq(it.at))).collect();
        Ok(RangeRead { query, partitions })
    }
}

impl From<v1::Scan> for RangeRead {
    fn from(scan: v1::Scan) -> Self {
        let (records_max, bytes_max) = page_limits(scan.records_max, scan.bytes_max);
        let range = KeyRange { hides_records: true, ..KeyRange::of_prefix(scan.prefix) };
        let query = RangeQuery {
            records_max,
            bytes_max,
            names_only: scan.keys_only,
            with_lifetimes: scan.with_lifetimes,
            ..RangeQuery::new(range.after(&scan.after), RangePurpose::Scan)
        };
        RangeRead::of_partition(PartitionId(scan.partition), query)
    }
}

/// The answer to `Request.scan`, from the parts of its [`RangeRead`].
pub fn page_of_scan(mut parts: Vec<RangePart>) -> Option<Page> {
    parts.pop().map(|part| part.page)
}

impl From<RangePart> for v1::RangePart {
    fn from(RangePart { partition, page, count, has_changed }: RangePart) -> Self {
        v1::RangePart { partition: partition.0, page: Some(page.into()), count, changed: has_changed }
    }
}

impl From<v1::RangePart> for RangePart {
    fn from(wire: v1::RangePart) -> Self {
        let page = wire.page.unwrap_or_default().into();
        RangePart { partition: PartitionId(wire.partition), page, count: wire.count, has_changed: wire.changed }
    }
}

impl From<Page> for v1::Page {
    fn from(page: Page) -> Self {
        let item = |PageItem { name: key, seq, value, lifetime }| {
            let (ttl_ms, lease) = lifetime_to_wire(lifetime);
            let (version, value_left_out) = (seq.0, value.is_none());
            v1::Item { key, version, value_left_out, value: value.unwrap_or_default(), ttl_ms, lease }
        };
        let items = page.items.into_iter().map(item).collect();
        v1::Page {
            items,
            at: page.at.0,
            boot: page.boot.0,
            draft_term: page.draft_of.unwrap_or_default().0,
            more: page.resume.is_some(),
            resume: page.resume.unwrap_or_default(),
        }
    }
}

impl From<v1::Page> for Page {
    fn from(page: v1::Page) -> Self {
        let items = page.items.into_iter().map(|item| PageItem {
            name: item.key,
            seq: Seq(item.version),
            value: (!item.value_left_out).then_some(item.value),
            lifetime: lifetime_from_wire(item.ttl_ms, item.lease),
        });
        Page {
            items: items.collect(),
            at: Seq(page.at),
            boot: types::BootId(page.boot),
            draft_of: draft_from_wire(page.draft_term),
            resume: page.more.then_some(page.resume),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(prefix: &'static str, after: &'static str, records_max: u32) -> RangeRead {
        v1::Scan { prefix: prefix.into(), after: after.into(), records_max, ..Default::default() }.into()
    }

    /// Guards against a scan that gets everything after a permitted cursor.
    #[test]
    fn a_cursor_does_not_widen_a_scan() {
        for (prefix, after) in [("app/", "app/x"), ("", "app/x"), ("", ""), ("ap", "app/x"), ("b", "app/x")] {
            assert_eq!(scan(prefix, after, 9).action(), Action::Read(prefix.as_bytes()), "after {after:?}");
        }
        assert_eq!(scan("", "", 0).action(), Action::Look);
    }

    /// Guards against a user who pauses the writes of keys that she may not read.
    #[test]
    fn only_a_reader_may_open_a_snapshot() {
        let mut read = scan("app/", "", 0);
        (read.query.purpose, read.query.snapshot) = (RangePurpose::Open, Some(RangeSnapshotId(1)));
        assert_eq!(read.action(), Action::Read(b"app/"));
    }

    /// Guards against a page that repeats the last key of the previous page, or skips the key after it.
    #[test]
    fn a_scan_continues_right_after_its_cursor() {
        let range = scan("a", "ab", 9).query.range;
        assert_eq!([&b"ab"[..], b"ab\0", b"ac", b"b"].map(|key| range.contains(key)), [false, true, true, false]);
        assert_eq!(range.begins_after(), "ab");
    }
}
