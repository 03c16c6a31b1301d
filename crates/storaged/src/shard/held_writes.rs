//! Lets all new writes wait for a moment, so that a backup can find a position in each partition that belongs to the same
//! instant. `client/src/one_instant.rs` explains how.
//!
//! Only clients' requests wait. What has already reached a replica continues, and so do reads. The wait ends after
//! [`HOLD_MAX_MS`] at the latest, whatever becomes of the backup.

use super::waiting_writes::WaitingWrites;
use super::worker::Shard;
use crate::mail::client_request::ClientRequest;
use crate::mail::codec::answers;
use crate::mail::outbox::client::ClientOutbox;
use replcore::RoleSummary;
use std::sync::Arc;
use types::ErrorCode;
use wire::v1;

/// The longest time that writes wait for one backup.
const HOLD_MAX_MS: u64 = 1_000;
/// The most writes that wait in a shard, and their keys and values. Further ones are refused, and clients repeat them.
const WAITING_MAX: usize = 8192;
const WAITING_BYTES_MAX: usize = 16 << 20;

impl Shard {
    /// Begins, continues or ends the wait, and tells how far each partition is that this shard serves.
    pub(super) fn hold_writes(&mut self, hold: u64, release: bool) -> v1::HoldWritesReply {
        self.end_overdue_hold();
        let held_since = self.held.as_ref().is_some_and(|held| held.hold == hold);
        let partitions = self.replicas.iter().flatten().filter_map(|hosted| {
            let RoleSummary::Serving(term) = hosted.replica.role() else { return None };
            let through = hosted.replica.serves_through()?;
            Some(v1::HeldPartition {
                partition: hosted.replica.partition().0,
                term: term.0,
                through: through.0,
                in_transaction: !hosted.replica.in_doubt().is_empty(),
            })
        });
        let reply = v1::HoldWritesReply { held_since, partitions: partitions.collect() };
        if release && held_since {
            self.continue_writes();
        } else if !release && !held_since && self.stops_at.is_none() {
            // Another backup that has been waiting finds out, and begins again.
            self.continue_writes();
            let until = self.now.after_ms(HOLD_MAX_MS);
            self.held = Some(WaitingWrites { hold, until, requests: Vec::new(), bytes: 0 });
        }
        reply
    }

    /// Keeps a write if writes have to wait now. Returns any other request. Transactions count as writes, because they also
    /// lock what they read.
    pub(super) fn hold_back(&mut self, outbox: &Arc<ClientOutbox>, request: ClientRequest) -> Option<ClientRequest> {
        let is_write = request.operation.stamp().is_some();
        let Some(held) = self.held.as_mut().filter(|_| is_write) else { return Some(request) };
        if held.requests.len() < WAITING_MAX && held.bytes < WAITING_BYTES_MAX {
            held.bytes += request.operation.bytes();
            held.requests.push((outbox.clone(), request));
            return None;
        }
        let (node, partition) = (self.context.identity.node, Some(request.partition));
        let why = Some("many writes wait for a backup; try again".to_owned());
        let view = Some(self.context.view.as_ref());
        let response = answers::refusal(request.number, node, partition, ErrorCode::Overloaded, why, view);
        self.output.answer(outbox.clone(), response);
        None
    }

    /// Ends the wait if the backup takes too long.
    pub(super) fn end_overdue_hold(&mut self) {
        if self.held.as_ref().is_some_and(|held| held.until <= self.now || self.stops_at.is_some()) {
            self.continue_writes();
        }
    }

    fn continue_writes(&mut self) {
        for (outbox, request) in self.held.take().into_iter().flat_map(|held| held.requests) {
            self.on_request(&outbox, request);
        }
    }
}
