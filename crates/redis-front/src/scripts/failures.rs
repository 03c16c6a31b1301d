//! Keeps django-redis from hiding that its script has failed.
//!
//! After any error, its `incr` falls back to `EXISTS`, `TTL`, `GET` and `SET`, and reports success. That overwrites the increments
//! of others. So for a moment after the cluster has failed a script, the first two commands fail for the script's key, too.

use crate::arguments::Refusal;
use crate::reply::{ErrorKind, Reply};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

const REMEMBERED: Duration = Duration::from_secs(1);

/// When a script has last failed, by key.
#[derive(Default)]
pub(crate) struct Failures(Mutex<HashMap<Bytes, Instant>>);

impl Failures {
    pub(super) fn note(&self, keys: &[Bytes], error: &Reply) {
        let ([key], Reply::Error(why)) = (keys, error) else { return };
        if !matches!(ErrorKind::of(why), ErrorKind::Unavailable | ErrorKind::Unknown) {
            return;
        }
        let mut by_key = self.0.lock();
        if by_key.len() == by_key.capacity() {
            by_key.retain(|_, failed| failed.elapsed() < REMEMBERED);
        }
        by_key.insert(key.clone(), Instant::now());
    }

    pub(crate) fn check(&self, command: &str, key: &Bytes) -> Result<(), Refusal> {
        match command {
            "exists" | "ttl" if self.0.lock().get(key).is_some_and(|failed| failed.elapsed() < REMEMBERED) => {
                Err("UNAVAILABLE a script for this key has just failed, and may have taken effect; try again".into())
            }
            _ => Ok(()),
        }
    }
}
