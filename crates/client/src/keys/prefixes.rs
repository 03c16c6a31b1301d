//! Counts and deletes all keys with a prefix. Neither happens at one instant.
//!
//! They need no order, so unlike a scan they read many partitions independently, in full pages.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::outcome::DeleteOutcome;
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::task::JoinSet;
use types::limits::PAGE_RECORDS_MAX;
use types::{Condition, ErrorCode, PageQuery, PartitionId, RecordKind};
use wire::requests::ExpiredKeys;

/// Deletes that are under way at once.
const DELETES_MAX: usize = 128;
/// A node reads one page after the other, and the last one must not time out.
const PAGES_MAX: usize = 64;
const PAGE_BYTES: usize = 64 << 10;

impl Client {
    /// How many keys begin with `prefix`.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn count(&self, prefix: impl Into<Bytes>) -> Result<u64, Error> {
        self.pages_of_keys(prefix.into(), ExpiredKeys::Skip)
            .try_fold(0, |count, keys| async move { Ok(count + keys.len() as u64) })
            .await
    }

    /// Deletes the keys that begin with `prefix`, one by one, and returns their number. Keys that are written meanwhile may stay.
    ///
    /// # Errors
    /// As [`Client::delete`]; [`Error::Unknown`] if some keys may be gone. It is safe to repeat the call.
    pub async fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, Error> {
        let has_begun = AtomicBool::new(false);
        let keys = self
            .pages_of_keys(prefix.into(), ExpiredKeys::Delete)
            .map_ok(|keys| stream::iter(keys).map(Ok))
            .try_flatten();
        let deletes = keys.map_ok(|key| {
            has_begun.store(true, Ordering::Relaxed);
            self.delete_for_certain(key)
        });
        let mut deletes = Box::pin(deletes.try_buffer_unordered(DELETES_MAX));
        let mut deleted = 0;
        loop {
            match deletes.try_next().await {
                Ok(Some(existed)) => deleted += u64::from(existed),
                Ok(None) => return Ok(deleted),
                Err(error) if !has_begun.load(Ordering::Relaxed) => return Err(error),
                Err(error) => {
                    let message = format!("at least {deleted} keys are deleted, and others may be left ({error})");
                    return Err(match error {
                        Error::NotDone { code: code @ ErrorCode::Refused, .. } => Error::NotDone { code, message },
                        _ => Error::Unknown { message },
                    });
                }
            }
        }
    }

    /// Returns whether the key existed.
    async fn delete_for_certain(&self, key: Bytes) -> Result<bool, Error> {
        match self.delete(key.clone(), Condition::None).await {
            Err(Error::Unknown { .. }) => self.delete(key, Condition::None).await.map(|_| true),
            outcome => Ok(outcome? != DeleteOutcome::NotFound),
        }
    }

    /// Each key once, in no particular order.
    fn pages_of_keys(&self, prefix: Bytes, expired: ExpiredKeys) -> impl Stream<Item = Result<Vec<Bytes>, Error>> {
        let partitions = self.view().partition_count.partitions_of_prefix(&prefix);
        let to_read: Vec<(PartitionId, Bytes)> = partitions.map(|partition| (partition, Bytes::new())).collect();
        // Tasks, so that their answers are taken in time while the caller is busy.
        let reading = (self.while_progressing(), prefix, to_read, JoinSet::new());
        stream::try_unfold(reading, move |(client, prefix, mut to_read, mut requests)| async move {
            while requests.len() < PAGES_MAX
                && let Some((partition, after)) = to_read.pop()
            {
                let (client, query) = (client.clone(), keys_after(prefix.clone(), after));
                requests.spawn(async move { (partition, client.page_with(partition, query, expired).await) });
            }
            let Some(answer) = requests.join_next().await else { return Ok(None) };
            let ended =
                |error| Error::NotDone { code: ErrorCode::Internal, message: format!("a page was not read: {error}") };
            let (partition, page) = answer.map_err(ended)?;
            let mut page = page?;
            if client.hides_namespaces {
                page.hide_namespaces(&prefix);
            }
            to_read.extend(page.resume.map(|after| (partition, after)));
            Ok(Some((page.items.into_iter().map(|item| item.name).collect(), (client, prefix, to_read, requests))))
        })
    }
}

fn keys_after(prefix: Bytes, after: Bytes) -> PageQuery {
    let (records_max, bytes_max) = (PAGE_RECORDS_MAX, PAGE_BYTES);
    PageQuery { kind: RecordKind::User, prefix, after, records_max, bytes_max, names_only: true, with_lifetimes: false }
}
