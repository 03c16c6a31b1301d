//! The start of a watch: the current positions of its partitions, or their current values.

use super::cursor::LogPosition;
use super::events::{EventBatch, WatchEvent};
use super::queue;
use super::target::WatchTarget;
use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::outcome::Found;
use crate::keys::pager::{PageSize, Pager};
use crate::keys::ranges::RangeReader;
use crate::keys::scan::{PAGE_RECORDS_WITH_LIFETIMES, Scan, ScanItem, ScanOptions};
use crate::keys::snapshot::Restarts;
use bytes::Bytes;
use std::time::Duration;
use types::limits::PAGE_RECORDS_MAX;
use types::{BootId, ErrorCode, KeyRange, Page, PageItem, PartitionId, RangePart, RangePurpose, RangeQuery, Seq};

/// The most values that a partition can have to start together with the others.
const SIZE_TOGETHER: PageSize = PageSize { records: 32, bytes: 16 << 10 };

/// The values of a scan are reported in batches of about this size. Each counts its key, its value and an overhead.
const BATCH_BYTES: usize = 256 << 10;
const OVERHEAD_BYTES: usize = 64;

/// A page of initial values: it includes all changes up to `at` of keys up to `end`.
#[derive(Clone, PartialEq, Eq, Debug)]
struct PageRange {
    /// `None` if the page reaches to the last key.
    end: Option<Bytes>,
    at: Seq,
}

/// The pages that were read while the partition changed; see the [module](crate::keys::watch).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct InitialPages(Vec<PageRange>);

impl InitialPages {
    fn add(&mut self, page: &Page) {
        self.0.push(PageRange { end: page.resume.clone(), at: page.at });
    }

    /// Whether the initial values already include this change.
    pub(super) fn include(&self, key: &[u8], version: Seq) -> bool {
        let page = self.0.iter().find(|page| page.end.as_ref().is_none_or(|end| *key <= **end));
        page.is_some_and(|page| version <= page.at)
    }

