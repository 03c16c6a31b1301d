//! Clients' requests on their way to the replicas, and the answers on their way back.

pub(super) mod state;

use super::partition_state::PartitionState;
use super::pending_requests::{PendingRequest, ReadKeys};
use super::waiting_room::{News, Parked, Reason};
use super::worker::{BURST_BYTES_MAX, Shard};
use crate::messaging::client_request::ClientRequest;
use crate::messaging::outbox::responses::REUSED_ID;
use crate::messaging::reply_to::{ReplyTo, refusal};
use crate::messaging::reports::request_counts::Answered;
use crate::messaging::shard_inbox::{HeldPartition, HeldWrites};
use crate::store::engine_threads::prefetcher::Prefetch;
use dispatcher::{Failure, Response};
use engine::Keyspace;
use metrics::counter;
use replcore::{Answer, Event, Proposal, RequestDigest, RequestHandle, RoleSummary, TransactionProposal};
use std::cell::Cell;
use types::{ErrorCode, PartitionId, RecordKey, Stamp};
use wire::requests::{ClientOperation, ExpiredKeys};

const UNCONFIRMED: &str = "the viewleaders have not confirmed that they issued this fencing token; nothing was done, check the token and try again";
const DIRECTORY_LOST: &str =
    "the node's data directory was deleted, moved or unmounted; nothing was done, see dhtctl status";
const NEVER_ISSUED: &str = "this fencing token was never issued by this cluster; acquire the lock, and use its token";

enum Verdict {
    /// With how far `forgotten_before` may advance, and the digest of a request that has an ID.
    Go(Stamp, Option<RequestDigest>),
    Wait(Reason),
    Prefetch(Prefetch),
    /// With an explanation, unless the code says enough.
    Refuse(ErrorCode, Option<&'static str>),
}

impl Shard {
    /// A request has arrived, or has left the waiting room.
    pub(super) fn admit(&mut self, reply_to: ReplyTo, mut request: ClientRequest, waited_for: Option<Reason>) {
        match self.check(&mut request, waited_for) {
            Verdict::Go(forget_before, digest) => self.pass_to_replica(reply_to, request, forget_before, digest),
            Verdict::Wait(reason) => self.requests.waiting.park(reason, reply_to, request, self.now),
            Verdict::Prefetch(records) => self.requests.waiting.prefetch(records, reply_to, request, self.now),
            Verdict::Refuse(code, detail) => self.refuse(reply_to, request.partition, code, detail),
        }
    }

    /// All checks before a replica sees a request, in their order.
    fn check(&mut self, request: &mut ClientRequest, waited_for: Option<Reason>) -> Verdict {
        let (slot, changes) = (self.slot_of(request.partition), request.operation.changes());
        if self.requests.is_stopping() {
            return Verdict::Refuse(ErrorCode::ShuttingDown, None);
        }
        // A request waits for the engine and for the disk once. It may wait for a backup again.
        let is_before = |reason| waited_for < Some(reason);
        let is_late = waited_for.is_some() && self.now >= request.deadline;
        if is_late && is_before(Reason::FencingToken) {
            return Verdict::Refuse(ErrorCode::DeadlineExceeded, None);
        }
        if changes
            && is_before(Reason::Engine)
            && (self.requests.waiting.has_any(Reason::Engine) || self.context.memory.fills_too_fast())
        {
            counter!("storaged_paced_writes_total").increment(1);
            return Verdict::Wait(Reason::Engine);
        }
        if is_before(Reason::Disk)
            && let Some(records) = self.records_on_disk(request)
        {
            counter!("storaged_prefetches_total").increment(1);
            return Verdict::Prefetch(records);
        }
        let is_answered = self.context.fencing_tokens.is_answered(request.fence_question);
        let is_fence_confirmed = self.is_fence_confirmed(request);
        if is_answered && !is_fence_confirmed {
            counter!("storaged_unconfirmed_tokens_total").increment(1);
            return Verdict::Refuse(ErrorCode::Refused, Some(NEVER_ISSUED));
        }
        if !is_before(Reason::FencingToken) && (is_late || !is_fence_confirmed)
            || !is_fence_confirmed && self.requests.waiting.is_full(Reason::FencingToken)
        {
            counter!("storaged_unconfirmed_tokens_total").increment(1);
            return Verdict::Refuse(ErrorCode::Unavailable, Some(UNCONFIRMED));
        }
        // Transactions that only read wait too, because they lock their keys.
        if request.operation.stamp().is_some() && self.requests.waiting.holder(self.now).is_some() {
            return match self.requests.waiting.is_full(Reason::Backup) {
                true => Verdict::Refuse(ErrorCode::Overloaded, Some("many writes wait for a backup; try again")),
                false => Verdict::Wait(Reason::Backup),
            };
        }
        if !is_fence_confirmed {
            request.fence_question = request.operation.fence().map(|it| self.context.fencing_tokens.ask(it.token));
            self.context.reports.hurry.notify_one();
            return Verdict::Wait(Reason::FencingToken);
        }
        let Some(hosted) = self.replicas.get_mut(slot) else { return Verdict::Refuse(ErrorCode::NotPrimary, None) };
        if changes && self.checkpoints.backlog().is_overloaded() {
            return Verdict::Refuse(ErrorCode::Overloaded, None);
        }
        if let Some(code) = self.disk.refusal(&self.context.view, hosted, &request.operation) {
            return Verdict::Refuse(code, self.disk.is_lost().then_some(DIRECTORY_LOST));
        }
        // P28 (request IDs): the digest is taken before TTLs become times, which differ for each attempt.
        let digest = match &request.operation {
            ClientOperation::Mutate(mutation, ..) => Some(RequestDigest::of_mutation(mutation)),
            ClientOperation::Transact(transaction, on_failure, ..) => {
                Some(RequestDigest::of_transaction(transaction, *on_failure))
            }
            ClientOperation::Get(_) | ClientOperation::Collect(_) | ClientOperation::Scan(..) => None,
        };
        match hosted.place_in_time(&mut request.operation, &self.context.clock, self.now) {
            Ok(forget_before) => Verdict::Go(forget_before, digest),
            Err(code) => Verdict::Refuse(code, None),
        }
    }

