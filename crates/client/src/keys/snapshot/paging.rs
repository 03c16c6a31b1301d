//! The pages of one scan or count, all of one instant.
//!
//! ```text
//! first pages ─┬─ are enough ──► check ───────────────┬─ unchanged: done, or later pages from that snapshot
//!              └─ are not ─────► open a snapshot, and ┴─ changed: open a snapshot, and begin again in it
//!                                check since the first pages
//! ```

use super::opening::{Opened, positions_of};
use super::registration::Registration;
use super::source::Positions;
use crate::error::Error;
use crate::keys::pager::{PageSize, Pager};
use crate::keys::ranges::{Instants, RangeReader};
use tokio::time::Instant;
use types::{KeyRange, RangePart, RangeQuery};

pub(in crate::keys) struct Paging {
    /// For values that were too long for their pages.
    pub(in crate::keys) reader: RangeReader,
    pub(in crate::keys) pager: Pager,
    /// Pages that the pager has returned already.
    pub(in crate::keys) first: Vec<RangePart>,
    /// If it has a snapshot of its own.
    pub(in crate::keys) registration: Option<Registration>,
}

impl Paging {
    /// For a caller that wants the first `limit` keys of an ascending query.
    pub(in crate::keys) async fn begin(
        reader: &RangeReader,
        query: &RangeQuery,
        size: PageSize,
        limit: usize,
    ) -> Result<Paging, Error> {
        let partitions = reader.partitions_of(&query.range);
        let unread = |reader: RangeReader, registration| {
            let pager = Pager::new(&reader, query.clone(), &partitions, size);
            Paging { reader, pager, first: Vec::new(), registration }
        };
        let mut paging = unread(reader.clone(), None);
        if reader.instant != Instants::One {
            return Ok(paging);
        }
        let began = Instant::now();
        paging.first = paging.pager.round().await?;
        // Asked only now: a new cluster has its level once it answers.
        if !reader.has_snapshots() || paging.confirm_first_pages(limit).await? {
            return Ok(paging);
        }
        let Opened { location, registration } = reader.open_snapshot_after(&query.range, began.elapsed()).await?;
        Ok(unread(reader.in_snapshot(&location), Some(registration)))
    }

    /// Whether the first pages show one instant. If more are needed, those show the same.
    async fn confirm_first_pages(&mut self, limit: usize) -> Result<bool, Error> {
        let (query, since) = (self.pager.query(), Positions::from_iter(positions_of(&self.first)));
        if let Some(range) = deciding_range(query, &self.first, limit) {
            return Ok(since.len() == 1 || !self.reader.has_changed(range, &since, None).await?);
        }
        let Some(opened) = self.reader.try_open_snapshot(&query.range, 0, Some(&since)).await? else {
            return Ok(false);
        };
        (self.reader, self.registration) = (self.reader.in_snapshot(&opened.location), Some(opened.registration));
        self.pager.continue_with(&self.reader);
        Ok(true)
    }

    /// As [`Pager::next_of_all`].
    pub(in crate::keys) async fn next_of_all(&mut self) -> Result<Option<Vec<RangePart>>, Error> {
        if self.first.is_empty() {
            return self.pager.next_of_all().await;
        }
        self.pager.read_on_after(&self.first);
        Ok(Some(std::mem::take(&mut self.first)))
    }

    pub(in crate::keys) async fn close(&self) {
        if let Some(registration) = &self.registration {
            registration.close().await;
        }
    }
}

/// The keys on which the result depends, if these pages of all partitions have the whole result.
fn deciding_range(query: &RangeQuery, parts: &[RangePart], limit: usize) -> Option<KeyRange> {
    let read_through = parts.iter().filter_map(|part| part.page.resume.as_ref()).min();
    let items = parts.iter().flat_map(|part| &part.page.items);
    let mut certain: Vec<_> = items.filter(|item| read_through.is_none_or(|last| item.name <= *last)).collect();
    certain.sort_unstable_by_key(|item| &item.name);
    certain.truncate(limit);
    if !query.names_only && certain.iter().any(|item| item.value.is_none()) {
        return None;
    }
    match certain.last() {
        Some(last) if certain.len() == limit => Some(query.range_through(&last.name)),
        _ => read_through.is_none().then(|| query.range.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{Page, PageItem, PartitionId, RangePurpose, Seq};

    /// The end of the deciding range. A page is its keys, and ends with `…` if more follow. A capital is a key without its value.
    fn end_for(pages: [&'static str; 2], limit: usize) -> Option<String> {
        let part = |text: &'static str| {
            let keys = text.trim_end_matches('…').chars();
            let item = |key: char| PageItem {
                name: key.to_lowercase().to_string().into(),
                seq: Seq(1),
                value: key.is_lowercase().then(|| "v".into()),
                lifetime: None,
            };
            let items: Vec<PageItem> = keys.map(item).collect();
            let resume = items.last().filter(|_| text.ends_with('…')).map(|item| item.name.clone());
            RangePart::new(PartitionId(0), Page { items, resume, ..Page::default() })
        };
        let range = deciding_range(&RangeQuery::new(KeyRange::default(), RangePurpose::Scan), &pages.map(part), limit)?;
        Some(range.end.unwrap_or_default().escape_ascii().to_string())
    }

    /// Guards against a scan that reads on without a snapshot, and against a short one that opens a snapshot for nothing.
    #[test]
    fn first_pages_are_enough_only_if_they_have_the_whole_result() {
        assert_eq!(end_for(["ad", "bc"], 9).as_deref(), Some(""));
        assert_eq!(end_for(["ad", "bc…"], 3).as_deref(), Some("c\\x00"));
        assert_eq!(end_for(["ad", "bc…"], 4), None);
        assert_eq!(end_for(["aD", "bc"], 9), None);
        assert_eq!(end_for(["aD", "bc"], 2).as_deref(), Some("b\\x00"));
    }
}
