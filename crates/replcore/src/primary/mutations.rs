//! Writes: the primary evaluates them and appends the result to its log.

use super::admission::Admission;
use super::read_queue::{ReadKind, WaitingRead};
use super::transactions::{Conflict, LeaderSays, LockWaiter, Needs, holds, holds_at, question_of_mutation};
use super::{Outcome, PendingWrite, Primary, key_expiry};
use crate::answer::Answer;
use crate::effect::RequestHandle;
use crate::event::Proposal;
use crate::local_replica::LocalReplica;
use crate::state::{State, StateDamaged};
use bytes::Bytes;
use std::iter::once;
use types::{
    Batch, Change, Entry, EntryId, ErrorCode, MutationKind, RecordKey, RecordKind, Remembered, Seq, Stamp, WriteOutcome,
};

/// How far `forgotten_before` moves at a time, so that most entries need not contain it.
const FORGET_STEP_MS: u64 = 1_000;

impl Primary {
    /// A client's write.
    pub(super) fn on_mutate(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        handle: RequestHandle,
        proposal: Proposal,
        leader: LeaderSays<'_>,
    ) -> Result<(), StateDamaged> {
        // P28 (request IDs): a retry gets the first answer, once its entry is committed.
        if let Some(outcome) = local.data.requests.outcome(proposal.id) {
            let requests = &local.data.requests;
            let is_another =
                requests.has_other_digest(proposal.id, proposal.digest) || requests.transaction(proposal.id).is_some();
            let answer = match is_another {
                true => Answer::ReusedId,
                false => Answer::Written { outcome, durable_on: self.majority(), term: self.term },
            };
            self.answer_as_read(handle, answer, outcome.version);
            return Ok(());
        }
        if proposal.stamp < local.data.requests.refused_before() {
            local.outbox.reply(handle, Answer::Error(ErrorCode::StampTooOld));
            return Ok(());
        }
        let mutation = &proposal.mutation;
        // P86 (exact fences).
        let question = question_of_mutation(local, mutation);
        if leader.must_ask(&question) {
            let needs = Needs { question, keys: vec![(mutation.key.clone(), true)], ranges: Vec::new() };
            self.join_check(local, handle, LockWaiter::Mutate(handle, proposal), needs);
            return Ok(());
        }
        let admission = self.admit_write(local, state, once((&mutation.key, true)), mutation.fence.as_ref())?;
        let (new_fence, fence_seen) = match admission {
            Admission::Admitted { new_fence, fence_seen } => (new_fence, fence_seen),
            Admission::Refused(code) => {
                local.outbox.reply(handle, Answer::Error(code));
                return Ok(());
            }
            Admission::Locked(Conflict { key, .. }) => {
                self.transactions.wait_for(key, LockWaiter::Mutate(handle, proposal));
                return Ok(());
            }
            Admission::Fenced { newest, seen } => {
                self.answer_as_read(handle, Answer::Fenced { newest }, seen);
                return Ok(());
            }
        };
        if let Some(refusal) = leader.refusal(&question) {
            self.answer_as_read(handle, refusal, Seq(0));
            return Ok(());
        }
        let key = RecordKey::user(mutation.key.clone());
        // P12 (conditions see appended entries).
        let (version, seen) = local.data.newest_version(&key, state)?;
        let holds = match holds_at(&mutation.condition, version) {
            Some(holds) => holds,
            None => holds(&mutation.condition, local.data.newest(&key, state)?.0.as_ref()),
        };
        let is_delete = mutation.kind == MutationKind::Delete;
        if !holds || is_delete && version.is_none() {
            // Nothing changes, except that a newer fencing token must be kept.
            let fence_seq =
                new_fence.map(|change| self.append(local, Batch { changes: vec![change], ..Batch::default() }));
            let answer = if holds { Answer::NotFound } else { Answer::ConditionFailed { version } };
            self.answer_as_read(handle, answer, fence_seq.unwrap_or(seen.max(fence_seen)));
            return Ok(());
        }
        if !self.can_remember(local, proposal.forget_before) {
            local.outbox.reply(handle, Answer::Error(ErrorCode::Overloaded));
            return Ok(());
        }
        let value = match &mutation.kind {
            MutationKind::Put(value) | MutationKind::PutExpiring { value, .. } => Some(value.clone()),
            MutationKind::Delete => None,
        };
        let outcome = WriteOutcome { version: local.data.log.last().seq.next(), replaced: version.is_some() };
        let expiry = mutation.kind.lifetime().map(|lifetime| key_expiry::hidden_change(&mutation.key, lifetime));
        let batch = Batch {
            changes: new_fence.into_iter().chain([Change { key, value }]).chain(expiry).collect(),
            request: Some(Remembered { id: proposal.id, stamp: proposal.stamp, outcome }),
            forgotten_before: Primary::due_to_forget(local, proposal.forget_before),
            transaction: None,
        };
        let seq = self.append(local, batch);
        local.data.requests.set_last_digest(proposal.digest);
        self.await_commit(seq, handle, Outcome::Write(outcome));
        Ok(())
    }

