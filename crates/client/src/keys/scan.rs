//! Scans: all keys, or those with a prefix, in byte order.
//!
//! Keys are hashed to partitions, so every partition has keys from the whole range. The client reads each partition in
//! pages and merges them. The first pages take one request for each node, and a short scan needs no others.
//!
//! All pages show [one instant](crate::keys::snapshot::Paging). A long scan has a snapshot for that, and tells the primaries how far it
//! has come, so that they keep no old values for the keys behind it. A [loose](Client::loose) scan has none, so a partition that moves
//! costs it no more than a retry.
//!
//! # Memory
//!
//! Each partition may have one page here and parts of another one, so a page may have
//! [`ScanOptions::memory_bytes_max`], divided by twice the number of partitions. With 256 partitions and the default of
//! 32 MiB, that is 64 KiB. With 65,536 partitions it is 256 bytes, a few keys, and a scan then takes about 65,536 small
//! requests per 200,000 keys. A value that does not fit into its page is fetched when its turn comes.
//!
//! If the nodes merged their partitions themselves, a scan would need only a few long streams. But each node would have
//! to keep thousands of cursors per scan, and lose them whenever a partition moves.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::pager::PageSize;
use crate::keys::ranges::RangeReader;
use crate::keys::snapshot::{Paging, Positions, Registration, Restarts};
use crate::keys::watch::LogPosition;
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;
use types::limits::{PAGE_BYTES_DEFAULT, PAGE_RECORDS_MAX, VALUE_BYTES_MAX};
use types::{ErrorCode, Lifetime, PageItem, PartitionId, RangePart, RangePurpose, RangeQuery, Seq};

/// The first key is known when every partition has answered. So the first pages are for about this many keys in all,
/// and later ones grow.
const FIRST_RECORDS: usize = 512;
const PAGE_GROWTH: usize = 8;
/// A scan notes how far it has come after about this many bytes. Each key counts as many as its old value would take at a node.
const PROGRESS_BYTES: usize = 32 << 10;
const OLD_VALUE_BYTES: usize = 192;
/// The nodes look up each lifetime, which delays other requests.
pub(crate) const PAGE_RECORDS_WITH_LIFETIMES: usize = 256;

/// What to scan.
#[derive(Clone, Debug)]
pub struct ScanOptions {
    /// Return only keys with this prefix.
    pub prefix: Bytes,
    /// Return only keys after this one. Empty: begin with the first key.
    pub after: Bytes,
    /// Stop after this many keys.
    pub limit: Option<u64>,
    /// Leave out the values.
    pub keys_only: bool,
    /// Also return when the values expire.
    pub with_lifetimes: bool,
    /// The approximate amount of data that may wait here to be merged.
    pub memory_bytes_max: usize,
}

impl Default for ScanOptions {
    fn default() -> Self {
        ScanOptions {
            prefix: Bytes::new(),
            after: Bytes::new(),
            limit: None,
            keys_only: false,
            with_lifetimes: false,
            memory_bytes_max: 32 << 20,
        }
    }
}

/// One key of a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScanItem {
    /// The whole key, including the prefix.
    pub key: Bytes,
    /// Empty with [`ScanOptions::keys_only`].
    pub value: Bytes,
    /// As in [`Found::version`](crate::Found::version).
    pub version: Seq,
    /// When the value expires, if it does. `None` without [`ScanOptions::with_lifetimes`].
    pub lifetime: Option<Lifetime>,
}

impl ScanItem {
    pub(crate) fn of(item: PageItem) -> ScanItem {
        let PageItem { name: key, seq: version, value, lifetime } = item;
        ScanItem { key, value: value.unwrap_or_default(), version, lifetime }
    }
}

/// A running scan. Call [`Scan::next`] until it returns `None`.
pub struct Scan {
    client: Client,
    reader: RangeReader,
    query: RangeQuery,
    first_size: PageSize,
    /// `None` until the first pages are requested.
    merge: Option<Merge>,
    /// `None` once a key is handed out.
    restarts: Option<Restarts>,
    /// How many more keys the limit allows.
    keys_left: u64,
    /// The next item; its value may still have to be fetched.
    next: Option<PageItem>,
    /// Keeps the program's snapshot open.
    _snapshot: Option<Arc<Registration>>,
}

