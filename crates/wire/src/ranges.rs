//! Reads of ranges, and their pages.

use crate::convert::{Malformed, malformed, required};
use crate::lifetimes::{lifetime_from_wire, lifetime_to_wire};
use crate::v1;
use std::collections::BTreeSet;
use types::limits::{KEY_BYTES_MAX, PAGE_BYTES_DEFAULT, PAGE_RECORDS_MAX, RANGE_PARTITIONS_MAX, VALUE_BYTES_MAX};
use types::{KeyRange, ListedRange, Page, PageItem, PartitionId, RangePart, RangePurpose, RangeQuery, Seq};

/// P74 (one request for each node): one query for several partitions. The first one decides where the request goes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeRead {
    pub query: RangeQuery,
    /// Each with the position from which a [check](RangePurpose::Check) looks. Other purposes ignore that.
    pub partitions: Vec<(PartitionId, Seq)>,
}

impl RangeRead {
    pub(crate) fn check(&self) -> Result<(), Malformed> {
        let count = self.partitions.len();
        let distinct = || self.partitions.iter().map(|(partition, _)| partition).collect::<BTreeSet<_>>().len();
        if !(1..=RANGE_PARTITIONS_MAX).contains(&count) || distinct() < count {
            return Err(malformed(format!("a read of a range names 1 to {RANGE_PARTITIONS_MAX} different partitions")));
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
pub(crate) fn page_limits(records_max: u32, bytes_max: u32) -> (usize, usize) {
    let bytes_max = if bytes_max == 0 { PAGE_BYTES_DEFAULT } else { bytes_max as usize };
    ((records_max as usize).min(PAGE_RECORDS_MAX), bytes_max.min(VALUE_BYTES_MAX))
}

impl From<KeyRange> for v1::KeyRange {
    fn from(KeyRange { prefix, start, end, hides_namespaces, .. }: KeyRange) -> Self {
        v1::KeyRange { prefix, start, end, hide_namespaces: hides_namespaces }
    }
}

fn range_from_wire(range: Option<v1::KeyRange>) -> Result<KeyRange, Malformed> {
    let v1::KeyRange { prefix, start, end, hide_namespaces } = required(range, "the range")?;
    let mut range = KeyRange::of_prefix(prefix);
    (range.start, range.end, range.hides_namespaces) = (start, end, hide_namespaces);
    Ok(range)
}

impl From<ListedRange> for v1::ListedRange {
    fn from(listed: ListedRange) -> Self {
        v1::ListedRange { range: Some(listed.range.into()), at: listed.at.0 }
    }
}

impl TryFrom<v1::ListedRange> for ListedRange {
    type Error = Malformed;

    fn try_from(listed: v1::ListedRange) -> Result<Self, Malformed> {
        Ok(ListedRange::new(range_from_wire(listed.range)?, Seq(listed.at)))
    }
}

const PURPOSES: [(RangePurpose, v1::RangePurpose); 4] = [
    (RangePurpose::Scan, v1::RangePurpose::Scan),
    (RangePurpose::List, v1::RangePurpose::List),
    (RangePurpose::Count, v1::RangePurpose::Count),
    (RangePurpose::Check, v1::RangePurpose::Check),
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
        let partitions = read.partitions.into_iter().map(|it| (PartitionId(it.partition), Seq(it.at))).collect();
        Ok(RangeRead { query, partitions })
    }
}

impl From<RangePart> for v1::RangePart {
    fn from(RangePart { partition, page, count, has_changed, .. }: RangePart) -> Self {
        v1::RangePart { partition: partition.0, page: Some(page.into()), count, changed: has_changed }
    }
}

impl From<v1::RangePart> for RangePart {
    fn from(wire: v1::RangePart) -> Self {
        let mut part = RangePart::new(PartitionId(wire.partition), wire.page.unwrap_or_default().into());
        (part.count, part.has_changed) = (wire.count, wire.changed);
        part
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
            resume: page.more.then_some(page.resume),
        }
    }
}
