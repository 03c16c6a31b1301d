//! The checks that a request passes before its replica sees it.
//!
//! | Check | The request waits | It is refused |
//! | --- | --- | --- |
//! | the node and the deadline | | if the node is stopping, or the deadline has passed |
//! | the engine | once, if it is a write and the engine is behind | |
//! | the disk | once, while its records are read into memory | |
//! | a backup | while the backup holds writes | if too many requests wait |
//! | the fencing token | once, while the viewleaders are asked | if they have not issued it, or don't answer |
//! | the replica | | if it is missing or overloaded, the disk is full, or the request's timestamp is wrong |
//!
//! A request that leaves the waiting room begins again at the top. A fencing token that can't be confirmed is refused at once,
//! even during a backup.

use crate::messaging::client_request::ClientRequest;
use crate::messaging::reply_to::ReplyTo;
use crate::shard::partition_state::PartitionState;
use crate::shard::waiting_room::Reason;
use crate::shard::worker::Shard;
use crate::store::engine_threads::prefetcher::Prefetch;
use engine::Keyspace;
use metrics::counter;
use replcore::RequestDigest;
use types::{ErrorCode, RecordKey, RecordKind, Stamp};
use wire::requests::ClientOperation;

const UNCONFIRMED: &str = "the viewleaders have not confirmed that they issued this fencing token; nothing was done, check the token and try again";
const DIRECTORY_LOST: &str =
    "the node's data directory was deleted, moved or unmounted; nothing was done, see dhtctl status";
const NEVER_ISSUED: &str = "this fencing token was never issued by this cluster; acquire the lock, and use its token";

enum Verdict {
    /// `forget_before` says which request IDs the partition may forget. Only a request with an ID has a digest.
    Go {
        forget_before: Stamp,
        digest: Option<RequestDigest>,
    },
    Wait(Reason),
    /// Wait until these records are in memory.
    Prefetch(Prefetch),
    /// With an explanation, unless the code says enough.
    Refuse(ErrorCode, Option<&'static str>),
}

/// What the node knows about a request's fencing token.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FenceState {
    /// It was issued, or the request has none.
    Confirmed,
    MustAsk,
    /// The viewleaders have not answered in time, or too many requests wait for them.
    Unanswered,
    NeverIssued,
}

impl Shard {
    /// A request has arrived, or has left the waiting room.
    pub(in crate::shard) fn admit(
        &mut self,
        reply_to: ReplyTo,
        mut request: ClientRequest,
        waited_for: Option<Reason>,
    ) {
        match self.check(&mut request, waited_for) {
            Verdict::Go { forget_before, digest } => self.pass_to_replica(reply_to, request, forget_before, digest),
            Verdict::Wait(reason) => self.requests.waiting.park(reason, reply_to, request, self.now),
            Verdict::Prefetch(records) => self.requests.waiting.prefetch(records, reply_to, request, self.now),
            Verdict::Refuse(code, detail) => self.refuse(reply_to, request.partition, code, detail),
        }
    }

    fn check(&mut self, request: &mut ClientRequest, waited_for: Option<Reason>) -> Verdict {
        if self.requests.is_stopping() {
            return Verdict::Refuse(ErrorCode::ShuttingDown, None);
        }
        // A request that has waited for its fencing token gets a more exact error below.
        if self.now >= request.deadline && waited_for != Some(Reason::FencingToken) {
            return Verdict::Refuse(ErrorCode::DeadlineExceeded, None);
        }
        if let Some(wait) = self.wait_for_storage(request, waited_for) {
            return wait;
        }
        match self.fence_state(request, waited_for) {
            FenceState::NeverIssued => refuse_fence(ErrorCode::Refused, NEVER_ISSUED),
            FenceState::Unanswered => refuse_fence(ErrorCode::Unavailable, UNCONFIRMED),
            FenceState::MustAsk => self.wait_for_backup(request).unwrap_or_else(|| self.ask_about_fence(request)),
            FenceState::Confirmed => self.wait_for_backup(request).unwrap_or_else(|| self.check_replica(request)),
        }
    }

    /// A request waits for the engine and for the disk only once, and not after it has waited for a later check.
    fn wait_for_storage(&self, request: &ClientRequest, waited_for: Option<Reason>) -> Option<Verdict> {
        let may_wait_for = |reason| waited_for.is_none_or(|waited_for| waited_for < reason);
        let is_engine_behind = || self.requests.waiting.has_any(Reason::Engine) || self.context.memory.fills_too_fast();
        if request.operation.changes() && may_wait_for(Reason::Engine) && is_engine_behind() {
            counter!("storaged_paced_writes_total").increment(1);
            return Some(Verdict::Wait(Reason::Engine));
        }
        if may_wait_for(Reason::Disk)
            && let Some(records) = self.records_on_disk(request)
        {
            counter!("storaged_prefetches_total").increment(1);
            return Some(Verdict::Prefetch(records));
        }
        None
    }