impl Client {
    /// Scans all keys with a prefix, in byte order, as they were at one instant during the first [`Scan::next`]. For a walk that must
    /// survive failovers, use a [loose](Client::loose) client.
    pub fn scan(&self, options: ScanOptions) -> Scan {
        Scan::new(self, self.while_progressing().range_reader(), options, None)
    }
}

impl Scan {
    pub(super) fn new(
        client: &Client,
        reader: RangeReader,
        options: ScanOptions,
        snapshot: Option<Arc<Registration>>,
    ) -> Scan {
        let range = reader.range_of(options.prefix).after(&options.after);
        let partitions = reader.partitions_of(&range).len();
        let keys_left = options.limit.unwrap_or(u64::MAX);
        let limit = usize::try_from(keys_left).unwrap_or(usize::MAX);
        let first_size = PageSize::share_of(limit.min(FIRST_RECORDS), options.memory_bytes_max / 2, partitions);
        let page_records = if options.with_lifetimes { PAGE_RECORDS_WITH_LIFETIMES } else { PAGE_RECORDS_MAX };
        let query = RangeQuery {
            records_max: limit.min(page_records),
            bytes_max: first_size.bytes.min(PAGE_BYTES_DEFAULT),
            names_only: options.keys_only,
            with_lifetimes: options.with_lifetimes,
            ..RangeQuery::new(range, RangePurpose::Scan)
        };
        let (client, restarts) = (client.clone(), Some(Restarts::new(&reader)));
        Scan { client, reader, query, first_size, merge: None, restarts, keys_left, next: None, _snapshot: snapshot }
    }

    /// The next key, or `None` after the last one.
    ///
    /// # Errors
    /// As [`Client::get`]. Calling `next` again continues the scan and repeats the failed request. But [`ErrorCode::SnapshotLost`] is
    /// final: a partition has failed over or moved since the first key, or its node had no memory for old values.
    pub async fn next(&mut self) -> Result<Option<ScanItem>, Error> {
        self.client.check_outside_function()?;
        loop {
            match (self.try_next().await, &mut self.restarts) {
                (Ok(Some(item)), _) => {
                    self.restarts = None;
                    return Ok(Some(item));
                }
                (Ok(None), _) => break,
                (Err(error), None) => return Err(error),
                (Err(error), Some(restarts)) => restarts.after(error).await?,
            }
            (self.merge, self.next) = (None, None);
        }
        if let Some(merge) = &self.merge {
            merge.paging.close().await;
        }
        Ok(None)
    }

    /// Where each partition was at its first page.
    pub(super) fn positions(&self) -> Positions {
        self.merge
            .iter()
            .flat_map(|merge| &merge.queues)
            .filter_map(|queue| Some((queue.partition, queue.position?)))
            .collect()
    }

    async fn try_next(&mut self) -> Result<Option<ScanItem>, Error> {
        while self.keys_left > 0 {
            let merge = match &mut self.merge {
                Some(merge) => merge,
                None => {
                    let limit = usize::try_from(self.keys_left).unwrap_or(usize::MAX);
                    let paging = Box::pin(Paging::begin(&self.reader, &self.query, self.first_size, limit)).await?;
                    self.merge.insert(Merge::new(paging, self.first_size.records))
                }
            };
            if self.next.is_none() {
                self.next = merge.next().await?;
            }
            let Some(item) = self.next.clone() else { break };
            let item = with_value(&merge.paging.reader, &self.query, item).await?;
            self.next = None;
            if let Some(item) = item {
                self.keys_left -= 1;
                merge.note_progress(&item);
                return Ok(Some(ScanItem::of(item)));
            }
        }
        Ok(None)
    }
}

/// Fetches the item's value if it did not fit into the page. Returns `None` if the key was deleted meanwhile.
async fn with_value(reader: &RangeReader, query: &RangeQuery, item: PageItem) -> Result<Option<PageItem>, Error> {
    if item.value.is_some() || query.names_only {
        return Ok(Some(item));
    }
    if let Some(value) = reader.long_value(&item).await? {
        return Ok(Some(PageItem { value: Some(value), ..item }));
    }
    // The key has changed, and perhaps its lifetime too. A page with this key alone tells both.
    let partition = reader.source.view().partition_of(&item.name);
    let mut of_key = RangeQuery {
        bytes_max: VALUE_BYTES_MAX,
        with_lifetimes: query.with_lifetimes,
        ..RangeQuery::of_key(item.name)
    };
    of_key.range = of_key.range.hiding_like(&query.range);
    Ok(reader.page(partition, of_key).await?.items.pop())
}

