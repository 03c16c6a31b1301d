//! P106 (names): the first contact with a cluster has the caller's whole timeout.
//!
//! Each step of a call has a short limit, so that a silent server is soon left. But a new client doesn't know yet how far away
//! the servers are, or how slow its name server is. Look-ups and measurements of the distance go on after an attempt has failed.
//! So a call that has met silence is repeated. One that all servers have refused is not.

use crate::error::Error;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Also by how much the attempts end before the timeout, so that the caller gets their error instead of its own.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(crate) struct FirstContact {
    /// All calls share one timeout, which counts from the first.
    began: OnceLock<Instant>,
    is_made: AtomicBool,
    silences: AtomicU64,
}

impl FirstContact {
    pub(crate) fn note_answer(&self) {
        self.is_made.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_made(&self) -> bool {
        self.is_made.load(Ordering::Relaxed)
    }

    pub(crate) fn note_silence(&self) {
        self.silences.fetch_add(1, Ordering::Relaxed);
    }

    /// Grows whenever a server has not answered a call in time.
    pub(crate) fn silences(&self) -> u64 {
        self.silences.load(Ordering::Relaxed)
    }

    /// Repeats `call` while it meets silence, unless a server has answered before or the timeout has passed.
    pub(crate) async fn insist<T, F>(&self, timeout: Duration, call: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let began = *self.began.get_or_init(Instant::now);
        let left = || timeout.saturating_sub(RETRY_PAUSE + began.elapsed());
        let mut last_error = None;
        loop {
            let (was_made, silences) = (self.is_made(), self.silences());
            let outcome = match last_error {
                // An attempt that the timeout cuts short says less than the one before it.
                Some(error) => tokio::time::timeout(left(), call()).await.map_err(|_| error)?,
                None => call().await,
            };
            match outcome {
                Err(error @ Error::NoViewleader { .. })
                    if !was_made && self.silences() > silences && left() > RETRY_PAUSE =>
                {
                    last_error = Some(error);
                }
                outcome => return outcome,
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
