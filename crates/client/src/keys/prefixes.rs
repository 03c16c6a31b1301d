//! Names, counts and deletes the keys with a prefix. None of this happens at one instant.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::first_keys::FirstKeys;
use crate::keys::outcome::DeleteOutcome;
use crate::keys::pager::{PageSize, Pager};
use crate::keys::ranges::RangeReader;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::VecDeque;
use types::limits::{PAGE_RECORDS_MAX, RANGE_ANSWER_BYTES, VALUE_BYTES_MAX};
use types::{Condition, ErrorCode, KeyRange, PartitionId, RangePurpose, RangeQuery};

/// Deletes that are under way at once.
const DELETES_MAX: usize = 128;
/// Approximate bytes of a page of names.
const NAMES_PAGE_BYTES: usize = 128 << 10;
/// The first pages of names of so many partitions have at most [`RANGE_ANSWER_BYTES`] together.
const NAMES_PARTITIONS: usize = 1024;
/// A count of up to this many keys seldom needs more than the first pages.
const COUNT_FIRST_RECORDS: usize = 16_384;

fn names_in(range: KeyRange) -> RangeQuery {
    RangeQuery { names_only: true, bytes_max: NAMES_PAGE_BYTES, ..RangeQuery::new(range, RangePurpose::Scan) }
}

impl RangeReader {
    /// Pages through the names of the keys with a prefix: in one partition, or in all that can have such keys.
    pub fn names(&self, prefix: Bytes, only: Option<PartitionId>) -> Pager {
        let query = names_in(self.range_of(prefix));
        let partitions = only.map_or_else(|| self.partitions_of(&query.range), |only| vec![only]);
        let bytes = RANGE_ANSWER_BYTES / partitions.len().min(NAMES_PARTITIONS);
        Pager::new(self, query, &partitions, PageSize { records: PAGE_RECORDS_MAX, bytes })
    }

    /// The first names with a prefix that follow `after`, in byte order, and whether there are more. `bytes_max` must have room for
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
        Ok(FirstKeys::read(self, query, limit + 1, bytes_max).await?.into_names())
    }

    /// As [`Client::count`].
    ///
    /// # Errors
    /// If a request fails.
    pub async fn count(&self, prefix: Bytes) -> Result<u64, Error> {
        // The keys stay at the node, so their bytes don't matter.
        let query =
            RangeQuery { bytes_max: VALUE_BYTES_MAX, ..RangeQuery::new(self.range_of(prefix), RangePurpose::Count) };
        let partitions = self.partitions_of(&query.range);
        let first_size = PageSize::share_of(COUNT_FIRST_RECORDS, usize::MAX, partitions.len());
        let mut pager = Pager::new(self, query, &partitions, first_size);
        let mut count = 0;
        while let Some(parts) = pager.next_of_all().await? {
            count += parts.iter().map(|part| part.count).sum::<u64>();
        }
        Ok(count)
    }

    /// As [`Client::delete_prefix`]. `delete` deletes one key, and returns whether it existed.
    ///
    /// # Errors
    /// If a request fails.
    pub async fn delete_prefix<F>(&self, prefix: Bytes, delete: impl Fn(Bytes) -> F) -> Result<u64, Error>
    where
        F: Future<Output = Result<bool, Error>>,
    {
        let mut keys = UndeletedKeys { pager: self.names(prefix, None), ready: VecDeque::new() };
        let mut deletes = FuturesUnordered::new();
        let mut progress = DeleteProgress::default();
        loop {
            let takes_key = progress.needs_keys() && deletes.len() < DELETES_MAX;
            tokio::select! {
                biased;
                Some(outcome) = deletes.next() => progress.on_deleted(outcome)?,
                key = keys.next(), if takes_key => {
                    if let Some(key) = progress.on_key(key)? {
                        deletes.push(delete_for_certain(key, &delete));
                    }
                }
                else => return progress.finish(),
            }
        }
    }
}

/// Returns whether the key existed. If an answer is lost, a second delete makes sure that the key is gone.
async fn delete_for_certain<F>(key: Bytes, delete: &impl Fn(Bytes) -> F) -> Result<bool, Error>
where
    F: Future<Output = Result<bool, Error>>,
{
    match delete(key.clone()).await {
        Err(unknown @ Error::Unknown { .. }) => match delete(key).await {
            Ok(_) => Ok(true),
            Err(Error::Fenced { .. }) => Err(unknown),
            Err(error) => Err(error),
        },
        outcome => outcome,
    }
}

/// Hands out the keys of the pages one by one.
struct UndeletedKeys {
    pager: Pager,
    ready: VecDeque<Bytes>,
}

impl UndeletedKeys {
    /// Each delete that ends cancels this call, so the pager's requests must run as tasks.
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        while self.ready.is_empty() {
            self.pager.send();
            let Some(parts) = self.pager.next_of_all().await? else { return Ok(None) };
            self.ready.extend(parts.into_iter().flat_map(|part| part.page.items).map(|item| item.name));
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

    /// Returns the key to delete next.
    fn on_key(&mut self, key: Result<Option<Bytes>, Error>) -> Result<Option<Bytes>, Error> {
        match &key {
            Ok(Some(_)) => self.has_begun = true,
            Ok(None) => self.has_all_keys = true,
            Err(error) if self.has_begun => return Err(self.partly_done(error)),
            Err(_) => {}
        }
        key
    }

    fn on_deleted(&mut self, outcome: Result<bool, Error>) -> Result<(), Error> {
        match outcome {
            Ok(existed) => self.deleted += u64::from(existed),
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
    /// How many keys begin with `prefix`.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn count(&self, prefix: impl Into<Bytes>) -> Result<u64, Error> {
        self.check_outside_function()?;
        self.while_progressing().range_reader().count(prefix.into()).await
    }

    /// Deletes the keys that begin with `prefix`, one by one, and returns their number. Keys that are written meanwhile may stay.
    ///
    /// # Errors
    /// As [`Client::delete_fenced`]; [`Error::Unknown`] if some keys may be gone. It is safe to repeat the call.
    pub async fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, Error> {
        self.check_outside_function()?;
        let reader = self.while_progressing().range_reader();
        reader.delete_prefix(prefix.into(), |key| self.delete_key(key)).await
    }

    /// Returns whether the key existed.
    async fn delete_key(&self, key: Bytes) -> Result<bool, Error> {
        Ok(self.delete(key, Condition::None).await? != DeleteOutcome::NotFound)
    }
}
