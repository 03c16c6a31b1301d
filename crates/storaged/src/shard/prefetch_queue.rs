//! Requests that wait while other threads bring their records into memory. `prefetching.rs` explains why.

use crate::basics::clock::Moment;
use crate::mail::client_request::ClientRequest;
use crate::mail::outbox::client::ClientOutbox;
use crate::store::engine_threads::prefetcher::{Prefetch, Prefetcher};
use std::collections::BTreeMap;
use std::sync::Arc;

/// All waiting requests can become overdue at once, and then the shard reads their records without a break.
const WAITING_MAX: usize = 1024;
/// After this time, the shard reads by itself. That slows down clients that send too much, and a disk that hangs stops the
/// shard, so that other nodes take over.
const WAIT_MAX_MS: u64 = 500;
/// The shard looks this often while requests wait. Otherwise a slow read would delay those behind it, and those that are done.
const LOOK_EVERY_MS: u64 = 1;

struct WaitingRequest {
    outbox: Arc<ClientOutbox>,
    request: ClientRequest,
    since: Moment,
}

/// Requests are numbered in the order of their arrival. They count as pending for their clients, which bounds their memory.
pub(super) struct PrefetchQueue {
    prefetcher: Prefetcher,
    waiting: BTreeMap<u64, WaitingRequest>,
    last_number: u64,
}

impl PrefetchQueue {
    pub(super) fn new(prefetcher: Prefetcher) -> PrefetchQueue {
        PrefetchQueue { prefetcher, waiting: BTreeMap::new(), last_number: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// A thread may still read for a request that was overdue.
    pub(super) fn is_idle(&self) -> bool {
        self.is_empty() && !self.prefetcher.is_reading()
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() >= WAITING_MAX
    }

    pub(super) fn push(&mut self, outbox: Arc<ClientOutbox>, request: ClientRequest, prefetch: Prefetch, now: Moment) {
        self.last_number += 1;
        self.waiting.insert(self.last_number, WaitingRequest { outbox, request, since: now });
        self.prefetcher.add(self.last_number, prefetch);
    }

    /// When the shard has to call [`PrefetchQueue::advance`] again.
    pub(super) fn next_due(&self, now: Moment) -> Option<Moment> {
        (!self.is_empty()).then(|| now.after_ms(LOOK_EVERY_MS))
    }

    /// Returns the requests whose records are in memory, or that have waited long enough. Starts threads for the others.
    pub(super) fn advance(&mut self, now: Moment) -> Vec<(Arc<ClientOutbox>, ClientRequest)> {
        let done = self.prefetcher.take_done();
        let mut ready: Vec<_> = done.iter().filter_map(|number| self.waiting.remove(number)).collect();
        while let Some(oldest) = self.waiting.first_entry().filter(|it| it.get().since.after_ms(WAIT_MAX_MS) <= now) {
            self.prefetcher.cancel(*oldest.key());
            ready.push(oldest.remove());
        }
        if let Some(oldest) = self.waiting.values().next() {
            self.prefetcher.start_threads(oldest.since.after_ms(LOOK_EVERY_MS) < now);
        }
        ready.into_iter().map(|waiting| (waiting.outbox, waiting.request)).collect()
    }
}
