//! P75 (lists): the keys of a range as they were at one instant.
//!
//! One page of one partition shows one instant already. Anything else takes two rounds. The first reads the keys. The second begins
//! when the first has ended, and asks each partition whether the range has changed since it was first read. If none has, the keys
//! are those of the instant between the rounds. Otherwise the client begins again.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::ranges::share_of;
use crate::keys::scan::ScanItem;
use crate::keys::watch::{Cursor, LogPosition, WatchTarget};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use types::limits::{LIST_BYTES_MAX, LIST_KEYS_MAX, PAGE_RECORDS_MAX, VALUE_BYTES_MAX};
use types::{ErrorCode, KeyRange, PageItem, PartitionId, RangePart, RangePurpose, RangeQuery};
use wire::Backoff;

/// What the pages of all partitions may have together. A value that doesn't fit into its page is read only if it is in the list.
const PAGES_BYTES: usize = 4 << 20;
const PAGE_BYTES_MIN: usize = 256;
/// How many further pages or long values are read at a time.
const READS_MAX: usize = 16;
/// The pauses after the keys have changed. The client sleeps for a random part of each.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(100));

/// What to list.
///
/// ```
/// let newest_ten = client::ListOptions::prefix("{feed}/").descending().limit(10);
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[must_use]
pub struct ListOptions {
    pub(crate) range: KeyRange,
    pub(crate) limit: Option<usize>,
    descending: bool,
    pub(crate) keys_only: bool,
}

impl ListOptions {
    /// All keys with this prefix, in byte order.
    pub fn prefix(prefix: impl Into<Bytes>) -> ListOptions {
        ListOptions { range: KeyRange::of_prefix(prefix.into()), ..ListOptions::default() }
    }

    /// Only the keys that are greater than this whole key.
    pub fn after(self, key: impl Into<Bytes>) -> ListOptions {
        ListOptions { range: self.range.after(&key.into()), ..self }
    }

    /// Only the keys that are less than this whole key.
    pub fn before(self, key: impl Into<Bytes>) -> ListOptions {
        ListOptions { range: self.range.before(key.into()), ..self }
    }

    /// Only the first so many. Changes of the keys beyond them don't disturb the list.
    pub fn limit(self, limit: usize) -> ListOptions {
        ListOptions { limit: Some(limit), ..self }
    }

    /// Begin with the greatest key.
    pub fn descending(self) -> ListOptions {
        ListOptions { descending: true, ..self }
    }

    /// Leave the values empty.
    pub fn keys_only(self) -> ListOptions {
        ListOptions { keys_only: true, ..self }
    }

    pub(crate) fn query(&self, client: &Client) -> RangeQuery {
        let mut query = RangeQuery::new(self.range.clone(), RangePurpose::List);
        query.range.hides_namespaces = client.hides_namespaces;
        (query.descending, query.names_only) = (self.descending, self.keys_only);
        query
    }
}

impl<Prefix: Into<Bytes>> From<Prefix> for ListOptions {
    fn from(prefix: Prefix) -> ListOptions {
        ListOptions::prefix(prefix)
    }
}

/// The keys of a range at one instant.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Listing {
    /// In the list's direction, without lifetimes.
    pub items: Vec<ScanItem>,
    /// A watch of the same prefix [from here](crate::WatchFrom::After) reports each later change, and none that `items` include.
    pub cursor: Cursor,
}

/// The keys that decide a list with this last key: a limit that is reached ends the range.
pub(crate) fn deciding_range(query: &RangeQuery, last: Option<&Bytes>, is_limit_reached: bool) -> KeyRange {
    last.filter(|_| is_limit_reached).map_or_else(|| query.range.clone(), |last| query.range_through(last))
}

fn bytes_of(item: &PageItem) -> usize {
    item.name.len() + item.value.as_ref().map_or(0, Bytes::len)
}

fn too_large() -> Error {
    let mebibytes = LIST_BYTES_MAX >> 20;
    Error::Invalid(format!(
        "a list has at most {LIST_KEYS_MAX} keys and {mebibytes} MiB; give a limit and continue after the last key, or use scan"
    ))
}

/// The first round: merges pages until the first keys are certain.
struct Reading<'a> {
    query: &'a RangeQuery,
    /// One more than a list may have, if there is no smaller limit.
    wanted: usize,
    /// The first keys among those that were read.
    items: Vec<PageItem>,
    bytes: usize,
    /// The partitions that may have more keys, each after this name.
    unfinished: BTreeMap<PartitionId, Bytes>,
    /// Those of the first pages.
    positions: BTreeMap<PartitionId, LogPosition>,
    reads: usize,
}

impl Reading<'_> {
    fn add(&mut self, parts: Vec<RangePart>) {
        for RangePart { partition, page, .. } in parts {
            self.reads += 1;
            self.positions.entry(partition).or_insert(LogPosition { seq: page.at, boot: page.boot });
            self.unfinished.extend(page.resume.map(|resume| (partition, resume)));
            self.items.extend(page.items);
        }
        self.items.sort_by(|one, other| self.query.order(&one.name, &other.name));
        self.bytes = 0;
        let fits = |item: &&PageItem| {
            let has_room = self.bytes <= LIST_BYTES_MAX;
            self.bytes += if has_room { bytes_of(item) } else { 0 };
            has_room
        };
        let count = self.items.iter().take(self.wanted).take_while(fits).count();
        self.items.truncate(count);
    }

    /// Some partitions that may have keys before the last one that counts, each with the query for its next page.
    fn next_reads(&mut self) -> Vec<(PartitionId, RangeQuery)> {
        let is_full = self.items.len() == self.wanted || self.bytes > LIST_BYTES_MAX;
        let last = self.items.last().filter(|_| is_full).map(|item| &item.name);
        let matters =
            |resume: &Bytes| self.wanted > 0 && last.is_none_or(|last| self.query.order(resume, last).is_lt());
        let next = |(partition, resume): (PartitionId, Bytes)| {
            let mut query = self.query.continued(&resume);
            let certain = self.items.partition_point(|item| self.query.order(&item.name, &resume).is_le());
            (query.records_max, query.bytes_max) = ((self.wanted - certain).min(PAGE_RECORDS_MAX), VALUE_BYTES_MAX);
            (partition, query)
        };
        self.unfinished.extract_if(.., |_, resume| matters(resume)).take(READS_MAX).map(next).collect()
    }
}

