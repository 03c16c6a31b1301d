//! Counts and deletes all keys with a prefix. Like the scan that they use, neither happens at one instant.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::outcome::DeleteOutcome;
use crate::keys::scan::ScanOptions;
use bytes::Bytes;
use futures::{Stream, TryStreamExt, stream};
use std::sync::atomic::{AtomicBool, Ordering};
use types::{Condition, ErrorCode};

/// Deletes that are under way at once.
const DELETES_MAX: usize = 128;
const SCAN_BYTES_MAX: usize = 4 << 20;

impl Client {
    /// How many keys begin with `prefix`.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn count(&self, prefix: impl Into<Bytes>) -> Result<u64, Error> {
        self.keys(prefix.into()).try_fold(0, |count, _| async move { Ok(count + 1) }).await
    }

    /// Deletes the keys that begin with `prefix`, one by one, and returns their number. Keys that are written meanwhile may stay.
    ///
    /// # Errors
    /// As [`Client::delete`]; [`Error::Unknown`] if some keys may be gone. It is safe to repeat the call.
    pub async fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, Error> {
        let has_begun = AtomicBool::new(false);
        let deletes = self.keys(prefix.into()).map_ok(|key| {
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

    fn keys(&self, prefix: Bytes) -> impl Stream<Item = Result<Bytes, Error>> {
        let options = ScanOptions { prefix, keys_only: true, memory_bytes_max: SCAN_BYTES_MAX, ..Default::default() };
        stream::try_unfold(self.scan(options), |mut scan| async { Ok(scan.next().await?.map(|item| (item.key, scan))) })
    }
}
