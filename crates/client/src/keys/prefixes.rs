//! Names, counts and deletes the keys with a prefix.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::first_keys::FirstKeys;
use crate::keys::outcome::Transacted;
use crate::keys::pager::{PageSize, Pager};
use crate::keys::ranges::RangeReader;
use crate::keys::snapshot::Paging;
use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, TryFutureExt};
use std::collections::VecDeque;
use types::limits::{PAGE_RECORDS_MAX, RANGE_ANSWER_BYTES, SMALL_TRANSACTION_KEYS_MAX, VALUE_BYTES_MAX};
use types::{ErrorCode, KeyRange, OperationResult, PartitionId, RangePurpose, RangeQuery};
use types::{Transaction, TransactionOperation};

/// No further transaction begins while so many are under way, or while they have so many keys.
const DELETES_MAX: usize = 128;
const DELETED_KEYS_MAX: usize = 2048;
/// Approximate bytes of a page of names.
const NAMES_PAGE_BYTES: usize = 128 << 10;
/// The first pages of names of so many partitions have at most [`RANGE_ANSWER_BYTES`] together.
const NAMES_PARTITIONS: usize = 1024;
/// A count of up to this many keys seldom needs more than the first pages.
const COUNT_FIRST_RECORDS: usize = 16_384;

fn names_in(range: KeyRange) -> RangeQuery {
    RangeQuery { names_only: true, bytes_max: NAMES_PAGE_BYTES, ..RangeQuery::new(range, RangePurpose::Scan) }
}

fn first_page_of_names(partitions: usize) -> PageSize {
    PageSize { records: PAGE_RECORDS_MAX, bytes: RANGE_ANSWER_BYTES / partitions.min(NAMES_PARTITIONS) }
}

impl RangeReader {
    /// Pages through the names of the keys with a prefix: in one partition, or in all that can have such keys. Each page has an instant
    /// of its own.
    pub fn names(&self, prefix: Bytes, only: Option<PartitionId>) -> Pager {
        let query = names_in(self.range_of(prefix));
        let partitions = only.map_or_else(|| self.partitions_of(&query.range), |only| vec![only]);
        Pager::new(self, query, &partitions, first_page_of_names(partitions.len()))
    }

    /// What `choose` makes of the names with a prefix, all of one instant and in no particular order. `None` if their `weight` comes
    /// to more than `weight_max`.
    ///
    /// # Errors
    /// If a request fails.
    pub async fn chosen_names(
        &self,
        prefix: Bytes,
        choose: impl Fn(&Bytes) -> Option<Bytes>,
        weight: impl Fn(&Bytes) -> usize,
        weight_max: usize,
    ) -> Result<Option<Vec<Bytes>>, Error> {
        let query = names_in(self.range_of(prefix));
        let size = first_page_of_names(self.partitions_of(&query.range).len());
        self.restarting(|| async {
            let mut paging = Paging::begin(self, &query, size, usize::MAX).await?;
            let (mut chosen, mut sum) = (Vec::new(), 0);
            while let Some(parts) = paging.next_of_all().await? {
                for part in parts.into_iter().filter(|part| !part.page.items.is_empty()) {
                    for name in part.page.items.iter().filter_map(|item| choose(&item.name)) {
                        sum += weight(&name);
                        // A copy, because a name keeps the whole message that it arrived in.
                        chosen.push(Bytes::copy_from_slice(&name));
                    }
                    if sum > weight_max {
                        return Ok(None);
                    }
                    // The choice can be slow, and this thread may also serve partitions.
                    tokio::task::yield_now().await;
                }
            }
            Ok(Some(chosen))
        })
        .await
    }

