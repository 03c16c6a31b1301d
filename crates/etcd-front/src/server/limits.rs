//! What the clients of one namespace may take of a front. Each namespace has its own, so a flood stops no neighbour.

use crate::namespace::CALL_TIMEOUT;
use crate::refusal::Refusal;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Calls and streams at a time.
const CALLS_MAX: usize = 16_384;
/// Calls whose sender is not known to be a user.
const STRANGERS_MAX: usize = 1024;
/// Requests that look at a range of keys, and watchers at a large revision. Each takes a thread, and its answer is not counted before it is encoded.
const SCANS_MAX: usize = 8;
const REQUEST_BYTES_MAX: usize = 128 << 20;
const WATCHER_BYTES_MAX: usize = 64 << 20;
const ANSWER_BYTES_MAX: usize = 128 << 20;
/// Smaller answers never wait, so clients that don't read can't hold them up.
const SMALL_ANSWER_BYTES: usize = 8 << 10;
/// What a request takes besides its bytes.
const REQUEST_OVERHEAD_BYTES: usize = 512;

pub(super) type Permit = OwnedSemaphorePermit;

#[derive(Debug)]
pub(super) struct Limits {
    calls: Arc<Semaphore>,
    strangers: Arc<Semaphore>,
    scans: Arc<Semaphore>,
    request_bytes: Arc<Semaphore>,
    watcher_bytes: Arc<Semaphore>,
    answer_bytes: Arc<Semaphore>,
}

fn take(limit: &Arc<Semaphore>, count: usize) -> Result<Permit, Refusal> {
    let count = u32::try_from(count).map_err(|_| Refusal::TooManyRequests)?;
    limit.clone().try_acquire_many_owned(count).map_err(|_| Refusal::TooManyRequests)
}

impl Limits {
    pub(super) fn new() -> Limits {
        let limit = |count| Arc::new(Semaphore::new(count));
        Limits {
            calls: limit(CALLS_MAX),
            strangers: limit(STRANGERS_MAX),
            scans: limit(SCANS_MAX),
            request_bytes: limit(REQUEST_BYTES_MAX),
            watcher_bytes: limit(WATCHER_BYTES_MAX),
            answer_bytes: limit(ANSWER_BYTES_MAX),
        }
    }

    pub(super) fn call(&self) -> Result<Permit, Refusal> {
        take(&self.calls, 1)
    }

    pub(super) fn stranger(&self) -> Result<Permit, Refusal> {
        take(&self.strangers, 1)
    }

    /// A watcher would lose its stream by an error, so it waits as long as it takes.
    pub(super) async fn scan_patiently(&self) -> Option<Permit> {
        self.scans.clone().acquire_owned().await.ok()
    }

    pub(super) async fn scan(&self, scans: bool) -> Result<Option<Permit>, Refusal> {
        if !scans {
            return Ok(None);
        }
        tokio::time::timeout(CALL_TIMEOUT, self.scan_patiently()).await.map_err(|_| Refusal::TooManyRequests)
    }

    pub(super) fn request(&self, bytes: usize) -> Result<Permit, Refusal> {
        take(&self.request_bytes, bytes + REQUEST_OVERHEAD_BYTES)
    }

    pub(super) fn watchers(&self, bytes: usize) -> Result<Permit, Refusal> {
        take(&self.watcher_bytes, bytes)
    }

    /// Waits until other answers have been sent, or their connections closed. A larger one than the limit takes all of it.
    pub(super) async fn answer(&self, bytes: usize) -> Option<Permit> {
        if bytes <= SMALL_ANSWER_BYTES {
            return None;
        }
        self.answer_bytes.clone().acquire_many_owned(bytes.min(ANSWER_BYTES_MAX) as u32).await.ok()
    }
}
