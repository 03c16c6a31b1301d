//! Keeps a shard from waiting for the disk when the data is larger than memory.
//!
//! A replica reads its state in the middle of a step, and the whole shard waits meanwhile. So while the engine reads slowly,
//! another thread reads a request's records first, which brings them into the engine's caches. The disk gets many reads at
//! a time, and requests for cached records pass those that wait.
//!
//! Safety doesn't depend on any of this. The replica reads the records again, and to it the request has merely arrived later.

use super::prefetch_queue::{Prefetch, WaitingRequest};
use super::worker::Shard;
use crate::client_request::ClientRequest;
use crate::outbox::client::ClientOutbox;
use crate::shard_inbox::Completion;
use engine::Keyspace;
use std::sync::Arc;
use types::{ErrorCode, RecordKey};
use wire::requests::ClientOperation;

/// After this time, the shard reads by itself. That slows down clients that send too much, and a disk that hangs stops the
/// shard, so that other nodes take over.
const WAIT_MAX_MS: u64 = 500;

impl Shard {
    pub(super) fn prefetch_or_begin(&mut self, outbox: &Arc<ClientOutbox>, request: ClientRequest) {
        let Some(prefetch) = self.records_on_disk(&request) else { return self.on_request(outbox, request) };
        metrics::counter!("storaged_prefetches_total").increment(1);
        let until = self.now.after_ms(WAIT_MAX_MS);
        self.prefetches.push(WaitingRequest { outbox: outbox.clone(), request, until }, prefetch);
        self.begin_prefetch();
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

    fn begin_prefetch(&mut self) {
        let Some((number, Prefetch { keyspace, keys })) = self.prefetches.begin() else { return };
        let (engine, completions) = (self.context.engine.clone(), self.completions.clone());
        tokio::task::spawn_blocking(move || {
            // The replica will meet the same error, and knows what to do about it.
            let _failed = keys.iter().try_for_each(|key| engine.get(keyspace, key).map(drop));
            // A node that stops may close the engine right after the completion.
            drop(engine);
            let _shard_has_ended = completions.send(Completion::Prefetched(number));
        });
    }

    pub(super) fn on_prefetched(&mut self, number: u64) {
        let waiting = self.prefetches.end(number);
        self.begin_prefetch();
        if let Some(waiting) = waiting {
            self.end_wait(waiting);
        }
    }

    pub(super) fn end_overdue_prefetches(&mut self) {
        while let Some(waiting) = self.prefetches.take_overdue(self.now) {
            self.end_wait(waiting);
        }
    }

    fn end_wait(&mut self, WaitingRequest { outbox, request, .. }: WaitingRequest) {
        if self.now < request.deadline {
            self.on_request(&outbox, request);
        } else {
            self.refuse(outbox, request.number, request.partition, ErrorCode::DeadlineExceeded);
        }
    }
}