    /// Forgets the pages once all changes that they include were skipped.
    pub(super) fn reported_through(&mut self, through: Seq) {
        if self.0.last().is_some_and(|last| last.at <= through) {
            self.0.clear();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Where to subscribe, and which of the following changes were already reported.
#[derive(Debug)]
pub(super) struct StartPosition {
    pub(super) after: LogPosition,
    pub(super) pages: InitialPages,
}

impl StartPosition {
    fn at(seq: Seq, boot: BootId) -> StartPosition {
        StartPosition { after: LogPosition { seq, boot }, pages: InitialPages::default() }
    }
}

/// Asks for the current values of a range.
fn values_in(range: KeyRange, with_lifetimes: bool) -> RangeQuery {
    let records_max = if with_lifetimes { PAGE_RECORDS_WITH_LIFETIMES } else { PAGE_RECORDS_MAX };
    RangeQuery { records_max, with_lifetimes, ..RangeQuery::new(range, RangePurpose::Scan) }
}

/// Asks the partition for its current position.
pub(super) async fn current_position(client: &Client, partition: PartitionId) -> Result<StartPosition, Error> {
    let page = client.range_reader().page(partition, RangeQuery::position()).await?;
    Ok(StartPosition::at(page.at, page.boot))
}

/// Starts many partitions with one request for each node. With a `prefix`, it also reports their current values. A partition that
/// has many of those gets no position, and has to start alone.
pub(super) async fn start_together(
    client: &Client,
    partitions: &[PartitionId],
    (prefix, with_lifetimes): (Option<Bytes>, bool),
    batches: &queue::Sender,
) -> Result<Vec<(PartitionId, Option<StartPosition>)>, Error> {
    let reader = client.range_reader();
    let wants_values = prefix.is_some();
    let query = match prefix {
        Some(prefix) => values_in(reader.range_of(prefix), with_lifetimes),
        None => RangeQuery::position(),
    };
    let mut pager = Pager::new(&reader, query, partitions, SIZE_TOGETHER);
    let mut started = Vec::with_capacity(partitions.len());
    for RangePart { partition, page, .. } in pager.round().await? {
        let has_all_values = page.resume.is_none() && page.items.iter().all(|item| item.value.is_some());
        if wants_values && !has_all_values {
            started.push((partition, None));
            continue;
        }
        if !page.items.is_empty() {
            report(batches, partition, present_events(&reader, page.items).await?).await;
        }
        started.push((partition, Some(StartPosition::at(page.at, page.boot))));
    }
    Ok(started)
}

/// Reports the values that a prefix has at one instant, and starts all its partitions there.
pub(super) async fn start_at_one_instant(
    client: &Client,
    partitions: &[PartitionId],
    (prefix, with_lifetimes): (Bytes, bool),
    batches: &queue::Sender,
) -> Result<Vec<(PartitionId, Option<StartPosition>)>, Error> {
    let mut restarts = Restarts::new(&client.range_reader());
    loop {
        let mut scan = client.scan(ScanOptions { prefix: prefix.clone(), with_lifetimes, ..ScanOptions::default() });
        let mut has_reported = false;
        let Err(error) = report_scan(&mut scan, batches, &mut has_reported).await else {
            let start =
                |(partition, at): (PartitionId, LogPosition)| (partition, Some(StartPosition::at(at.seq, at.boot)));
            return Ok(scan.positions().into_iter().map(start).collect());
        };
        restarts.after(error).await?;
        for &partition in partitions.iter().filter(|_| has_reported) {
            report(batches, partition, vec![WatchEvent::Restarted { partition }]).await;
        }
    }
}

async fn report_scan(scan: &mut Scan, batches: &queue::Sender, has_reported: &mut bool) -> Result<(), Error> {
    loop {
        let (mut events, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(ScanItem { key, value, version, lifetime }) = scan.next().await?
        {
            bytes += OVERHEAD_BYTES + key.len() + value.len();
            events.push(WatchEvent::Present { key, value, version, lifetime });
        }
        if events.is_empty() {
            return Ok(());
        }
        // The batch moves no cursor, so its partition doesn't matter.
        report(batches, PartitionId::default(), events).await;
        *has_reported = true;
    }
}

/// Starts a partition, however long it is unavailable.
pub(super) async fn insist<F: Future<Output = Result<StartPosition, Error>>>(
    start: impl Fn() -> F,
) -> Result<StartPosition, Error> {
    loop {
        match start().await {
            Err(error) if !matches!(error, Error::NotDone { code: ErrorCode::Refused, .. }) => {}
            outcome => return outcome,
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// One page of values with their lifetimes, and where the next one begins.
pub(super) async fn next_values(
    client: &Client,
    partition: PartitionId,
    after: Bytes,
) -> Result<(Vec<WatchEvent>, Option<Bytes>), Error> {
    let reader = client.range_reader();
    let query = values_in(KeyRange::default().after(&after), true);
    let page = reader.page(partition, query).await?;
    Ok((present_events(&reader, page.items).await?, page.resume))
}

/// Reports the heads of etcd namespaces.
pub(super) async fn report_heads(
    client: &Client,
    partition: PartitionId,
    batches: &queue::Sender,
) -> Result<StartPosition, Error> {
    let (after, heads) = client.heads_in(partition).await?;
    let present = |(key, Found { value, version })| WatchEvent::Present { key, value, version, lifetime: None };
    report(batches, partition, heads.into_iter().map(present).collect()).await;
    Ok(StartPosition::at(after, BootId::UNKNOWN))
}

/// Reports the current values.
pub(super) async fn report_current_values(
    client: &Client,
    target: &WatchTarget,
    partition: PartitionId,
    with_lifetimes: bool,
    batches: &queue::Sender,
) -> Result<StartPosition, Error> {
    let reader = client.range_reader();
    let query = match target {
        WatchTarget::Key(key) => RangeQuery { with_lifetimes, ..RangeQuery::of_key(key.clone()) },
        WatchTarget::Prefix(prefix) => values_in(reader.range_of(prefix.clone()), with_lifetimes),
    };
    let mut pager = Pager::new(&reader, query, &[partition], PageSize::FULL);
    let mut pages = InitialPages::default();
    let mut first_position = None;
    while let Some(parts) = pager.next_of_all().await? {
        for RangePart { page, .. } in parts {
            first_position.get_or_insert(LogPosition { seq: page.at, boot: page.boot });
            pages.add(&page);
            report(batches, partition, present_events(&reader, page.items).await?).await;
        }
        // A page with the one key is full, so it doesn't say that it is the last.
        if matches!(target, WatchTarget::Key(_)) {
            break;
        }
    }
    let after = first_position.unwrap_or_default();
    pages.reported_through(after.seq);
    Ok(StartPosition { after, pages })
}

/// The events for the keys of a page. A value that did not fit into the page is fetched now. If it has changed since, its event
/// is left out, because the change will be reported.
async fn present_events(reader: &RangeReader, items: Vec<PageItem>) -> Result<Vec<WatchEvent>, Error> {
    let mut events = Vec::with_capacity(items.len());
    for mut item in items {
        if item.value.is_none() {
            item.value = reader.long_value(&item).await?;
        }
        if let PageItem { name: key, seq: version, value: Some(value), lifetime } = item {
            events.push(WatchEvent::Present { key, value, version, lifetime });
        }
    }
    Ok(events)
}

async fn report(batches: &queue::Sender, partition: PartitionId, events: Vec<WatchEvent>) {
    // Fails if the watch was dropped. Then this task is about to end, too.
    let _dropped = batches.send(Ok(EventBatch { partition, events, complete_through: None })).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against changes that are reported twice or not at all.
    #[test]
    fn a_change_is_skipped_only_if_its_page_includes_it() {
        let mut pages = InitialPages::default();
        for (resume, at) in [(Some("f"), 5), (Some("p"), 8), (None, 9)] {
            pages.add(&Page { at: Seq(at), resume: resume.map(Bytes::from), ..Page::default() });
        }
        for (key, seq, included) in [("a", 5, true), ("f", 6, false), ("g", 8, true), ("z", 9, true), ("z", 10, false)]
        {
            assert_eq!(pages.include(key.as_bytes(), Seq(seq)), included, "{key} {seq}");
        }
        pages.reported_through(Seq(8));
        assert!(!pages.is_empty());
        pages.reported_through(Seq(9));
        assert!(pages.is_empty() && !pages.include(b"z", Seq(9)));
    }
}
