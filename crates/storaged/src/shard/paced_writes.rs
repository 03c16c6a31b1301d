//! Lets new writes wait while they arrive faster than the engine takes them. [`crate::store::write_pace`] decides when that is.
//!
//! To a replica, such a write has merely arrived later. Waiting writes count as pending for their clients, which bounds their
//! memory.

use super::waiting_writes::PacedWrite;
use super::worker::{BURST_BYTES_MAX, Shard};
use crate::mail::client_request::ClientRequest;
use crate::mail::outbox::client::ClientOutbox;
use std::sync::Arc;
use types::ErrorCode;

/// After this time a write continues anyway. It is refused if the memory is full.
const WAIT_MAX_MS: u64 = 500;

impl Shard {
    /// A request has arrived from a client.
    pub(super) fn on_new_request(&mut self, outbox: &Arc<ClientOutbox>, request: ClientRequest) {
        if request.operation.changes() && (!self.paced.is_empty() || self.context.memory.fills_too_fast()) {
            metrics::counter!("storaged_paced_writes_total").increment(1);
            let until = self.now.after_ms(WAIT_MAX_MS).min(request.deadline);
            self.paced.push_back(PacedWrite { outbox: outbox.clone(), request, until });
        } else {
            self.prefetch_or_begin(outbox, request);
        }
    }

    /// Continues waiting writes in the order of their arrival, as many as fit into a burst.
    pub(super) fn continue_paced_writes(&mut self) {
        if self.paced.is_empty() {
            return;
        }
        let (now, has_room) = (self.now, self.stops_at.is_some() || !self.context.memory.fills_too_fast());
        let mut bytes = 0;
        while bytes < BURST_BYTES_MAX && self.paced.front().is_some_and(|oldest| has_room || oldest.until <= now) {
            let Some(PacedWrite { outbox, request, .. }) = self.paced.pop_front() else { return };
            bytes += request.operation.bytes();
            if now < request.deadline {
                self.prefetch_or_begin(&outbox, request);
            } else {
                self.refuse(outbox, request.number, request.partition, ErrorCode::DeadlineExceeded);
            }
        }
    }
}
