//! P75 (lists): the keys of a range as they were at one instant.
//!
//! One page of one partition shows one instant already. Anything else takes two rounds. The first reads the keys. The second begins
//! when the first has ended, and asks each partition whether the range has changed since it was first read. If none has, the keys
//! are those of the instant between the rounds. Otherwise the client reads in a snapshot. If the attempt was quick, it first tries
//! once more.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::first_keys::FirstKeys;
use crate::keys::ranges::{Instants, RangeReader};
use crate::keys::scan::ScanItem;
use crate::keys::watch::{Cursor, WatchTarget};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use std::time::Duration;
use tokio::time::Instant;
use types::limits::{LIST_BYTES_MAX, LIST_KEYS_MAX, VALUE_BYTES_MAX};
use types::{ErrorCode, KeyRange, RangePurpose, RangeQuery};
use wire::Backoff;

/// How many long values are read at a time.
pub(super) const LONG_VALUES_AT_ONCE: usize = 16;
/// A list that has found its keys changed so often opens a snapshot.
const ATTEMPTS_WITHOUT_SNAPSHOT: u64 = 2;
/// An attempt that has taken this long is not repeated. The keys would hardly stay unchanged for another such time.
const SLOW_ATTEMPT: Duration = Duration::from_millis(500);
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

    /// The options in the words of HTTP, where an empty bound is none.
    #[doc(hidden)]
    pub fn of(prefix: Bytes, [after, before]: [Bytes; 2], limit: Option<usize>, descending: bool) -> ListOptions {
        let options = ListOptions { limit, descending, ..ListOptions::prefix(prefix).after(after) };
        if before.is_empty() { options } else { options.before(before) }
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

    pub(crate) fn query(&self, hides_namespaces: bool) -> RangeQuery {
        let range = KeyRange { hides_namespaces, hides_records: true, ..self.range.clone() };
        RangeQuery {
            descending: self.descending,
            names_only: self.keys_only,
            bytes_max: VALUE_BYTES_MAX,
            ..RangeQuery::new(range, RangePurpose::List)
        }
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
    match last {
        Some(last) if is_limit_reached => query.range_through(last),
        _ => query.range.clone(),
    }
}

impl Client {
    /// The keys of a range as they were at one instant. Linearizable. A prefix alone will do as the argument.
    ///
    /// If the prefix contains a hash tag, a list of up to 4,096 keys and 1 MiB takes one request. Otherwise it takes two requests to each
    /// node, and a [snapshot](Client::snapshot) if its keys keep changing.
    ///
    /// # Errors
    /// As [`Client::get`]; [`Error::Invalid`] beyond 10,000 keys or 8 MiB.
    pub async fn list(&self, options: impl Into<ListOptions>) -> Result<Listing, Error> {
        self.check_outside_function()?;
        self.with_one_deadline().range_reader().list(&options.into()).await
    }
}

impl RangeReader {
    /// As [`Client::list`].
    ///
    /// # Errors
    /// As there.
    pub async fn list(&self, options: &ListOptions) -> Result<Listing, Error> {
        let query = options.query(self.hides_namespaces);
        // One key more than a list may have shows that the range is too large.
        let wanted = options.limit.unwrap_or(usize::MAX).min(LIST_KEYS_MAX + 1);
        let keys = self.first_keys_at_one_instant(&query, wanted, LIST_BYTES_MAX).await?;
        let mut cursor = Cursor::new(self.source.view().cluster, &WatchTarget::Prefix(query.range.prefix));
        cursor.extend(keys.positions);
        Ok(Listing { items: keys.items.into_iter().map(ScanItem::of).collect(), cursor })
    }

    /// As [`FirstKeys::read`].
    pub(super) async fn first_keys_at_one_instant(
        &self,
        query: &RangeQuery,
        wanted: usize,
        bytes_max: usize,
    ) -> Result<FirstKeys, Error> {
        let began = Instant::now();
        let mut backoff = BACKOFF;
        let (mut attempts, mut slowest) = (0, Duration::ZERO);
        loop {
            let attempt_began = Instant::now();
            if let Some(keys) = Box::pin(self.try_first_keys(query, wanted, bytes_max)).await? {
                return Ok(keys);
            }
            attempts += 1;
            slowest = slowest.max(attempt_began.elapsed());
            if (attempts >= ATTEMPTS_WITHOUT_SNAPSHOT || slowest >= SLOW_ATTEMPT) && self.has_snapshots() {
                return self.restarting(|| self.first_keys_in_snapshot(query, wanted, bytes_max, slowest)).await;
            }
            // An attempt that the timeout cuts short would blame a node.
            let pause = backoff.next_pause();
            let next_attempt_max = 4 * attempt_began.elapsed();
            if !self.has_snapshots()
                && began.elapsed() + pause + next_attempt_max >= self.source.timeout().mul_f64(0.95)
            {
                return Err(never_at_rest(attempts));
            }
            tokio::time::sleep(pause.mul_f64(self.source.random())).await;
        }
    }

    async fn first_keys_in_snapshot(
        &self,
        query: &RangeQuery,
        wanted: usize,
        bytes_max: usize,
        slowest: Duration,
    ) -> Result<FirstKeys, Error> {
        let opened = self.open_snapshot_after(&query.range, slowest).await?;
        let keys = self.in_snapshot(&opened.location).try_first_keys(query, wanted, bytes_max).await;
        opened.registration.close().await;
        keys?.ok_or_else(lacks_own_key)
    }

    /// `None` if the keys have changed.
    async fn try_first_keys(
        &self,
        query: &RangeQuery,
        wanted: usize,
        bytes_max: usize,
    ) -> Result<Option<FirstKeys>, Error> {
        let mut keys = FirstKeys::read(self, query.clone(), wanted, bytes_max).await?;
        // Other readers take as many keys as fit.
        if query.purpose == RangePurpose::List && (keys.items.len() > LIST_KEYS_MAX || keys.bytes > LIST_BYTES_MAX) {
            return Err(too_large());
        }
        if !query.names_only && !self.add_long_values(&mut keys).await? {
            return Ok(None);
        }
        let needs_second_round = keys.pages_read > 1 && wanted > 0;
        let range = deciding_range(query, keys.items.last().map(|item| &item.name), keys.is_full());
        if needs_second_round
            && self.instant != Instants::Given
            && self.has_changed(range, &keys.positions, None).await?
        {
            return Ok(None);
        }
        Ok(Some(keys))
    }

    /// Reads the values that did not fit into their pages. Returns false if one of them has changed.
    async fn add_long_values(&self, keys: &mut FirstKeys) -> Result<bool, Error> {
        let left_out: Vec<_> = keys.items.iter().filter(|item| item.value.is_none()).cloned().collect();
        let reads: Vec<_> = left_out.iter().map(|item| self.long_value(item)).collect();
        let mut values = stream::iter(reads).buffered(LONG_VALUES_AT_ONCE);
        for item in keys.items.iter_mut().filter(|item| item.value.is_none()) {
            let Some(value) = values.try_next().await?.flatten() else { return Ok(false) };
            keys.bytes += value.len();
            if keys.bytes > LIST_BYTES_MAX {
                return Err(too_large());
            }
            item.value = Some(value);
        }
        Ok(true)
    }
}

pub(super) fn lacks_own_key() -> Error {
    Error::NotDone { code: ErrorCode::SnapshotLost, message: "a snapshot lacks a key of its own page".to_owned() }
}

fn too_large() -> Error {
    let mebibytes = LIST_BYTES_MAX >> 20;
    Error::Invalid(format!(
        "a list has at most {LIST_KEYS_MAX} keys and {mebibytes} MiB; give a limit and continue after the last key, or use scan"
    ))
}

/// Only while nodes of 0.7 run.
fn never_at_rest(attempts: u64) -> Error {
    let message = format!(
        "the keys have changed during each of {attempts} attempts to list them; list fewer, give them one hash tag, or use scan"
    );
    Error::NotDone { code: ErrorCode::Conflict, message }
}
