//! The keys of one partition, and the log that watchers read.

use bytes::Bytes;
use client::WatchEvent;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{Lifetime, Seq, namespaces};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Entry {
    pub(crate) value: Bytes,
    pub(crate) version: u64,
    /// `Until` a time of the agreed time, or a lease.
    pub(crate) lifetime: Option<Lifetime>,
    /// By the agreed time.
    pub(crate) written_ms: u64,
}

impl Entry {
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        match self.lifetime {
            Some(Lifetime::Until(time_ms)) => Some(time_ms),
            _ => None,
        }
    }

    /// As a node tells it to clients.
    pub(super) fn lifetime_at(&self, now_ms: u64) -> Option<Lifetime> {
        self.lifetime.map(|lifetime| lifetime.left_at(now_ms))
    }
}

pub(crate) type Keys = BTreeMap<Bytes, Entry>;

/// What one entry of the log does: each key with its new value.
pub(super) type Writes = Vec<(Bytes, Option<Entry>)>;

#[derive(Clone, Debug, Default)]
pub(super) struct Partition {
    pub(super) keys: Arc<Keys>,
    /// Each entry, with the keys as they were before it.
    log: Vec<(Arc<Writes>, Arc<Keys>)>,
    /// The position before the first entry of `log`. Earlier changes are forgotten.
    log_start: u64,
}

impl Partition {
    pub(super) fn position(&self) -> u64 {
        self.log_start + self.log.len() as u64
    }

    pub(super) fn append(&mut self, writes: Writes) {
        let before = self.keys.clone();
        let keys = Arc::make_mut(&mut self.keys);
        for (key, entry) in &writes {
            match entry {
                Some(entry) => keys.insert(key.clone(), entry.clone()),
                None => keys.remove(key),
            };
        }
        self.log.push((writes.into(), before));
    }

    pub(super) fn forget_changes(&mut self) {
        self.begin_after(self.position());
    }

    pub(super) fn begin_after(&mut self, position: u64) {
        self.log_start = self.position().max(position);
        self.log.clear();
    }

    /// Takes back up to `count` entries, so their positions are used again.
    pub(super) fn lose(&mut self, count: u64) {
        for _ in 0..count {
            if let Some((_, before)) = self.log.pop() {
                self.keys = before;
            }
        }
    }

    /// The changes of up to `count` entries after a position, and the position after them. `None` if they are forgotten.
    pub(super) fn changes(&self, after: u64, count: usize) -> Option<(Vec<WatchEvent>, u64)> {
        let entries = self.log.iter().skip(after.checked_sub(self.log_start)? as usize).take(count);
        let mut events = Vec::new();
        let mut through = after;
        for (writes, _) in entries {
            through += 1;
            events.extend(writes.iter().filter(|(key, _)| !namespaces::is_secret(key)).map(|(key, entry)| {
                WatchEvent::Changed {
                    key: key.clone(),
                    value: entry.as_ref().map(|entry| entry.value.clone()),
                    version: Seq(through),
                    lifetime: entry.as_ref().and_then(|entry| entry.lifetime),
                    expired: false,
                    more: false,
                }
            }));
        }
        Some((events, through))
    }
}
