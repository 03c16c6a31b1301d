//! Keeps a shard from waiting for the disk when the data is larger than memory.
//!
//! A replica reads its state in the middle of a step, and the whole shard waits meanwhile. So while the engine reads slowly,
//! another thread reads a request's records first, which brings them into the engine's caches. The disk gets many reads at
//! a time, and requests for cached records pass those that wait.
//!
//! Safety doesn't depend on any of this. The replica reads the records again, and to it the request has merely arrived later.

use super::worker::Shard;
use crate::mail::client_request::ClientRequest;
use crate::mail::outbox::client::ClientOutbox;
use crate::store::engine_threads::prefetcher::Prefetch;
use engine::Keyspace;
use std::sync::Arc;
use types::{ErrorCode, RecordKey};
use wire::requests::ClientOperation;

impl Shard {
    pub(super) fn prefetch_or_begin(&mut self, outbox: &Arc<ClientOutbox>, request: ClientRequest) {
        let Some(prefetch) = self.records_on_disk(&request) else { return self.on_request(outbox, request) };
        metrics::counter!("storaged_prefetches_total").increment(1);
        self.prefetches.push(outbox.clone(), request, prefetch, self.now);
    }

    /// The records for which the request would probably have to wait.
    fn records_on_disk(&self, request: &ClientRequest) -> Option<Prefetch> {
        let (engine, partition) = (&self.context.engine, request.partition);
        if !engine.reads_slowly() || self.prefetches.is_full() || self.stops_at.is_some() {
            return None;
        }
        let names = match &request.operation {
            ClientOperation::Get(key) => vec![key],
            ClientOperation::Mutate(mutation, ..) => vec![&mutation.key],
            ClientOperation::Collect(keys) => keys.iter().collect(),
            ClientOperation::Transact(transaction, ..) => {
                transaction.keys().filter(|key| self.context.view.partition_of(key) == partition).collect()
            }
            // Scans have a thread of their own.
            ClientOperation::Scan(..) => return None,
        };
        let replica = &self.replicas.get(self.slot_of(partition))?.as_ref()?.replica;
        let keyspace = Keyspace { partition, generation: replica.meta().generation };
        let keys = names.into_iter().cloned().map(RecordKey::user);
        let keys: Vec<_> =
            keys.filter(|key| !replica.has_unapplied(key) && !engine.has_cached(keyspace, key)).collect();
        (!keys.is_empty()).then_some(Prefetch { keyspace, keys })
    }

    /// Call this in each burst, after its last new request.
    pub(super) fn continue_prefetches(&mut self) {
        if self.prefetches.is_empty() {
            return;
        }
        for (outbox, request) in self.prefetches.advance(self.now) {
            if self.now < request.deadline {
                self.on_request(&outbox, request);
            } else {
                self.refuse(outbox, request.number, request.partition, ErrorCode::DeadlineExceeded);
            }
        }
    }
}