impl Client {
    /// The keys of a range as they were at one instant. Linearizable. A prefix alone will do as the argument.
    ///
    /// If the prefix contains a hash tag, a list of up to 4,096 keys and 1 MiB takes one request, however busy the keys are.
    /// Otherwise it takes two requests to each node, and a moment in which none of its keys changes.
    ///
    /// # Errors
    /// As [`Client::get`]; [`Error::Invalid`] beyond 10,000 keys or 8 MiB, or if a node is of version 0.6; [`Error::NotDone`] with
    /// [`ErrorCode::Conflict`] if the keys never rest.
    pub async fn list(&self, options: impl Into<ListOptions>) -> Result<Listing, Error> {
        let (options, client, began) = (options.into(), self.with_one_deadline(), Instant::now());
        let (query, mut backoff) = (options.query(self), BACKOFF);
        let restless = |attempts| {
            let message = format!(
                "the keys have changed during each of {attempts} attempts to list them; list fewer, give them one hash tag, or use scan"
            );
            Error::NotDone { code: ErrorCode::Conflict, message }
        };
        for attempts in 1_u64.. {
            let attempt_began = Instant::now();
            if let Some(listing) = Box::pin(client.try_list(&query, options.limit)).await? {
                return Ok(listing);
            }
            // An attempt that the timeout cuts short would blame a node.
            let pause = backoff.next_pause();
            if began.elapsed() + pause + 4 * attempt_began.elapsed() >= self.timeout().mul_f64(0.95) {
                return Err(restless(attempts));
            }
            tokio::time::sleep(pause.mul_f64(self.views().random())).await;
        }
        Err(restless(u64::MAX))
    }

    /// `None` if the keys have changed.
    async fn try_list(&self, query: &RangeQuery, limit: Option<usize>) -> Result<Option<Listing>, Error> {
        let partitions: Vec<_> = self.view().partition_count.partitions_of_prefix(&query.range.prefix).collect();
        let wanted = limit.unwrap_or(usize::MAX).min(LIST_KEYS_MAX + 1);
        let (unfinished, positions) = Default::default();
        let mut reading = Reading { query, wanted, items: Vec::new(), bytes: 0, unfinished, positions, reads: 0 };
        let mut first = query.clone();
        first.records_max = share_of(wanted, partitions.len()).min(PAGE_RECORDS_MAX);
        first.bytes_max = (PAGES_BYTES / partitions.len()).clamp(PAGE_BYTES_MIN, VALUE_BYTES_MAX);
        reading.add(self.read_partitions(&first, &partitions).await?);
        while let reads = reading.next_reads()
            && !reads.is_empty()
        {
            let reads = reads.into_iter().map(async |(id, query)| self.read_partitions(&query, &[id]).await);
            reading.add(futures::future::try_join_all(reads).await?.concat());
        }
        let Reading { items, bytes, positions, reads, .. } = reading;
        if items.len() > LIST_KEYS_MAX || bytes > LIST_BYTES_MAX {
            return Err(too_large());
        }
        let Some(items) = self.with_long_values(items, query.names_only, bytes).await? else { return Ok(None) };
        if reads > 1 && wanted > 0 {
            let range = deciding_range(query, items.last().map(|item| &item.key), items.len() == wanted);
            let seqs = positions.iter().map(|(id, position)| (*id, position.seq)).collect();
            let checks = self.read_from(&RangeQuery::new(range, RangePurpose::Check), seqs).await?;
            if checks.iter().any(|check| check.has_changed) {
                return Ok(None);
            }
        }
        let mut cursor = Cursor::new(self.view().cluster, &WatchTarget::Prefix(query.range.prefix.clone()));
        cursor.extend(positions);
        Ok(Some(Listing { items, cursor }))
    }

    /// Reads the values that did not fit into their pages. `None` if one of them has changed.
    async fn with_long_values(
        &self,
        items: Vec<PageItem>,
        keys_only: bool,
        mut bytes: usize,
    ) -> Result<Option<Vec<ScanItem>>, Error> {
        let is_left_out = |item: &PageItem| item.value.is_none() && !keys_only;
        let reads: Vec<_> =
            items.iter().filter(|it| is_left_out(it)).map(|it| Box::pin(self.get(it.name.clone()))).collect();
        let (mut values, mut whole) = (stream::iter(reads).buffered(READS_MAX), Vec::with_capacity(items.len()));
        for mut item in items {
            if is_left_out(&item) {
                let found = values.try_next().await?.flatten().filter(|found| found.version == item.seq);
                let Some(found) = found else { return Ok(None) };
                bytes += found.value.len();
                item.value = Some(found.value);
            }
            if bytes > LIST_BYTES_MAX {
                return Err(too_large());
            }
            whole.push(ScanItem::of(item));
        }
        Ok(Some(whole))
    }
}
