//! Counts and deletes all keys with a prefix. Neither happens at one instant.
//!
//! They need no order, so unlike a scan they read many partitions independently. The first pages take one request for each node.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::outcome::DeleteOutcome;
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, future, stream};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::task::JoinSet;
use types::limits::{PAGE_RECORDS_MAX, VALUE_BYTES_MAX};
use types::{Condition, ErrorCode, PartitionId, RangePart, RangePurpose, RangeQuery};

/// Deletes that are under way at once.
const DELETES_MAX: usize = 128;
/// A node reads one page after the other, and the last one must not time out.
const PAGES_MAX: usize = 64;
const PAGE_BYTES: usize = 64 << 10;
/// What the first pages of all partitions have together, and the least that each has.
const FIRST_RECORDS: usize = 32_768;
const FIRST_RECORDS_MIN: usize = 8;

impl Client {
    /// How many keys begin with `prefix`.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn count(&self, prefix: impl Into<Bytes>) -> Result<u64, Error> {
        self.check_outside_function()?;
        self.pages_of_keys(prefix.into(), RangePurpose::Count)
            .try_fold(0, async |count, part| Ok(count + part.count))
            .await
    }

    /// Deletes the keys that begin with `prefix`, one by one, and returns their number. Keys that are written meanwhile may stay.
    ///
    /// # Errors
    /// As [`Client::delete_fenced`]; [`Error::Unknown`] if some keys may be gone. It is safe to repeat the call.
    pub async fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, Error> {
        self.check_outside_function()?;
        let (has_begun, is_fenced) = (AtomicBool::new(false), AtomicBool::new(false));
        let keys = self
            .pages_of_keys(prefix.into(), RangePurpose::Scan)
            .map_ok(|part| stream::iter(part.page.items).map(|item| Ok(item.name)))
            .try_flatten()
            .take_while(|_| future::ready(!is_fenced.load(Ordering::Relaxed)));
        let deletes = keys.map_ok(|key| {
            has_begun.store(true, Ordering::Relaxed);
            self.delete_for_certain(key)
        });
        let mut deletes = Box::pin(deletes.try_buffer_unordered(DELETES_MAX));
        let (mut deleted, mut fenced) = (0, None);
        let error = loop {
            match deletes.try_next().await {
                Ok(Some(existed)) => deleted += u64::from(existed),
                // The deletes that are under way tell whether anything was changed.
                Err(error @ Error::Fenced { .. }) => {
                    is_fenced.store(true, Ordering::Relaxed);
                    fenced = Some(error);
                }
                Ok(None) => match fenced {
                    None => return Ok(deleted),
                    Some(error) if deleted == 0 => return Err(error),
                    Some(error) => break error,
                },
                Err(error) if !has_begun.load(Ordering::Relaxed) => return Err(error),
                Err(error) => break error,
            }
        };
        let message = format!("at least {deleted} keys are deleted, and others may be left ({error})");
        Err(match error {
            Error::NotDone { code: code @ ErrorCode::Refused, .. } => Error::NotDone { code, message },
            _ => Error::Unknown { message },
        })
    }

    /// Returns whether the key existed.
    async fn delete_for_certain(&self, key: Bytes) -> Result<bool, Error> {
        match self.delete(key.clone(), Condition::None).await {
            Err(unknown @ Error::Unknown { .. }) => match self.delete(key, Condition::None).await {
                Err(Error::Fenced { .. }) => Err(unknown),
                outcome => outcome.map(|_| true),
            },
            outcome => Ok(outcome? != DeleteOutcome::NotFound),
        }
    }

    /// Each key once, in no particular order.
    fn pages_of_keys(&self, prefix: Bytes, purpose: RangePurpose) -> impl Stream<Item = Result<RangePart, Error>> {
        let partitions: Vec<PartitionId> = self.view().partition_count.partitions_of_prefix(&prefix).collect();
        let mut query = RangeQuery::new(self.range_of(prefix), purpose);
        // The keys of a count stay at the node.
        (query.names_only, query.bytes_max) =
            (true, if purpose == RangePurpose::Count { VALUE_BYTES_MAX } else { PAGE_BYTES });
        let mut first = query.clone();
        first.records_max = (FIRST_RECORDS / partitions.len()).clamp(FIRST_RECORDS_MIN, PAGE_RECORDS_MAX);
        // Tasks, so that their answers are taken in time while the caller is busy.
        let reading = (self.while_progressing(), query, vec![(first, partitions)], JoinSet::new());
        let pages = stream::try_unfold(reading, |(client, query, mut to_read, mut requests)| async move {
            while requests.len() < PAGES_MAX
                && let Some((query, partitions)) = to_read.pop()
            {
                let client = client.clone();
                requests.spawn(async move { client.read_partitions(&query, &partitions).await });
            }
            let Some(answer) = requests.join_next().await else { return Ok(None) };
            let ended =
                |error| Error::NotDone { code: ErrorCode::Internal, message: format!("a page was not read: {error}") };
            let parts = answer.map_err(ended)??;
            let next = |part: &RangePart| Some((query.continued(part.page.resume.as_ref()?), vec![part.partition]));
            to_read.extend(parts.iter().filter_map(next));
            Ok(Some((stream::iter(parts).map(Ok), (client, query, to_read, requests))))
        });
        pages.try_flatten()
    }
}
