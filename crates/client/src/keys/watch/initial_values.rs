//! The start of a watch in one partition: its current position, or its current values.

use super::cursor::LogPosition;
use super::events::{EventBatch, WatchEvent};
use super::queue;
use super::target::WatchTarget;
use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::outcome::Found;
use crate::keys::scan::PAGE_RECORDS_WITH_LIFETIMES;
use bytes::Bytes;
use std::time::Duration;
use types::limits::{PAGE_BYTES_DEFAULT, PAGE_RECORDS_MAX};
use types::{BootId, ErrorCode, Page, PageItem, PageQuery, PartitionId, RangePart, RecordKind, Seq};

/// The most values that a partition can have to start together with the others.
const FIRST_RECORDS: usize = 32;
const FIRST_BYTES: usize = 16 << 10;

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

fn query(prefix: Bytes, after: Bytes, records_max: usize, with_lifetimes: bool) -> PageQuery {
    let (kind, bytes_max) = (RecordKind::User, PAGE_BYTES_DEFAULT);
    PageQuery { kind, prefix, after, records_max, bytes_max, names_only: false, with_lifetimes }
}

/// Asks the partition for its current position.
pub(super) async fn current_position(client: &Client, partition: PartitionId) -> Result<StartPosition, Error> {
    let page = client.page(partition, query(Bytes::new(), Bytes::new(), 0, false)).await?;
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
    let (records_max, wants_values) = (if prefix.is_some() { FIRST_RECORDS } else { 0 }, prefix.is_some());
    let first = PageQuery {
        bytes_max: FIRST_BYTES,
        ..query(prefix.unwrap_or_default(), Bytes::new(), records_max, with_lifetimes)
    };
    let mut started = Vec::with_capacity(partitions.len());
    for RangePart { partition, page, .. } in client.read_partitions(&first.into(), partitions).await? {
        if wants_values && (page.resume.is_some() || page.items.iter().any(|item| item.value.is_none())) {
            started.push((partition, None));
            continue;
        }
        let mut events = Vec::with_capacity(page.items.len());
        for item in page.items {
            events.extend(present_event(client, item, page.at).await?);
        }
        if !events.is_empty() {
            let _dropped = batches.send(Ok(EventBatch { partition, events, complete_through: None })).await;
        }
        started.push((partition, Some(StartPosition::at(page.at, page.boot))));
    }
    Ok(started)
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
    let page = client.page(partition, query(Bytes::new(), after, PAGE_RECORDS_WITH_LIFETIMES, true)).await?;
    let mut events = Vec::with_capacity(page.items.len());
    for item in page.items {
        events.extend(present_event(client, item, page.at).await?);
    }
    Ok((events, page.resume))
}

/// Reports the heads of etcd namespaces.
pub(super) async fn report_heads(
    client: &Client,
    partition: PartitionId,
    batches: &queue::Sender,
) -> Result<StartPosition, Error> {
    let (after, heads) = client.heads_in(partition).await?;
    let present = |(key, Found { value, version })| WatchEvent::Present { key, value, version, lifetime: None };
    let events = heads.into_iter().map(present).collect();
    let _dropped = batches.send(Ok(EventBatch { partition, events, complete_through: None })).await;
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
    let (prefix, records_max) = match target {
        WatchTarget::Key(key) => (key, 1),
        WatchTarget::Prefix(prefix) if with_lifetimes => (prefix, PAGE_RECORDS_WITH_LIFETIMES),
        WatchTarget::Prefix(prefix) => (prefix, PAGE_RECORDS_MAX),
    };
    let mut pages = InitialPages::default();
    let mut first = None;
    let mut after = Bytes::new();
    loop {
        let mut page = client.page(partition, query(prefix.clone(), after, records_max, with_lifetimes)).await?;
        if let WatchTarget::Key(key) = target {
            // Of all keys with this prefix, the key itself comes first.
            page.items.retain(|item| item.name == *key);
            page.resume = None;
        }
        first.get_or_insert(LogPosition { seq: page.at, boot: page.boot });
        pages.add(&page);
        let mut events = Vec::with_capacity(page.items.len());
        for item in page.items {
            events.extend(present_event(client, item, page.at).await?);
        }
        // Fails if the watch was dropped. Then this task is about to end, too.
        let _dropped = batches.send(Ok(EventBatch { partition, events, complete_through: None })).await;
        match page.resume {
            Some(resume) => after = resume,
            None => break,
        }
    }
    let after = first.unwrap_or_default();
    pages.reported_through(after.seq);
    Ok(StartPosition { after, pages })
}

/// The event for a key that existed at `at`. A value that did not fit into the page is fetched now. If it has changed
/// since, the event is left out, because the change will be reported.
async fn present_event(client: &Client, item: PageItem, at: Seq) -> Result<Option<WatchEvent>, Error> {
    let PageItem { name: key, seq, value, lifetime } = item;
    let (value, version) = match value {
        Some(value) => (value, seq),
        None => match client.get(key.clone()).await? {
            // Not later than the page means: the version on the page.
            Some(found) if found.version <= at => (found.value, found.version),
            _ => return Ok(None),
        },
    };
    Ok(Some(WatchEvent::Present { key, value, version, lifetime }))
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