    /// P12 (conditions see appended entries): an answer that changes nothing is a read. It leaves once its round is
    /// confirmed and everything up to `seen` is committed.
    pub(super) fn answer_as_read(&mut self, handle: RequestHandle, answer: Answer, seen: Seq) {
        self.reads.push(WaitingRead::new(handle, ReadKind::Answer { answer, seen }));
    }

    /// Answers the client once the entry is committed.
    pub(super) fn await_commit(&mut self, seq: Seq, handle: RequestHandle, outcome: Outcome) {
        self.writes.push_back(PendingWrite { seq, handle, outcome });
    }

    /// Appends an entry of this term. It leaves the node with the next flush.
    pub(super) fn append(&mut self, local: &mut LocalReplica, mut batch: Batch) -> Seq {
        self.key_expiry.begin(&mut batch.changes, local.data.log.last().seq.next());
        // The log and the overlay share the memory of the encoded batch.
        let payload = batch.encode_shared();
        self.uncommitted_bytes += payload.len();
        let id = EntryId { term: self.term, seq: local.data.log.last().seq.next() };
        for change in batch.changes.iter().filter(|c| c.key.kind == RecordKind::User && c.value.is_none()) {
            self.transactions.recent_deletes.insert(&change.key.name, id.seq);
        }
        self.range_snapshots.open.note_changes(&batch.changes, id.seq);
        local.data.append(Entry { id, payload }, batch);
        id.seq
    }

    // ------------------------------------------------------------------------------------------ time

    /// P28 (request IDs): the new value of `forgotten_before`, if it is time to move it.
    pub(super) fn due_to_forget(local: &LocalReplica, before: Stamp) -> Option<Stamp> {
        (before.0 >= local.data.requests.refused_before().0 + FORGET_STEP_MS).then_some(before)
    }

    /// P28 (request IDs): whether there is memory to remember another request. If there is none, only time makes room:
    /// a request that is forgotten early could take effect twice.
    pub(super) fn can_remember(&mut self, local: &mut LocalReplica, forget_before: Stamp) -> bool {
        let has_memory = local.data.requests.bytes() < local.settings.requests_bytes_max;
        if !has_memory && let Some(before) = Primary::due_to_forget(local, forget_before) {
            // No write is appended that could do it.
            self.on_forget(local, before);
        }
        has_memory
    }

    /// Forgets old requests, even if there are no writes that could do it.
    pub(super) fn on_forget(&mut self, local: &mut LocalReplica, before: Stamp) {
        let requests = &local.data.requests;
        let is_due = requests.oldest().is_some_and(|oldest| oldest < before);
        if is_due && before > requests.refused_before() {
            self.append(local, Batch { forgotten_before: Some(before), ..Batch::default() });
        }
    }

    /// The timers of these keys have run out. If this primary is overloaded, the driver will ask again.
    pub(super) fn on_keys_expired(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        keys: Vec<(Bytes, Seq)>,
    ) -> Result<(), StateDamaged> {
        if !self.has_too_much_uncommitted(local) {
            self.append_expiry(local, state, keys)?;
        }
        Ok(())
    }
}
