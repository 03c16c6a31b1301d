//! Clients' requests on their way to the replicas.

use super::worker::Shard;
use crate::mail::client_request::ClientRequest;
use crate::mail::codec::answers;
use crate::mail::outbox::client::ClientOutbox;
use crate::mail::request_counts::Answered;
use crate::shard::pending_requests::{PendingRequest, ReadKeys};
use replcore::{Event, Proposal, TransactionProposal};
use std::cell::Cell;
use std::sync::Arc;
use types::{ErrorCode, PartitionId, Stamp};
use wire::requests::ClientOperation;

impl Shard {
    pub(super) fn on_request(&mut self, outbox: &Arc<ClientOutbox>, request: ClientRequest) {
        let Some(request) = self.hold_back(outbox, request) else { return };
        if !self.is_token_confirmed(&request) {
            return self.await_token(outbox.clone(), request);
        }
        let ClientRequest { number, partition, mut operation, deadline, vouched_term } = request;
        let slot = self.slot_of(partition);
        let admitted = self.refusal(slot, &operation).map_or_else(|| self.place_in_time(slot, &mut operation), Err);
        let forget_before = match admitted {
            Ok(forget_before) => forget_before,
            Err(code) => return self.refuse(outbox.clone(), number, partition, code),
        };
        let token = self.pending.insert(PendingRequest {
            outbox: outbox.clone(),
            number,
            partition,
            deadline,
            arrived: Answered::begin(&operation, partition),
            reads: ReadKeys::of(&operation),
            no_room: Cell::new(false),
        });
        let event = match operation {
            ClientOperation::Get(key) => match vouched_term {
                Some(term) => Event::VouchedRead { token, key, term },
                None => Event::Read { token, key },
            },
            ClientOperation::Scan(_, query) => Event::ReadPage { token, query },
            ClientOperation::Collect(keys) => Event::ReadKeys { token, keys },
            ClientOperation::Transact(transaction, id, stamp) => {
                let parts = transaction.split(self.context.view.partition_count);
                let proposal = TransactionProposal { id, stamp, parts, forget_before };
                Event::Transact { token, proposal: Box::new(proposal) }
            }
            ClientOperation::Mutate(mutation, id, stamp) => {
                self.burst_bytes += mutation.kind.value().map_or(0, bytes::Bytes::len);
                let proposal = Proposal { id, stamp, mutation, forget_before };
                Event::Mutate { token, proposal }
            }
        };
        self.step(slot, event);
    }

    /// Answers a request that no replica has seen.
    pub(super) fn refuse(&mut self, outbox: Arc<ClientOutbox>, number: u64, partition: PartitionId, code: ErrorCode) {
        self.metrics.error(code);
        let view = Some(self.context.view.as_ref());
        let mut response = answers::refusal(number, self.context.identity.node, Some(partition), code, None, view);
        self.suggest_time(self.slot_of(partition), code, &mut response);
        self.output.answer(outbox, response);
    }

    /// Why the request is refused before any replica sees it.
    fn refusal(&mut self, slot: usize, operation: &ClientOperation) -> Option<ErrorCode> {
        if self.stops_at.is_some() {
            return Some(ErrorCode::ShuttingDown);
        }
        let overloaded = operation.changes() && self.backlog.is_overloaded();
        let no_room = self.refusal_for_space(slot, operation);
        if self.hosted(slot).is_none() {
            return Some(ErrorCode::NotPrimary);
        }
        if overloaded { Some(ErrorCode::Overloaded) } else { no_room }
    }

    /// Checks the stamp of a write and begins its TTLs. Returns how far `forgotten_before` may advance with it.
    fn place_in_time(&mut self, slot: usize, operation: &mut ClientOperation) -> Result<Stamp, ErrorCode> {
        let Some(stamp) = operation.stamp() else { return Ok(Stamp(0)) };
        let (time, now) = (self.context.clock.time(), self.now);
        let window = self.hosted(slot).ok_or(ErrorCode::NotPrimary)?.stamp_window(time, now);
        let unbegun = (!time.is_settled).then(|| operation.clone());
        match operation {
            ClientOperation::Transact(transaction, ..) => transaction.begin_lifetimes(time.latest_ms),
            ClientOperation::Mutate(mutation, ..) => mutation.kind.begin_lifetime(time.latest_ms),
            ClientOperation::Get(_) | ClientOperation::Scan(..) | ClientOperation::Collect(_) => {}
        }
        // P30 (agreed time): a TTL can't begin while the time is in doubt.
        if unbegun.is_some_and(|unbegun| unbegun != *operation) {
            return Err(ErrorCode::Unavailable);
        }
        // P28 (request IDs): a request with a stamp far in the future would be remembered for too long.
        if stamp > window.newest { Err(ErrorCode::StampTooOld) } else { Ok(window.forget_before(stamp)) }
    }

    /// P28 (request IDs): a client whose stamp is refused gets one that the partition accepts.
    pub(super) fn suggest_time(&mut self, slot: usize, code: ErrorCode, response: &mut wire::v1::Response) {
        if code != ErrorCode::StampTooOld {
            return;
        }
        let (time, now) = (self.context.clock.time(), self.now);
        if let Some(hosted) = self.hosted(slot) {
            response.server_time_ms = hosted.stamp_window(time, now).suggested.0;
        }
    }
}
