//! Requests that wait while other threads bring their records into memory. `prefetching.rs` explains why.

use crate::client_request::ClientRequest;
use crate::clock::Moment;
use crate::outbox::client::ClientOutbox;
use engine::Keyspace;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::RecordKey;

/// How many threads read for one shard.
const READING_MAX: usize = 16;
/// All waiting requests can become overdue at once, and then the shard reads their records without a break.
const WAITING_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct WaitingRequest {
    pub(super) outbox: Arc<ClientOutbox>,
    pub(super) request: ClientRequest,
    /// It continues then, with or without its records.
    pub(super) until: Moment,
}

/// The records of one request.
#[derive(Debug)]
pub(super) struct Prefetch {
    pub(super) keyspace: Keyspace,
    pub(super) keys: Vec<RecordKey>,
}

/// Requests are numbered in the order of their arrival. They count as pending for their clients, which bounds their memory.
#[derive(Debug, Default)]
pub(super) struct PrefetchQueue {
    waiting: BTreeMap<u64, WaitingRequest>,
    not_begun: BTreeMap<u64, Prefetch>,
    reading: usize,
    last_number: u64,
}

impl PrefetchQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.reading == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() >= WAITING_MAX
    }

    pub(super) fn push(&mut self, request: WaitingRequest, prefetch: Prefetch) {
        self.last_number += 1;
        self.waiting.insert(self.last_number, request);
        self.not_begun.insert(self.last_number, prefetch);
    }

    /// The next records to read, if a thread is free.
    pub(super) fn begin(&mut self) -> Option<(u64, Prefetch)> {
        if self.reading == READING_MAX {
            return None;
        }
        self.not_begun.pop_first().inspect(|_| self.reading += 1)
    }

    /// A thread is done. Returns its request, unless that was overdue.
    pub(super) fn end(&mut self, number: u64) -> Option<WaitingRequest> {
        self.reading -= 1;
        self.waiting.remove(&number)
    }

    /// The oldest request, if it has waited long enough.
    pub(super) fn take_overdue(&mut self, now: Moment) -> Option<WaitingRequest> {
        let (number, request) = self.waiting.first_entry().filter(|oldest| oldest.get().until <= now)?.remove_entry();
        self.not_begun.remove(&number);
        Some(request)
    }
}
