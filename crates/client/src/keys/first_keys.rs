//! Finds the first keys of a range. Each partition has keys from the whole range, so their pages are merged until no partition can
//! have an earlier key.

use crate::error::Error;
use crate::keys::pager::{PageSize, Pager};
use crate::keys::ranges::RangeReader;
use crate::keys::snapshot::Positions;
use crate::keys::watch::LogPosition;
use bytes::Bytes;
use types::{PageItem, PartitionId, RangePart, RangeQuery};

/// What the first pages of all partitions may have together.
const FIRST_PAGES_BYTES: usize = 4 << 20;
/// How many later pages are read at a time. Each round may make further pages unnecessary.
const ROUND_PAGES_MAX: usize = 16;

/// The first keys among those that were read, without gaps.
pub(super) struct FirstKeys {
    wanted: usize,
    bytes_max: usize,
    /// In the query's direction. They end with the one that reaches `wanted`, or that exceeds `bytes_max`.
    pub(super) items: Vec<PageItem>,
    pub(super) bytes: usize,
    /// Where each partition was when its first page was read.
    pub(super) positions: Positions,
    pub(super) pages_read: usize,
}

impl FirstKeys {
    /// Reads until `wanted` keys are certain, or more than `bytes_max`, or the whole range.
    pub(super) async fn read(
        reader: &RangeReader,
        query: RangeQuery,
        wanted: usize,
        bytes_max: usize,
    ) -> Result<FirstKeys, Error> {
        let partitions = reader.partitions_of(&query.range);
        let first_size = PageSize::share_of(wanted, FIRST_PAGES_BYTES, partitions.len());
        let mut pager = Pager::new(reader, query, &partitions, first_size);
        let mut keys = FirstKeys::new(wanted, bytes_max);
        loop {
            let parts = pager.round().await?;
            if parts.is_empty() {
                return Ok(keys);
            }
            keys.merge(parts, pager.query());
            for (partition, records_max) in keys.pages_that_matter(&pager) {
                pager.read_on(partition, records_max);
            }
        }
    }

    fn new(wanted: usize, bytes_max: usize) -> FirstKeys {
        FirstKeys { wanted, bytes_max, items: Vec::new(), bytes: 0, positions: Positions::new(), pages_read: 0 }
    }

    fn merge(&mut self, parts: Vec<RangePart>, query: &RangeQuery) {
        for RangePart { partition, page, .. } in parts {
            self.pages_read += 1;
            self.positions.entry(partition).or_insert(LogPosition { seq: page.at, boot: page.boot });
            self.items.extend(page.items);
        }
        self.items.sort_by(|one, other| query.order(&one.name, &other.name));
        self.drop_surplus();
    }

    fn drop_surplus(&mut self) {
        self.items.truncate(self.wanted);
        self.bytes = 0;
        for (index, item) in self.items.iter().enumerate() {
            self.bytes += item.bytes();
            if self.bytes > self.bytes_max {
                self.items.truncate(index + 1);
                break;
            }
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.items.len() == self.wanted || self.bytes > self.bytes_max
    }

    /// The partitions to read in the next round, each with the most records that it can contribute.
    fn pages_that_matter(&self, pager: &Pager) -> Vec<(PartitionId, usize)> {
        let mut pages = Vec::new();
        for (partition, resume) in pager.unfinished() {
            let keys_before = self.keys_through(resume, pager.query());
            let is_beyond_last_key = self.is_full() && keys_before == self.items.len();
            if !is_beyond_last_key {
                pages.push((partition, self.wanted - keys_before));
            }
            if pages.len() == ROUND_PAGES_MAX {
                break;
            }
        }
        pages
    }

    /// How many of the keys come no later than this name.
    fn keys_through(&self, name: &Bytes, query: &RangeQuery) -> usize {
        self.items.partition_point(|item| query.order(&item.name, name).is_le())
    }

    /// The names that are within both limits, and whether more follow. `wanted` must be one more than the limit.
    pub(super) fn into_names(mut self) -> (Vec<Bytes>, bool) {
        let has_more = self.is_full();
        if has_more {
            self.items.pop();
        }
        (self.items.into_iter().map(|item| item.name).collect(), has_more)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{KeyRange, Page, RangePurpose, Seq};

    /// Each key arrives on a page of its own.
    fn first_of(keys: &'static str, limit: usize, bytes_max: usize) -> (String, bool) {
        let query = RangeQuery::new(KeyRange::default(), RangePurpose::Scan);
        let mut first = FirstKeys::new(limit + 1, bytes_max);
        for key in keys.split(' ') {
            let item = PageItem { name: key.into(), seq: Seq(1), value: None, lifetime: None };
            first.merge(vec![RangePart::new(PartitionId(0), Page { items: vec![item], ..Page::default() })], &query);
        }
        assert_eq!(first.bytes, first.items.iter().map(PageItem::bytes).sum::<usize>());
        let (names, has_more) = first.into_names();
        (String::from_utf8(names.concat()).unwrap(), has_more)
    }

    /// Guards against lists with gaps: a key that does not fit ends the list, also for shorter keys after it.
    #[test]
    fn the_first_keys_have_no_gaps() {
        assert_eq!(first_of("a d g b c", 9, 99), ("abcdg".into(), false));
        assert_eq!(first_of("a d g b c", 2, 99), ("ab".into(), true));
        assert_eq!(first_of("b a", 2, 99), ("ab".into(), false));
        assert_eq!(first_of("a bbb c", 9, 3), ("a".into(), true));
        assert_eq!(first_of("c bbb a", 9, 3), ("a".into(), true));
    }
}