    /// The first names with a prefix that follow `after`, in byte order and at one instant, and whether there are more. `bytes_max` must have room for
    /// any one key.
    ///
    /// # Errors
    /// If a request fails.
    pub async fn first_names(
        &self,
        prefix: Bytes,
        after: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<(Vec<Bytes>, bool), Error> {
        let query = names_in(self.range_of(prefix).after(after));
        // One more key tells whether there are more.
        let keys = match self.seeks_one_instant() {
            true => self.first_keys_at_one_instant(&query, limit + 1, bytes_max).await?,
            false => FirstKeys::read(self, query, limit + 1, bytes_max).await?,
        };
        Ok(keys.into_names())
    }

    /// As [`Client::count`].
    ///
    /// # Errors
    /// If a request fails.
    pub async fn count(&self, prefix: Bytes) -> Result<u64, Error> {
        // The keys stay at the node, so their bytes don't matter.
        let query =
            RangeQuery { bytes_max: VALUE_BYTES_MAX, ..RangeQuery::new(self.range_of(prefix), RangePurpose::Count) };
        let size = PageSize::share_of(COUNT_FIRST_RECORDS, usize::MAX, self.partitions_of(&query.range).len());
        self.restarting(|| async {
            let mut paging = Paging::begin(self, &query, size, usize::MAX).await?;
            let mut count = 0;
            while let Some(parts) = paging.next_of_all().await? {
                count += parts.iter().map(|part| part.count).sum::<u64>();
            }
            paging.close().await;
            Ok(count)
        })
        .await
    }

    /// As [`Client::delete_prefix`]. `transact` executes a transaction in one partition, and returns the results of its steps.
    ///
    /// # Errors
    /// If a request fails.
    pub async fn delete_prefix<F>(&self, prefix: Bytes, transact: impl Fn(Transaction) -> F) -> Result<u64, Error>
    where
        F: Future<Output = Result<Vec<OperationResult>, Error>>,
    {
        let mut keys = UndeletedKeys { pager: self.names(prefix, None), ready: VecDeque::new() };
        let (mut deletes, mut keys_under_way) = (FuturesUnordered::new(), 0);
        let mut progress = DeleteProgress::default();
        loop {
            let takes_keys = progress.needs_keys() && deletes.len() < DELETES_MAX && keys_under_way < DELETED_KEYS_MAX;
            tokio::select! {
                biased;
                Some((count, outcome)) = deletes.next() => {
                    keys_under_way -= count;
                    progress.on_deleted(outcome)?;
                }
                batch = keys.next(), if takes_keys => {
                    if let Some(batch) = progress.on_keys(batch)? {
                        let count = batch.len();
                        keys_under_way += count;
                        deletes.push(delete_for_certain(batch, &transact).map(move |outcome| (count, outcome)));
                    }
                }
                else => return progress.finish(),
            }
        }
    }
}

/// Returns how many of the keys existed. If an answer is lost, a second transaction makes sure that they are gone.
async fn delete_for_certain<F>(keys: Vec<Bytes>, transact: &impl Fn(Transaction) -> F) -> Result<usize, Error>
where
    F: Future<Output = Result<Vec<OperationResult>, Error>>,
{
    let delete = || {
        let then = keys.iter().map(|key| TransactionOperation::Delete { key: key.clone() }).collect();
        transact(Transaction { then, ..Transaction::default() })
    };
    match delete().await {
        Ok(results) => Ok(results.iter().filter(|it| matches!(it, OperationResult::Deleted { existed: true })).count()),
        Err(unknown @ Error::Unknown { .. }) => match delete().await {
            Ok(_) => Ok(keys.len()),
            Err(Error::Fenced { .. }) => Err(unknown),
            Err(error) => Err(error),
        },
        Err(error) => Err(error),
    }
}

/// Hands out the keys of the pages in batches, each from one partition.
struct UndeletedKeys {
    pager: Pager,
    ready: VecDeque<Vec<Bytes>>,
}

impl UndeletedKeys {
    /// Each delete that ends cancels this call, so the pager's requests must run as tasks.
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        while self.ready.is_empty() {
            self.pager.send();
            let Some(parts) = self.pager.next_of_all().await? else { return Ok(None) };
            let batches = parts.iter().flat_map(|part| part.page.items.chunks(SMALL_TRANSACTION_KEYS_MAX));
            self.ready.extend(batches.map(|items| items.iter().map(|item| item.name.clone()).collect()));
        }
        Ok(self.ready.pop_front())
    }
}

/// P29 (honest outcomes): what a delete of a prefix has done so far, and so what an error must tell the caller.
#[derive(Default)]
struct DeleteProgress {
    has_begun: bool,
    has_all_keys: bool,
    deleted: u64,
    /// The error of a delete whose lock was lost.
    fenced: Option<Error>,
}

impl DeleteProgress {
    fn needs_keys(&self) -> bool {
        !self.has_all_keys && self.fenced.is_none()
    }

    /// Returns the keys to delete next.
    fn on_keys(&mut self, keys: Result<Option<Vec<Bytes>>, Error>) -> Result<Option<Vec<Bytes>>, Error> {
        match &keys {
            Ok(Some(_)) => self.has_begun = true,
            Ok(None) => self.has_all_keys = true,
            Err(error) if self.has_begun => return Err(self.partly_done(error)),
            Err(_) => {}
        }
        keys
    }

    fn on_deleted(&mut self, outcome: Result<usize, Error>) -> Result<(), Error> {
        match outcome {
            Ok(existed) => self.deleted += existed as u64,
            // The deletes that are under way will tell whether anything was changed.
            Err(error @ Error::Fenced { .. }) => self.fenced = Some(error),
            Err(error) => return Err(self.partly_done(&error)),
        }
        Ok(())
    }

    /// No delete is under way any more.
    fn finish(&self) -> Result<u64, Error> {
        match &self.fenced {
            None => Ok(self.deleted),
            Some(fenced) if self.deleted == 0 => Err(fenced.clone()),
            Some(fenced) => Err(self.partly_done(fenced)),
        }
    }

    fn partly_done(&self, error: &Error) -> Error {
        let message = format!("at least {} keys are deleted, and others may be left ({error})", self.deleted);
        match error {
            Error::NotDone { code: ErrorCode::Refused, .. } => Error::NotDone { code: ErrorCode::Refused, message },
            _ => Error::Unknown { message },
        }
    }
}

impl Client {
    /// How many keys begin with `prefix`, at one instant between the call and the answer.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn count(&self, prefix: impl Into<Bytes>) -> Result<u64, Error> {
        self.check_outside_function()?;
        self.while_progressing().range_reader().count(prefix.into()).await
    }

    /// Deletes the keys that begin with `prefix`, in many steps, and returns their number. Keys that are written meanwhile may stay.
    ///
    /// # Errors
    /// As [`Client::delete_fenced`]; [`Error::Unknown`] if some keys may be gone. It is safe to repeat the call.
    pub async fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, Error> {
        self.check_outside_function()?;
        let reader = self.while_progressing().range_reader();
        let transact = |deletes| self.transact(deletes).map_ok(|outcome: Transacted| outcome.results);
        reader.delete_prefix(prefix.into(), transact).await
    }
}