/// Puts the pages of all partitions into one order, and asks for each next page before it is needed.
struct Merge {
    paging: Paging,
    /// One for each partition, in ascending order and without gaps.
    queues: Vec<Queue>,
    /// The first key of each queue that has one, with the queue's index.
    first_keys: BinaryHeap<Reverse<(Bytes, usize)>>,
    /// How many queues are empty although their partition may have more keys. The merge has to wait for them.
    awaited: usize,
    /// What was handed out since the snapshot last heard of it.
    passed_bytes: usize,
}

/// The items of one partition that have arrived, and are not handed out yet.
struct Queue {
    partition: PartitionId,
    /// That of the first page.
    position: Option<LogPosition>,
    items: VecDeque<PageItem>,
    /// The size of the page that was requested last.
    page_records: usize,
    /// The next page is requested when only this many items are left.
    refill_at: usize,
    has_last_page: bool,
}

impl Merge {
    fn new(mut paging: Paging, page_records: usize) -> Merge {
        let empty_queue = |partition| Queue {
            partition,
            position: None,
            items: VecDeque::new(),
            page_records,
            refill_at: 0,
            has_last_page: false,
        };
        let queues: Vec<Queue> =
            paging.reader.partitions_of(&paging.pager.query().range).into_iter().map(empty_queue).collect();
        let first = std::mem::take(&mut paging.first);
        let mut merge = Merge { paging, awaited: queues.len(), queues, first_keys: BinaryHeap::new(), passed_bytes: 0 };
        first.into_iter().for_each(|part| merge.add_page(part));
        merge
    }

    /// This item is handed out. No request that is still needed begins before it.
    fn note_progress(&mut self, item: &PageItem) {
        self.passed_bytes += OLD_VALUE_BYTES + item.bytes();
        if let Some(registration) = self.paging.registration.as_ref().filter(|_| self.passed_bytes >= PROGRESS_BYTES) {
            registration.pass_to(&item.name);
            self.passed_bytes = 0;
        }
    }

    /// The item with the least key. Safe to cancel.
    async fn next(&mut self) -> Result<Option<PageItem>, Error> {
        self.paging.pager.send();
        while self.awaited > 0 {
            let parts = self.paging.pager.next().await?.ok_or_else(never_requested)?;
            parts.into_iter().for_each(|part| self.add_page(part));
            self.paging.pager.send();
        }
        let Some(Reverse((_, index))) = self.first_keys.pop() else { return Ok(None) };
        Ok(self.take_first(index))
    }

    fn add_page(&mut self, RangePart { partition, page, .. }: RangePart) {
        let index = (partition.0 - self.queues[0].partition.0) as usize;
        let queue = &mut self.queues[index];
        let was_awaited = queue.items.is_empty();
        queue.position.get_or_insert(LogPosition { seq: page.at, boot: page.boot });
        queue.has_last_page = page.resume.is_none();
        queue.items.extend(page.items);
        queue.refill_at = queue.items.len() / 2;
        if was_awaited {
            self.awaited -= 1;
            self.enter_first_key(index);
        }
        // All keys of a page may have been deleted or hidden.
        self.refill_if_due(index);
    }

    /// Takes the first item of a queue whose key was just removed from `first_keys`.
    fn take_first(&mut self, index: usize) -> Option<PageItem> {
        let item = self.queues[index].items.pop_front();
        self.enter_first_key(index);
        self.refill_if_due(index);
        item
    }

    /// Lets the queue's first key take part in the merge, or makes the merge wait for one.
    fn enter_first_key(&mut self, index: usize) {
        let queue = &self.queues[index];
        match queue.items.front() {
            Some(first) => self.first_keys.push(Reverse((first.name.clone(), index))),
            None if queue.has_last_page => {}
            None => self.awaited += 1,
        }
    }

    fn refill_if_due(&mut self, index: usize) {
        let queue = &mut self.queues[index];
        if queue.items.len() == queue.refill_at {
            queue.page_records = queue.page_records.saturating_mul(PAGE_GROWTH);
            self.paging.pager.read_on(queue.partition, queue.page_records);
        }
    }
}

fn never_requested() -> Error {
    let message = "a scan waits for a page that was never requested; this is a bug".to_owned();
    Error::NotDone { code: ErrorCode::Internal, message }
}
