//! Scans: all keys, or those with a prefix, in byte order.
//!
//! Keys are hashed to partitions, so every partition has keys from the whole range. The client reads each partition in
//! pages and merges them. A page comes from the partition's primary, with the same retries as any request, so a
//! partition that moves meanwhile costs no more than a retry. The first pages take one request for each node, and a short scan
//! needs no others.
//!
//! A scan includes every key that was acknowledged before it began and not deleted since. Changes made during the scan
//! may be included or not. Each page is consistent, but the whole result is not a snapshot of the cluster.
//! [`Client::list`] is one.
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
use crate::keys::ranges::share_of;
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use tokio::task::JoinSet;
use types::limits::{PAGE_BYTES_DEFAULT, PAGE_RECORDS_MAX, VALUE_BYTES_MAX};
use types::{ErrorCode, Lifetime, Page, PageItem, PageQuery, PartitionId, RangePart, RangeQuery, RecordKind, Seq};

/// How many pages are requested at a time. A node reads one after the other, and the last one must not time out.
const REQUESTS_MAX: usize = 32;
/// The first key is known when every partition has answered. So the first pages are for about this many keys in all,
/// and later ones grow.
const FIRST_RECORDS: usize = 512;
const PAGE_GROWTH: usize = 8;
const PAGE_BYTES_MIN: usize = 256;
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
    options: ScanOptions,
    page_bytes: usize,
    returned: u64,
    partitions: Vec<PartitionPages>,
    /// The next key of each partition that has one here, with the partition's index.
    heads: BinaryHeap<Reverse<(Bytes, usize)>>,
    /// How many partitions have no key here but are not finished. The merge has to wait for them.
    missing: usize,
    /// Partitions whose next page has to be requested.
    to_request: VecDeque<usize>,
    /// Tasks, so that their answers are taken in time while the caller is busy.
    requests: JoinSet<PageResult>,
    /// `None` once the first pages are here.
    first_pages: Option<JoinSet<Result<Vec<RangePart>, Error>>>,
    /// The next item; its value may still have to be fetched.
    next: Option<PageItem>,
}

/// A partition's index, the key after which its page begins, and the page.
type PageResult = (usize, Bytes, Result<Page, Error>);

#[derive(Debug)]
struct PartitionPages {
    id: PartitionId,
    /// Of the last page.
    records_max: usize,
    items: VecDeque<PageItem>,
    /// The next page is requested when only this many items are left.
    refill_at: usize,
    /// The key after which the next page begins. `None` if that page was already requested or does not exist.
    resume: Option<Bytes>,
    is_finished: bool,
}

impl Client {
    /// Scans all keys with a prefix, in byte order. It is no snapshot: see [`Client::list`]. Nothing is requested before the first [`Scan::next`].
    pub fn scan(&self, options: ScanOptions) -> Scan {
        let ids: Vec<_> = self.view().partition_count.partitions_of_prefix(&options.prefix).collect();
        let count = ids.len();
        let page_bytes = (options.memory_bytes_max / 2 / count).clamp(PAGE_BYTES_MIN, PAGE_BYTES_DEFAULT);
        let wanted = options.limit.map_or(FIRST_RECORDS, |limit| limit.min(FIRST_RECORDS as u64) as usize);
        let records_max = share_of(wanted, count);
        let partition = |id| PartitionPages {
            id,
            records_max,
            items: VecDeque::new(),
            refill_at: 0,
            resume: None,
            is_finished: false,
        };
        Scan {
            client: self.while_progressing(),
            options,
            page_bytes,
            returned: 0,
            partitions: ids.into_iter().map(partition).collect(),
            heads: BinaryHeap::new(),
            missing: count,
            to_request: VecDeque::new(),
            first_pages: Some(JoinSet::new()),
            requests: JoinSet::new(),
            next: None,
        }
    }
}

impl Scan {
    /// The next key, or `None` after the last one.
    ///
    /// # Errors
    /// As [`Client::get`]. Calling `next` again continues the scan and repeats the failed request.
    pub async fn next(&mut self) -> Result<Option<ScanItem>, Error> {
        self.client.check_outside_function()?;
        loop {
            if self.options.limit.is_some_and(|limit| self.returned >= limit) {
                return Ok(None);
            }
            if let Some(item) = self.next.clone() {
                let item = self.with_value(item).await?;
                self.next = None;
                if item.is_some() {
                    self.returned += 1;
                    return Ok(item);
                }
            }
            self.read_first_pages().await?;
            self.request_pages();
            if self.missing > 0 {
                self.receive_page().await?;
                continue;
            }
            let Some(Reverse((_, index))) = self.heads.pop() else { return Ok(None) };
            self.next = self.take_item(index);
        }
    }