    /// Transactions that only read wait too, because they lock their keys.
    fn wait_for_backup(&self, request: &ClientRequest) -> Option<Verdict> {
        let waiting = &self.requests.waiting;
        let is_held = request.operation.stamp().is_some() && waiting.holder(self.now).is_some();
        is_held.then(|| match waiting.is_full(Reason::Backup) {
            true => Verdict::Refuse(ErrorCode::Overloaded, Some("many writes wait for a backup; try again")),
            false => Verdict::Wait(Reason::Backup),
        })
    }

    fn fence_state(&mut self, request: &ClientRequest, waited_for: Option<Reason>) -> FenceState {
        // In this order: the answer may arrive between the two calls, and must then not count as a no.
        let is_answered = self.context.fencing_tokens.is_answered(request.fence_question);
        let is_confirmed = self.is_fence_confirmed(request);
        let has_asked = waited_for == Some(Reason::FencingToken);
        if is_confirmed {
            let is_too_late = has_asked && self.now >= request.deadline;
            if is_too_late { FenceState::Unanswered } else { FenceState::Confirmed }
        } else if is_answered {
            FenceState::NeverIssued
        } else if has_asked || self.requests.waiting.is_full(Reason::FencingToken) {
            FenceState::Unanswered
        } else {
            FenceState::MustAsk
        }
    }

    /// The question goes with a heartbeat, which is sent at once.
    fn ask_about_fence(&self, request: &mut ClientRequest) -> Verdict {
        request.fence_question = request.operation.fence().map(|it| self.context.fencing_tokens.ask(it.token));
        self.context.reports.hurry.notify_one();
        Verdict::Wait(Reason::FencingToken)
    }

    /// The last check. It also turns the request's TTLs into times.
    fn check_replica(&mut self, request: &mut ClientRequest) -> Verdict {
        let slot = self.slot_of(request.partition);
        let Some(hosted) = self.replicas.get_mut(slot) else { return Verdict::Refuse(ErrorCode::NotPrimary, None) };
        if request.operation.changes() && self.checkpoints.backlog().is_overloaded() {
            return Verdict::Refuse(ErrorCode::Overloaded, None);
        }
        if let Some(code) = self.disk.refusal(&self.context.view, hosted, &request.operation) {
            return Verdict::Refuse(code, self.disk.is_lost().then_some(DIRECTORY_LOST));
        }
        // P28 (request IDs): the digest is taken before TTLs become times, which differ for each attempt.
        let digest = digest_of(&request.operation);
        match hosted.place_in_time(&mut request.operation, &self.context.clock, self.now) {
            Ok(forget_before) => Verdict::Go { forget_before, digest },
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
            ClientOperation::ReadRange(_) => return None,
        };
        let replica = &self.replicas.get(self.slot_of(partition))?.replica;
        let keyspace = Keyspace { partition, generation: replica.meta().generation };
        // P94 (no orphans): a write looks for the key's hidden record if the timers in memory can't tell.
        let reads_lifetime = request.operation.changes() && self.expiry.timers.has_file();
        let kinds: &[RecordKind] =
            if reads_lifetime { &[RecordKind::User, RecordKind::Expiry] } else { &[RecordKind::User] };
        let keys =
            names.into_iter().flat_map(|name| kinds.iter().map(|kind| RecordKey { kind: *kind, name: name.clone() }));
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
}

fn refuse_fence(code: ErrorCode, why: &'static str) -> Verdict {
    counter!("storaged_unconfirmed_tokens_total").increment(1);
    Verdict::Refuse(code, Some(why))
}

fn digest_of(operation: &ClientOperation) -> Option<RequestDigest> {
    match operation {
        ClientOperation::Mutate(mutation, ..) => Some(RequestDigest::of_mutation(mutation)),
        ClientOperation::Transact(transaction, on_failure, ..) => {
            Some(RequestDigest::of_transaction(transaction, *on_failure).with_ranges(operation.ranges()))
        }
        ClientOperation::Get(_) | ClientOperation::Collect(_) | ClientOperation::ReadRange(_) => None,
    }
}
