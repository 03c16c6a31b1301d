//! How long a request may take, and whose fault it is if it fails: P68 (a local trouble stays local).
//!
//! A request without an answer may be lost, or on a slow line. A read that fails may concern its object, or the whole target. In both
//! cases, a small request to another object tells which it is.

use super::objects::Objects;
use crate::error::Error;
use crate::pack::RESERVE;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A request may take this long, plus the time for its bytes.
const ANSWER_MAX: Duration = Duration::from_secs(30);
const PROBE_MAX: Duration = Duration::from_secs(10);
const USUAL_BYTES_PER_SECOND: u64 = 1 << 20;
/// What one request gets if several share a line of 2 Mbit/s.
const BYTES_PER_SECOND_MIN: u64 = 32 << 10;
/// Even the slowest line carries this much in a few seconds.
const SMALL_BYTES_MAX: u64 = 256 << 10;
/// The line is fast again once it carries this much at the usual rate.
const LARGE_BYTES_MIN: u64 = 4 << 20;
/// A listing may have many pages.
const LISTING_MAX: Duration = Duration::from_secs(300);
/// An object is unreadable after so many failures in a row, while others can be read.
const FAILURES_MAX: u32 = 4;

/// What a request carries.
#[derive(Clone, Copy)]
pub(super) enum Load {
    Bytes(u64),
    Listing,
}

impl Load {
    /// The time limit as long as nothing shows that the target is slow, and the limit otherwise.
    fn limits(self) -> (Duration, Duration) {
        let Load::Bytes(bytes) = self else { return (ANSWER_MAX, LISTING_MAX) };
        let at_rate = |bytes_per_second| ANSWER_MAX + Duration::from_secs(bytes / bytes_per_second);
        let usual_rate = if bytes <= SMALL_BYTES_MAX { BYTES_PER_SECOND_MIN } else { USUAL_BYTES_PER_SECOND };
        (at_rate(usual_rate), at_rate(BYTES_PER_SECOND_MIN))
    }
}

/// The time limits for the requests to one target. Clones share what they have learned about its line.
#[derive(Clone)]
pub(super) struct Patience {
    objects: Arc<dyn Objects>,
    is_line_slow: Arc<AtomicBool>,
}

impl Patience {
    pub(super) fn with(objects: Arc<dyn Objects>) -> Patience {
        Patience { objects, is_line_slow: Arc::default() }
    }

    /// Sends a request. If it runs out of time although the target answers others, it is sent again with more time.
    pub(super) async fn ask<T, F>(&self, what: &str, load: Load, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, String>>,
    {
        let (usual, longest) = load.limits();
        let is_line_slow = matches!(load, Load::Bytes(_)) && self.is_line_slow.load(Ordering::Relaxed);
        let mut limit = if is_line_slow { longest } else { usual };
        loop {
            let began = Instant::now();
            if let Ok(outcome) = timeout(limit, request()).await {
                let answer = outcome.map_err(|why| Error::Target(format!("can't {what}: {why}")))?;
                self.note_speed(load, began.elapsed());
                return Ok(answer);
            }
            let silence = format!("can't {what}: no answer within {} s", limit.as_secs());
            tracing::warn!("{silence}");
            if limit == longest || timeout(PROBE_MAX, self.objects.read(RESERVE, 0..1)).await.is_err() {
                return Err(Error::Silent(silence));
            }
            limit = longest;
        }
    }

    fn note_speed(&self, load: Load, time: Duration) {
        let Load::Bytes(bytes) = load else { return };
        if time > load.limits().0 {
            self.is_line_slow.store(true, Ordering::Relaxed);
        } else if bytes >= LARGE_BYTES_MIN && time.as_secs() < bytes / USUAL_BYTES_PER_SECOND {
            self.is_line_slow.store(false, Ordering::Relaxed);
        }
    }

    /// Repeats a read of one object for as long as the failures may be that object's. `names` are those of all objects.
    ///
    /// # Errors
    /// [`Error::Unreadable`] if they are. Otherwise the error of the read.
    pub(super) async fn insist<'a, T, F>(
        &self,
        name: &str,
        names: impl Iterator<Item = &'a String>,
        read: impl Fn() -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut outcome = read().await;
        if outcome.is_ok() {
            return outcome;
        }
        let others: Vec<&String> = names.filter(|other| *other != name).collect();
        let mut failures = 0;
        loop {
            let (why, weight) = match &outcome {
                Err(Error::Target(why)) => (why.clone(), 1),
                // Each of these has cost half a minute.
                Err(Error::Silent(why)) => (why.clone(), FAILURES_MAX / 2),
                _ => return outcome,
            };
            if !self.can_read_one_of(&others).await {
                return outcome;
            }
            failures += weight;
            if failures >= FAILURES_MAX {
                return Err(Error::Unreadable(why));
            }
            outcome = read().await;
        }
    }

    /// Tries the first, the middle and the last one.
    async fn can_read_one_of(&self, names: &[&String]) -> bool {
        let chosen = [names.first(), names.get(names.len() / 2), names.last()];
        let mut reads = FuturesUnordered::new();
        for name in chosen.into_iter().flatten() {
            reads.push(timeout(PROBE_MAX, self.objects.read(name, 0..1)));
        }
        while let Some(outcome) = reads.next().await {
            if matches!(outcome, Ok(Ok(Some(_)))) {
                return true;
            }
        }
        false
    }
}