    /// Takes the first item of a partition whose head was just removed from `heads`.
    fn take_item(&mut self, index: usize) -> Option<PageItem> {
        let partition = &mut self.partitions[index];
        let item = partition.items.pop_front();
        if let Some(next) = partition.items.front() {
            self.heads.push(Reverse((next.name.clone(), index)));
        } else if !partition.is_finished {
            self.missing += 1;
        }
        if partition.items.len() == partition.refill_at && partition.resume.is_some() {
            self.to_request.push_back(index);
        }
        item
    }

    /// Fetches the item's value if it did not fit into the page. Returns `None` if the key was deleted meanwhile.
    async fn with_value(&mut self, item: PageItem) -> Result<Option<ScanItem>, Error> {
        if item.value.is_some() || self.options.keys_only {
            return Ok(Some(ScanItem::of(item)));
        }
        // A page with this key alone. Unlike a read, it also tells the lifetime.
        let query = PageQuery {
            prefix: item.name.clone(),
            records_max: 1,
            bytes_max: VALUE_BYTES_MAX,
            ..self.query(Bytes::new())
        };
        let partition = self.client.view().partition_of(&item.name);
        let page = self.client.page(partition, query).await?;
        Ok(page.items.into_iter().find(|found| found.name == item.name).map(ScanItem::of))
    }

    fn query(&self, after: Bytes) -> PageQuery {
        let most = if self.options.with_lifetimes { PAGE_RECORDS_WITH_LIFETIMES } else { PAGE_RECORDS_MAX };
        let records_max = self.options.limit.map_or(most, |limit| usize::try_from(limit).unwrap_or(most).min(most));
        PageQuery {
            kind: RecordKind::User,
            prefix: self.options.prefix.clone(),
            after,
            records_max,
            bytes_max: self.page_bytes,
            names_only: self.options.keys_only,
            with_lifetimes: self.options.with_lifetimes,
        }
    }

    async fn read_first_pages(&mut self) -> Result<(), Error> {
        if self.first_pages.is_none() {
            return Ok(());
        }
        let mut query = RangeQuery::from(self.query(self.options.after.clone()));
        query.records_max = query.records_max.min(self.partitions[0].records_max);
        let (client, ids) = (self.client.clone(), Vec::from_iter(self.partitions.iter().map(|pages| pages.id)));
        let (first, request) = (ids[0], self.first_pages.get_or_insert_default());
        if request.is_empty() {
            request.spawn(async move { client.read_partitions(&query, &ids).await });
        }
        for part in request.join_next().await.and_then(Result::ok).ok_or_else(never_requested)?? {
            self.add_page((part.partition.0 - first.0) as usize, part.page);
        }
        self.first_pages = None;
        Ok(())
    }

    fn request_pages(&mut self) {
        while self.requests.len() < REQUESTS_MAX
            && let Some(index) = self.to_request.pop_front()
        {
            let Some(after) = self.partitions[index].resume.take() else { continue };
            let mut query = self.query(after.clone());
            let pages = &mut self.partitions[index];
            query.records_max = query.records_max.min(pages.records_max * PAGE_GROWTH);
            pages.records_max = query.records_max;
            let (client, partition) = (self.client.clone(), pages.id);
            let page = async move { (index, after, client.page(partition, query).await) };
            self.requests.spawn(page);
        }
    }

    async fn receive_page(&mut self) -> Result<(), Error> {
        let (index, after, page) = self.requests.join_next().await.and_then(Result::ok).ok_or_else(never_requested)?;
        if page.is_err() {
            self.partitions[index].resume = Some(after);
            self.to_request.push_front(index);
        }
        self.add_page(index, page?);
        Ok(())
    }

    fn add_page(&mut self, index: usize, mut page: Page) {
        let partition = &mut self.partitions[index];
        if self.client.hides_namespaces {
            page.hide_namespaces(&self.options.prefix);
        }
        let was_empty = partition.items.is_empty();
        partition.is_finished = page.resume.is_none();
        partition.resume = page.resume;
        partition.items.extend(page.items);
        partition.refill_at = partition.items.len() / 2;
        match partition.items.front() {
            Some(first) if was_empty => {
                self.heads.push(Reverse((first.name.clone(), index)));
                self.missing -= 1;
            }
            None if partition.is_finished => self.missing -= 1,
            // All keys of this page were deleted, so the merge needs the next page.
            None => self.to_request.push_front(index),
            Some(_) => {}
        }
    }
}

fn never_requested() -> Error {
    let message = "a scan waits for a page that was never requested; this is a bug".to_owned();
    Error::NotDone { code: ErrorCode::Internal, message }
}
