//! Clients' requests on their way to the replicas, and the answers on their way back.

mod admission;
mod glances;
mod ranges;
pub(super) mod state;

use super::pending_requests::{PendingRequest, ReadKeys};
use super::waiting_room::{Parked, Reason, WaitConditions};
use super::worker::{BURST_BYTES_MAX, Shard, ShardContext};
use crate::basics::clock::TICK_MS;
use crate::messaging::client_request::ClientRequest;
use crate::messaging::codec::answers::REUSED_ID;
use crate::messaging::reply_to::{ReplyTo, refusal};
use crate::messaging::reports::request_counts::Answered;
use crate::messaging::shard_inbox::{HeldPartition, HeldWrites};
use dispatcher::{Failure, Response, answer_bytes};
use metrics::counter;
use replcore::{Answer, Event, Proposal, RequestDigest, RequestHandle, RoleSummary, Ticket, TransactionProposal};
use std::cell::Cell;
use types::{ErrorCode, PartitionId, ProtocolLevel, Stamp};
use wire::requests::{ClientOperation, LogOutcome};
use wire::timing::HOLD_MAX_MS;

/// P41 (continuous backup): no backup holds writes while a transaction has lasted as long as a hold may.
const STUCK_TICKS: u32 = (HOLD_MAX_MS / TICK_MS) as u32;

impl Shard {
    /// Admits the requests whose wait is over.
    pub(super) fn continue_waiting_requests(&mut self) {
        if self.requests.waiting.is_empty() {
            return;
        }
        let conditions = WaitConditions {
            is_stopping: self.requests.is_stopping(),
            engine_has_room: self.requests.waiting.has_any(Reason::Engine) && !self.context.memory.fills_too_fast(),
            is_fence_settled: |request: &ClientRequest| {
                request.operation.fence().is_some_and(|fence| self.context.fencing_tokens.is_issued(fence.token))
                    || self.context.fencing_tokens.is_answered(request.fence_question)
            },
        };
        for Parked { reply_to, request, reason, .. } in
            self.requests.waiting.take_ready(self.now, &conditions, BURST_BYTES_MAX)
        {
            self.admit(reply_to, request, Some(reason));
        }
        self.requests.waiting.start_prefetching(self.now);
    }

    pub(super) fn time_out_requests(&mut self) {
        self.give_up_glances(self.requests.is_stopping());
        for (partition, handles) in self.requests.pending.expired(self.now) {
            self.step(self.slot_of(partition), Event::RequestsTimedOut { handles });
        }
    }

    /// A backup begins, continues or ends its hold, and gets the position of each partition that this shard serves.
    pub(super) fn hold_writes(&mut self, backup: u64, release: bool) -> HeldWrites {
        let held_since = self.requests.waiting.holder(self.now) == Some(backup);
        let offset = self.context.session_state.version_offset();
        let partitions = self.replicas.iter().map(|hosted| &hosted.replica).filter_map(|replica| {
            let RoleSummary::Serving(term) = replica.role() else { return None };
            // P86 (exact fences), P103 (early answers): a write may have happened before its entry is committed here.
            let in_transaction = !replica.in_doubt().is_empty() || !replica.unsettled().is_empty();
            let partition = replica.partition();
            Some(HeldPartition { partition, term, through: offset.serves_through(replica)?, in_transaction })
        });
        let reply = HeldWrites { held_since, partitions: partitions.collect() };
        let begins = !release && !held_since && !self.requests.is_stopping() && !self.has_stuck_transaction();
        if begins || release && held_since {
            // If another backup has held the writes, that backup finds out with its next call, and begins again.
            self.requests.waiting.hold_for(None, self.now);
            self.continue_waiting_requests();
            self.requests.waiting.hold_for(begins.then_some(backup), self.now);
        }
        reply
    }

    fn has_stuck_transaction(&self) -> bool {
        self.replicas.iter().flat_map(|hosted| hosted.replica.in_doubt()).any(|doubt| doubt.ticks >= STUCK_TICKS)
    }