    /// The records for which the request would probably have to wait.
    fn records_on_disk(&self, request: &ClientRequest) -> Option<Prefetch> {
        let (engine, partition) = (&self.context.engine, request.partition);
        if !engine.reads_slowly() || self.requests.waiting.is_full(Reason::Disk) {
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
        let replica = &self.replicas.get(self.slot_of(partition))?.replica;
        let keyspace = Keyspace { partition, generation: replica.meta().generation };
        let keys = names.into_iter().cloned().map(RecordKey::user);
        let keys: Vec<_> =
            keys.filter(|key| !replica.has_unapplied(key) && !engine.has_cached(keyspace, key)).collect();
        (!keys.is_empty()).then_some(Prefetch { keyspace, keys })
    }

    /// Whether the viewleaders are known to have issued the request's fencing token, if it has one. A token that the partition
    /// has seen counts too, so the holders of locks continue to write while no viewleader can be reached.
    fn is_fence_confirmed(&mut self, request: &ClientRequest) -> bool {
        let fence = request.operation.fence().filter(|fence| !self.context.fencing_tokens.is_issued(fence.token));
        let Some(fence) = fence else { return true };
        let slot = self.slot_of(request.partition);
        let Some(hosted) = self.replicas.get(slot) else { return true };
        let timers = self.expiry.timers.of(slot, &self.context.clock);
        let state =
            PartitionState::new(self.context.engine.as_ref(), request.partition, &self.requests.pending, timers);
        let has_seen = hosted.replica.has_seen_fence(fence, &state);
        if let Some(error) = state.into_failure() {
            self.fail(error.into());
        }
        has_seen
    }

    /// Admits the requests whose wait is over.
    pub(super) fn continue_waiting_requests(&mut self) {
        if self.requests.waiting.is_empty() {
            return;
        }
        let news = News {
            is_stopping: self.requests.is_stopping(),
            engine_has_room: self.requests.waiting.has_any(Reason::Engine) && !self.context.memory.fills_too_fast(),
            is_fence_settled: |request: &ClientRequest| {
                request.operation.fence().is_some_and(|fence| self.context.fencing_tokens.is_issued(fence.token))
                    || self.context.fencing_tokens.is_answered(request.fence_question)
            },
        };
        for Parked { reply_to, request, reason, .. } in
            self.requests.waiting.take_ready(self.now, &news, BURST_BYTES_MAX)
        {
            self.admit(reply_to, request, Some(reason));
        }
        self.requests.waiting.start_prefetching(self.now);
    }

    pub(super) fn time_out_requests(&mut self) {
        for (partition, handles) in self.requests.pending.expired(self.now) {
            self.step(self.slot_of(partition), Event::RequestsTimedOut { handles });
        }
    }

    /// A backup begins, continues or ends its hold, and learns how far each partition is that this shard serves.
    pub(super) fn hold_writes(&mut self, backup: u64, release: bool) -> HeldWrites {
        let held_since = self.requests.waiting.holder(self.now) == Some(backup);
        let offset = self.context.standing.version_offset();
        let partitions = self.replicas.iter().map(|hosted| &hosted.replica).filter_map(|replica| {
            let RoleSummary::Serving(term) = replica.role() else { return None };
            let (partition, in_transaction) = (replica.partition(), !replica.in_doubt().is_empty());
            Some(HeldPartition { partition, term, through: offset.serves_through(replica)?, in_transaction })
        });
        let reply = HeldWrites { held_since, partitions: partitions.collect() };
        let begins = !release && !held_since && !self.requests.is_stopping();
        if begins || release && held_since {
            // If another backup has held the writes, it finds out, and begins again.
            self.requests.waiting.hold_for(None, self.now);
            self.continue_waiting_requests();
            self.requests.waiting.hold_for(begins.then_some(backup), self.now);
        }
        reply
    }

    fn pass_to_replica(
        &mut self,
        reply_to: ReplyTo,
        request: ClientRequest,
        forget_before: Stamp,
        digest: Option<RequestDigest>,
    ) {
        let ClientRequest { partition, operation, deadline, vouched_term, .. } = request;
        let handle = self.requests.pending.insert(PendingRequest {
            reply_to,
            partition,
            deadline,
            arrived: Answered::begin(&operation, partition),
            reads: ReadKeys::of(&operation),
            no_room: Cell::new(false),
        });
        let offset = self.context.standing.version_offset();
        let digest = || digest.expect("the checks take the digest of each request that has an ID");
        let event = match operation {
            ClientOperation::Get(key) => Event::read(handle, key, vouched_term),
            ClientOperation::Scan(_, query, ExpiredKeys::Delete) => Event::ReadPage { handle, query },
            ClientOperation::Scan(_, query, ExpiredKeys::Skip) => {
                self.expiry.pace.count_reads_page(self.now);
                Event::ReadPageToCount { handle, query }
            }
            ClientOperation::Collect(keys) => Event::ReadKeys { handle, keys },
            ClientOperation::Transact(mut transaction, on_failure, id, stamp) => {
                offset.take_transaction(&mut transaction);
                let parts = transaction.split(self.context.view.partition_count);
                let proposal = TransactionProposal { id, digest: digest(), stamp, parts, on_failure, forget_before };
                Event::Transact { handle, proposal: Box::new(proposal) }
            }
            ClientOperation::Mutate(mut mutation, id, stamp) => {
                offset.take_condition(&mut mutation.condition);
                self.output.bytes += mutation.kind.value().map_or(0, bytes::Bytes::len);
                Event::Mutate { handle, proposal: Proposal { id, digest: digest(), stamp, mutation, forget_before } }
            }
        };
        self.step(self.slot_of(partition), event);
    }

    /// A replica answers.
    pub(super) fn reply(&mut self, handle: RequestHandle, mut answer: Answer) {
        // A request that was answered already is gone.
        let Some(request) = self.requests.pending.take(handle).and_then(PendingRequest::give_back) else { return };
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
        self.context.standing.version_offset().show(&mut answer);
        self.output.answered.push(request.arrived);
        self.output.answer(request.reply_to, Response { node: self.context.identity.node, result: Ok(answer) });
    }

    fn refuse(&mut self, reply_to: ReplyTo, partition: PartitionId, code: ErrorCode, detail: Option<&str>) {
        self.metrics.error(code);
        let mut response = refusal(self.context.identity.node, Some(&self.context.view), Some(partition), code, detail);
        // P28 (request IDs): a client whose stamp is refused gets one that the partition accepts.
        if let (ErrorCode::StampTooOld, Err(failure)) = (code, &mut response.result)
            && let Some(hosted) = self.replicas.get_mut(self.slot_of(partition))
        {
            failure.stamp = hosted.stamp_window(self.context.clock.time(), self.now).suggested;
        }
        self.output.answer(reply_to, response);
    }
}