    fn pass_to_replica(
        &mut self,
        reply_to: ReplyTo,
        request: ClientRequest,
        forget_before: Stamp,
        digest: Option<RequestDigest>,
    ) {
        let ClientRequest { partition, operation, deadline, vouched, forwarder, .. } = request;
        let ShardContext { traffic, index, view, .. } = &self.context;
        traffic.count(*index, self.now, partition, &operation, view.partition_count);
        let handle = self.requests.pending.insert(PendingRequest {
            reply_to,
            partition,
            deadline,
            forwarder,
            arrived: Answered::begin(&operation, partition),
            reads: ReadKeys::of(&operation),
            no_room: Cell::new(false),
        });
        let offset = self.context.session_state.version_offset();
        let digest = || digest.expect("the checks take the digest of each request that has an ID");
        let event = match operation {
            ClientOperation::Get(key) => Event::Read { handle, key },
            ClientOperation::ReadRange(read) => self.read_of_range(handle, read.query, read.partitions[0].1),
            ClientOperation::Collect(keys) => Event::ReadKeys { handle, keys },
            ClientOperation::Transact(mut transaction, on_failure, log, mut ranges, rank, id, stamp) => {
                ranges.iter_mut().for_each(|listed| listed.at = offset.take_position(listed.at));
                offset.take_transaction(&mut transaction);
                let rank = rank.filter(|_| self.context.view.level >= ProtocolLevel::V0_8);
                let parts = transaction.split_ranked(self.context.view.partition_count, rank);
                let (digest, logs_outcome) = (digest(), log == LogOutcome::Always);
                let proposal =
                    TransactionProposal { id, digest, stamp, parts, ranges, on_failure, logs_outcome, forget_before };
                Event::Transact { handle, proposal: Box::new(proposal) }
            }
            ClientOperation::Mutate(mut mutation, id, stamp) => {
                offset.take_condition(&mut mutation.condition);
                self.output.bytes += mutation.kind.value().map_or(0, bytes::Bytes::len);
                Event::Mutate { handle, proposal: Proposal { id, digest: digest(), stamp, mutation, forget_before } }
            }
        };
        self.step(self.slot_of(partition), event.vouched(vouched.and_then(|it| it.term_of(partition))));
    }

    /// P103 (early answers): answers a request that this node has forwarded to the partition's primary.
    pub(super) fn pass_on(&mut self, partition: PartitionId, ticket: Ticket, answer: Answer) {
        if let Some(primary) = self.context.view.configuration(partition).and_then(|it| it.primary())
            && let Some(reply_to) = self.context.tickets.take(ticket)
        {
            counter!("storaged_early_answers_total").increment(1);
            self.output.answer(reply_to, Response { node: primary, result: Ok(answer) });
        }
    }

    /// Sends a replica's answer to the client.
    pub(super) fn reply(&mut self, handle: RequestHandle, mut answer: Answer) {
        // A request that was answered already is gone.
        let Some(request) = self.requests.pending.take(handle) else { return };
        let Some(request) = request.give_back(answer_bytes(&answer)) else { return };
        match &mut answer {
            Answer::Error(code) => return self.refuse(request.reply_to, request.partition, *code, None),
            Answer::ReusedId => {
                return self.refuse(request.reply_to, request.partition, ErrorCode::Invalid, Some(REUSED_ID));
            }
            Answer::Cancelled(step) => {
                let result = Err(Failure::new(ErrorCode::Invalid, step.to_string()));
                return self.output.answer(request.reply_to, Response { node: self.context.identity.node, result });
            }
            Answer::Page(page) => {
                let now_ms = self.context.clock.agreed_ms();
                page.items.retain(|item| !types::namespaces::is_secret(&item.name));
                page.items.iter_mut().for_each(|item| item.lifetime = item.lifetime.map(|it| it.left_at(now_ms)));
            }
            _ => {}
        }
        self.context.session_state.version_offset().show(&mut answer);
        if request.reply_to.is_last_open() {
            self.output.answered.push(request.arrived);
        }
        self.output.answer(request.reply_to, Response { node: self.context.identity.node, result: Ok(answer) });
    }

    fn refuse(&mut self, reply_to: ReplyTo, partition: PartitionId, code: ErrorCode, detail: Option<&str>) {
        self.metrics.error(code);
        let mut response = refusal(self.context.identity.node, Some(&self.context.view), Some(partition), code, detail);
        // P28 (request IDs): a client whose stamp is refused gets a stamp that the partition accepts.
        if let (ErrorCode::StampTooOld, Err(failure)) = (code, &mut response.result)
            && let Some(hosted) = self.replicas.get_mut(self.slot_of(partition))
        {
            failure.stamp = hosted.stamp_window(self.context.clock.time(), self.now).suggested;
        }
        self.output.answer(reply_to, response);
    }
}
