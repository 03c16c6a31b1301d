//! The home of a transaction: begins attempts, collects votes, decides, and tells the participants.

use super::durable_records::DecisionRecord;
use super::evaluation::{self, EvaluatedPart};
use super::grant_checks::Needs;
use super::leader_says::{LeaderSays, question_of_transaction};
use super::lock_table::Conflict;
use super::table::{Attempt, Decided, LockWaiter, OnCommit, Participant};
use crate::answer::Answer;
use crate::delays::Delays;
use crate::effect::RequestHandle;
use crate::event::TransactionProposal;
use crate::local_replica::LocalReplica;
use crate::primary::admission::Admission;
use crate::primary::resend_timer::ResendTimer;
use crate::primary::{Outcome, Primary};
use crate::request_digest::RequestDigest;
use crate::state::{State, StateDamaged};
use crate::transaction_message::{PartResult, TransactionBody};
use bytes::Bytes;
use rustc_hash::FxHashSet;
use types::limits::{TRANSACTION_READ_BYTES_MAX, TRANSACTION_RESULT_BYTES_MAX, transaction_time_factor};
use types::{
    AttemptId, Batch, Change, ErrorCode, GrantQuestion, ListedRange, OperationResult, PartitionId, RecordKey,
    RecordKind, Remembered, RequestId, Seq, Stamp, TransactionOutcome, TransactionPart, WriteOutcome,
};

/// The encoded result of a step that returns an integer, at most.
const NUMBER_BYTES: usize = 24;
const HEAVY_BYTES: usize = 16 << 10;
/// P25 (prepare and vote): a participant can prolong the wait for its vote by this many times
/// [`stuck_ticks`](crate::Settings::stuck_ticks).
const SLOW_VOTE_TIMES: u32 = 16;

/// P25 (prepare and vote): a large transaction takes longer, and repeating its messages early would only slow it down.
fn time_factor(parts: &[(PartitionId, TransactionPart)]) -> u32 {
    let operations = || parts.iter().flat_map(|(_, part)| part.then.iter().chain(&part.otherwise));
    let conditions: usize = parts.iter().map(|(_, part)| part.conditions.len()).sum();
    transaction_time_factor(conditions + operations().count(), operations().map(|(_, it)| it.value_bytes()).sum())
}

/// P78 (slow is not dead): whether repeating these parts would load a slow line. Short ones are repeated as always, because a partition
/// that doesn't serve yet keeps them only for a moment.
fn are_heavy(parts: &[(PartitionId, TransactionPart)]) -> bool {
    let operations = parts.iter().skip(1).flat_map(|(_, part)| part.then.iter().chain(&part.otherwise));
    operations.map(|(_, it)| it.value_bytes()).sum::<usize>() >= HEAVY_BYTES
}

/// P25 (prepare and vote): once a condition has failed at the home, no vote can change the branch. Only a participant with steps in
/// that branch, or with a fence to check, still has to be asked.
fn needs_no_votes(proposal: &TransactionProposal, own: &EvaluatedPart) -> bool {
    proposal
        .parts
        .iter()
        .skip(1)
        .all(|(_, part)| !own.result.holds && part.otherwise.is_empty() && part.fence.is_none())
}

/// `None` if the outcome is too large to be remembered.
fn to_remember(outcome: &TransactionOutcome) -> Option<Bytes> {
    let encoded = outcome.encode();
    (encoded.len() <= TRANSACTION_RESULT_BYTES_MAX + NUMBER_BYTES * outcome.results.len()).then_some(encoded)
}

/// P71 (settled retries): whether an outcome that changes nothing gets an entry all the same.
fn must_log(is_asked: bool, outcome: &TransactionOutcome) -> bool {
    is_asked && to_remember(outcome).is_some()
}

/// P102 (drafts): a draft that is outdated stays so, in its term and in all others. So no earlier copy of the request can take effect later.
fn fails_for_good(local: &LocalReplica, proposal: &TransactionProposal) -> bool {
    let is_outdated = |listed: &ListedRange| {
        listed.draft_of.is_some()
            && local.data.first_change(std::slice::from_ref(listed), local.data.log.last().seq).is_some()
    };
    proposal.logs_outcome && proposal.parts[0].1.otherwise.is_empty() && proposal.ranges.iter().any(is_outdated)
}

impl Primary {
    /// A client's transaction with this partition as its home.
    pub(crate) fn on_transact(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        handle: RequestHandle,
        proposal: TransactionProposal,
        leader: LeaderSays<'_>,
    ) -> Result<(), StateDamaged> {
        let Some((home, part)) = proposal.parts.first() else {
            local.outbox.reply(handle, Answer::Error(ErrorCode::Invalid));
            return Ok(());
        };
        if *home != local.partition {
            local.outbox.reply(handle, Answer::Error(ErrorCode::NotPrimary));
            return Ok(());
        }
        // P28 (request IDs): a retry gets the first answer.
        if let Some((answer, seen)) = self.remembered_transaction(local, proposal.id, proposal.digest) {
            self.answer_as_read(handle, answer, seen);
            return Ok(());
        }
        if proposal.stamp < local.data.requests.refused_before() {
            local.outbox.reply(handle, Answer::Error(ErrorCode::StampTooOld));
            return Ok(());
        }
        if let Some(counter) = self.transactions.by_request.get(&proposal.id)
            && let Some(attempt) = self.transactions.attempts.get_mut(counter)
        {
            match attempt.digest == proposal.digest {
                true => {
                    attempt.handles.push(handle);
                    attempt.logs_outcome |= proposal.logs_outcome;
                }
                false => local.outbox.reply(handle, Answer::ReusedId),
            }
            return Ok(());
        }
        self.transactions.claims.note(part, &proposal.ranges);
        // P86 (exact fences): a transaction over several partitions asks after its votes.
        let question = question_of_transaction(local, &proposal.parts);
        if leader.must_ask(&question) && proposal.parts.len() == 1 {
            let keys = part.keys().into_iter().map(|(key, exclusive)| (key.clone(), exclusive)).collect();
            let ranges = proposal.ranges.iter().map(|listed| listed.range.clone()).collect();
            self.join_check(local, handle, LockWaiter::Transact(handle, proposal), Needs { question, keys, ranges });
            return Ok(());
        }
        match self.admit_part(local, state, part)? {
            Admission::Admitted { new_fence, fence_seen } => {
                if let Some(refusal) = leader.refusal(&question) {
                    self.answer_as_read(handle, refusal, Seq(0));
                    return Ok(());
                }
                // P76 (ranges in transactions): a staged write is not among the keys that the log changes.
                if let Some(key) = proposal.ranges.iter().find_map(|it| self.transactions.locks.written_in(&it.range)) {
                    self.wait_at_home(local, key, handle, proposal);
                    return Ok(());
                }
                let own = evaluation::evaluate(&local.data, state, part)?;
                let own = own.map(|own| own.with_ranges(&local.data, part, &proposal.ranges));
                match own.map(|own| EvaluatedPart { seen: own.seen.max(fence_seen), ..own }) {
                    None => local.outbox.reply(handle, Answer::Error(ErrorCode::Invalid)),
                    Some(own) if own.result.holds && self.transactions.claims.are_in_the_way_of(part) => {
                        local.outbox.reply(handle, Answer::Error(ErrorCode::Conflict));
                    }
                    Some(own) if needs_no_votes(&proposal, &own) && !leader.must_ask(&question) => {
                        self.transact_here(local, handle, &proposal, own, new_fence);
                    }
                    Some(own) => self.begin_attempt(local, handle, proposal, own, new_fence, question),
                }
            }
            Admission::Refused(code) => local.outbox.reply(handle, Answer::Error(code)),
            Admission::Locked(Conflict { key, .. }) => self.wait_at_home(local, key, handle, proposal),
            Admission::Fenced { newest, seen } => self.answer_as_read(handle, Answer::Fenced { newest }, seen),
        }
        Ok(())
    }

    /// The attempt holds no locks yet, so it may wait for any other. P99 (claims): a function doesn't wait where it would fail
    /// afterwards: behind an older function, or for a write in its range. Its client may have repeated it by then, and that failure
    /// would need an entry (P71, settled retries).
    fn wait_at_home(
        &mut self,
        local: &mut LocalReplica,
        key: Bytes,
        handle: RequestHandle,
        proposal: TransactionProposal,
    ) {
        let part = &proposal.parts[0].1;
        let is_in_range = part.rank.is_some() && proposal.ranges.iter().any(|it| key.starts_with(&it.range.prefix));
        match is_in_range || self.transactions.claims.are_in_the_way_of(part) {
            true => local.outbox.reply(handle, Answer::Error(ErrorCode::Conflict)),
            false => self.transactions.wait_for(key, LockWaiter::Transact(handle, proposal)),
        }
    }

    /// The outcome depends only on this partition: the transaction is an ordinary batch.
    fn transact_here(
        &mut self,
        local: &mut LocalReplica,
        handle: RequestHandle,
        proposal: &TransactionProposal,
        own: EvaluatedPart,
        new_fence: Option<Change>,
    ) {
        let succeeded = own.result.holds;
        if succeeded {
            self.transactions.claims.end(&proposal.parts[0].1);
        }
        let next = local.data.log.last().seq.next();
        let outcome = evaluation::combine(succeeded, &own.result, Some(next), std::iter::empty());
        let seen = own.seen;
        let mut changes = own.into_decided(&proposal.parts[0].1, &outcome);
        let failed = evaluation::cancelling_step(proposal.on_failure, &outcome, proposal.parts.iter().map(|it| &it.1));
        let is_settled = fails_for_good(local, proposal);
        if (changes.is_empty() && !must_log(proposal.logs_outcome && !is_settled, &outcome)) || failed.is_some() {
            let seen = self.keep_fence(local, new_fence).unwrap_or(seen);
            let answer = failed.map_or_else(|| self.transacted(outcome, is_settled), Answer::Cancelled);
            return self.answer_as_read(handle, answer, seen);
        }
        let TransactionProposal { id, digest, stamp, forget_before, .. } = proposal;
        if !self.can_remember(local, *forget_before) {
            return local.outbox.reply(handle, Answer::Error(ErrorCode::Overloaded));
        }
        changes.extend(new_fence);
        match self.append_outcome(local, changes, &outcome, (*id, *digest, *stamp, *forget_before)) {
            Some(seq) => self.await_commit(seq, handle, Outcome::Transaction(outcome)),
            None => local.outbox.reply(handle, Answer::Error(ErrorCode::Invalid)),
        }
    }

    /// Keeps a newer fencing token in an entry of its own.
    fn keep_fence(&mut self, local: &mut LocalReplica, new_fence: Option<Change>) -> Option<Seq> {
        new_fence.map(|change| self.append_transaction(local, Batch { changes: vec![change], ..Batch::default() }))
    }

    fn begin_attempt(
        &mut self,
        local: &mut LocalReplica,
        handle: RequestHandle,
        proposal: TransactionProposal,
        mut own: EvaluatedPart,
        new_fence: Option<Change>,
        question: GrantQuestion,
    ) {
        let may_write = proposal.parts.iter().any(|(_, part)| part.keys().into_values().any(|exclusive| exclusive));
        if may_write && !self.can_remember(local, proposal.forget_before) {
            return local.outbox.reply(handle, Answer::Error(ErrorCode::Overloaded));
        }
        own.seen = self.keep_fence(local, new_fence).unwrap_or(own.seen);
        let TransactionProposal { id: request, digest, stamp, parts, ranges, on_failure, logs_outcome, forget_before } =
            proposal;
        self.transactions.counter += 1;
        let counter = self.transactions.counter;
        let (time_factor, is_heavy) = (time_factor(&parts), are_heavy(&parts));
        let mut parts = parts.into_iter();
        let part = parts.next().map(|(_, part)| part).unwrap_or_default();
        let keys: Vec<_> = part.keys().into_iter().map(|(key, exclusive)| (key.clone(), exclusive)).collect();
        let fence = part.fence.as_ref().map(|fence| fence.name.clone());
        let attempt = self.own_attempt(local, counter);
        self.transactions.locks.lock(attempt, &keys, fence.as_ref());
        ranges.into_iter().for_each(|listed| self.transactions.locks.lock_range(attempt, listed.range));
        let participants = parts
            .map(|(partition, part)| (partition, Participant { part: Box::new(part), yes: None, heard_at: 0 }))
            .collect();
        let timer = ResendTimer::new(local.settings.resend_ticks * time_factor);
        let handles = vec![handle];
        let begun = Attempt {
            handles,
            request,
            digest,
            stamp,
            forget_before,
            own,
            part,
            on_failure,
            logs_outcome,
            keys,
            fence,
            question,
            votes: 0,
            participants,
            timer,
            time_factor,
            is_heavy,
            ticks: 0,
        };
        self.transactions.attempts.insert(counter, begun);
        self.transactions.by_request.insert(request, counter);
        self.ask_for_votes(local, counter);
    }

    /// P24 (attempt identity): the ID of an attempt of this term.
    pub(super) fn own_attempt(&self, local: &LocalReplica, counter: u64) -> AttemptId {
        AttemptId { home: local.partition, term: self.term, counter }
    }

    fn ask_for_votes(&mut self, local: &mut LocalReplica, counter: u64) {
        let id = self.own_attempt(local, counter);
        let Some(attempt) = self.transactions.attempts.get(&counter) else { return };
        let age = attempt.age();
        for (partition, participant) in attempt.silent() {
            let body = TransactionBody::Prepare { age, part: participant.part.clone() };
            local.send_to_partition(partition, id, body);
        }
    }

    // ------------------------------------------------------------------------------------------ votes

    pub(super) fn on_yes(
        &mut self,
        local: &mut LocalReplica,
        id: AttemptId,
        from: PartitionId,
        prepared: Seq,
        result: PartResult,
    ) {
        // P24 (attempt identity): a vote counts only for the attempt that it names.
        let is_own = id.term == self.term;
        let Some(attempt) = self.transactions.attempts.get_mut(&id.counter).filter(|_| is_own) else {
            return self.on_ask(local, id, from, prepared);
        };
        if attempt.has_all_votes() {
            return; // a repeated vote, while the attempt waits for its check
        }
        if let Some(participant) = attempt.participants.get_mut(&from) {
            attempt.votes += usize::from(participant.yes.replace((prepared, result)).is_none());
        }
        match attempt.has_all_votes() {
            true if attempt.question.is_empty() => self.decide(local, id.counter, LeaderSays::NotAsked),
            true => self.check_attempt(local, id.counter),
            false => {}
        }
    }

    pub(super) fn on_no(&mut self, local: &mut LocalReplica, id: AttemptId, from: PartitionId, reason: &Answer) {
        let Some(attempt) = self.transactions.attempts.get(&id.counter).filter(|_| id.term == self.term) else {
            return;
        };
        // A no after a yes is a late answer to an earlier copy of the question.
        if attempt.participants.get(&from).is_some_and(|participant| participant.yes.is_none()) {
            self.give_up_attempt(local, id.counter, reason);
        }
    }

    /// Ends an undecided attempt: it will never be committed.
    pub(super) fn give_up_attempt(&mut self, local: &mut LocalReplica, counter: u64, answer: &Answer) {
        let Some(attempt) = self.end_attempt(local, counter) else { return };
        for handle in &attempt.handles {
            local.outbox.reply(*handle, answer.clone());
        }
        self.tell_abort(local, counter, attempt.participants.keys());
    }

    fn tell_abort<'a>(
        &mut self,
        local: &mut LocalReplica,
        counter: u64,
        participants: impl Iterator<Item = &'a PartitionId>,
    ) {
        let id = self.own_attempt(local, counter);
        participants.for_each(|partition| self.send_final(local, *partition, id, TransactionBody::Abort));
    }

    /// Removes an attempt and releases the home's locks.
    fn end_attempt(&mut self, local: &LocalReplica, counter: u64) -> Option<Attempt> {
        let attempt = self.transactions.attempts.remove(&counter)?;
        self.transactions.by_request.remove(&attempt.request);
        self.transactions.release(self.own_attempt(local, counter), &attempt.keys, attempt.fence.as_ref());
        Some(attempt)
    }

    // ------------------------------------------------------------------------------------------ the decision

    /// P26 (the decision): every participant has voted yes.
    pub(super) fn decide(&mut self, local: &mut LocalReplica, counter: u64, leader: LeaderSays<'_>) {
        let Some(attempt) = self.end_attempt(local, counter) else { return };
        let own = &attempt.own.result;
        let votes = || attempt.participants.values().filter_map(|participant| participant.yes.as_ref());
        let succeeded = own.holds && votes().all(|(_, result)| result.holds);
        if succeeded {
            self.transactions.claims.end(&attempt.part);
        }
        let next = local.data.log.last().seq.next();
        let outcome = evaluation::combine(succeeded, own, Some(next), votes().map(|(_, result)| result));
        let changes_nothing = !own.changes(succeeded) && !votes().any(|(_, result)| result.changes(succeeded));
        let parts = attempt.participants.values().map(|participant| &*participant.part).chain([&attempt.part]);
        let failed = evaluation::cancelling_step(attempt.on_failure, &outcome, parts);
        let needs_no_entry = changes_nothing && !must_log(attempt.logs_outcome, &outcome);
        let refusal = leader.refusal(&attempt.question);
        // Perhaps there is nothing to decide: then the answer, and the last entry that it depends on.
        let settled = match self.remembered_transaction(local, attempt.request, attempt.digest) {
            // P28 (request IDs): another attempt of the same request was committed in the meantime.
            Some((answer, seen)) => Some((answer, Some(seen))),
            None if attempt.stamp < local.data.requests.refused_before() => {
                Some((Answer::Error(ErrorCode::StampTooOld), None))
            }
            None if refusal.is_some() => refusal.map(|refusal| (refusal, Some(Seq(0)))),
            None if outcome.results.iter().map(OperationResult::value_bytes).sum::<usize>()
                > TRANSACTION_READ_BYTES_MAX =>
            {
                Some((Answer::Error(ErrorCode::Invalid), None))
            }
            None if failed.is_some() => failed.map(|step| (Answer::Cancelled(step), Some(attempt.own.seen))),
            // All keys are locked at this moment, so this is a consistent read. If it depends on an uncommitted entry,
            // the participants must keep their locks until that is committed. Then an empty decision is appended
            // instead.
            None if needs_no_entry && attempt.own.seen <= local.data.committed => {
                Some((self.transacted(outcome.clone(), false), Some(attempt.own.seen)))
            }
            None => None,
        };
        if let Some((answer, seen)) = settled {
            for handle in &attempt.handles {
                match seen {
                    Some(seen) => self.answer_as_read(*handle, answer.clone(), seen),
                    None => local.outbox.reply(*handle, answer.clone()),
                }
            }
            return self.tell_abort(local, counter, attempt.participants.keys());
        }
        let id = self.own_attempt(local, counter);
        let (mut decision, mut unchanged) = (DecisionRecord { succeeded, participants: Vec::new() }, Vec::new());
        for (partition, participant) in &attempt.participants {
            match &participant.yes {
                Some((prepared, result)) if result.changes(succeeded) => {
                    decision.participants.push((*partition, *prepared));
                }
                _ => unchanged.push(*partition),
            }
        }
        let mut changes = attempt.own.into_decided(&attempt.part, &outcome);
        if !decision.participants.is_empty() {
            let key = RecordKey { kind: RecordKind::Decision, name: id.to_name() };
            changes.push(Change { key, value: Some(decision.encode()) });
        }
        let request = (attempt.request, attempt.digest, attempt.stamp, attempt.forget_before);
        let Some(seq) = self.append_outcome(local, changes, &outcome, request) else {
            for handle in &attempt.handles {
                local.outbox.reply(*handle, Answer::Error(ErrorCode::Invalid));
            }
            return self.tell_abort(local, counter, attempt.participants.keys());
        };
        for handle in attempt.handles {
            self.await_commit(seq, handle, Outcome::Transaction(outcome.clone()));
        }
        let timer = ResendTimer::new(local.settings.resend_ticks);
        self.transactions.decided.insert(id, Decided { unchanged, ..Decided::new(seq, decision, timer) });
        self.transactions.on_commit.push_back((seq, OnCommit::Decided(id)));
    }

    /// Appends one entry with the home's changes, the request's ID and its answer. `None` if the answer is too large to
    /// remember; then nothing is appended.
    fn append_outcome(
        &mut self,
        local: &mut LocalReplica,
        changes: Vec<Change>,
        outcome: &TransactionOutcome,
        (id, digest, stamp, forget_before): (RequestId, RequestDigest, Stamp, Stamp),
    ) -> Option<Seq> {
        let encoded = to_remember(outcome)?;
        let written = WriteOutcome { version: local.data.log.last().seq.next(), replaced: false };
        let batch = Batch {
            changes,
            request: Some(Remembered { id, stamp, outcome: written }),
            forgotten_before: Primary::due_to_forget(local, forget_before),
            transaction: Some(encoded),
        };
        let seq = self.append_transaction(local, batch);
        local.data.requests.set_last_digest(digest);
        Some(seq)
    }

    fn transacted(&self, outcome: TransactionOutcome, is_logged: bool) -> Answer {
        Answer::Transacted { outcome, durable_on: self.majority(), term: self.term, is_logged }
    }

    /// The first answer to a remembered request, and the entry that carried it out.
    fn remembered_transaction(
        &self,
        local: &LocalReplica,
        id: RequestId,
        digest: RequestDigest,
    ) -> Option<(Answer, Seq)> {
        let requests = &local.data.requests;
        let written = requests.outcome(id)?;
        let answer = match requests.transaction(id).filter(|_| !requests.has_other_digest(id, digest)) {
            Some(bytes) => TransactionOutcome::decode(bytes)
                .map_or(Answer::Error(ErrorCode::Invalid), |outcome| self.transacted(outcome, true)),
            // The ID belongs to a put, a delete or another transaction.
            None => Answer::ReusedId,
        };
        Some((answer, written.version))
    }

    // ------------------------------------------------------------------------------------------ after the decision

    /// Tells the participants that the transaction is committed.
    pub(super) fn tell_decision(&mut self, local: &mut LocalReplica, id: AttemptId) {
        let Some(decided) = self.transactions.decided.get_mut(&id) else { return };
        let unchanged = std::mem::take(&mut decided.unchanged);
        let succeeded = decided.succeeded;
        for (partition, prepared) in &decided.unfinished {
            local.send_to_partition(*partition, id, TransactionBody::Commit { prepared: *prepared, succeeded });
        }
        if decided.unfinished.is_empty() {
            // A participant that asks later will hear "abort", which is right, because it has nothing to write.
            self.transactions.decided.remove(&id);
        }
        for partition in unchanged {
            self.send_final(local, partition, id, TransactionBody::Abort);
        }
    }

    /// A participant has written its part.
    pub(super) fn on_done(&mut self, local: &LocalReplica, id: AttemptId, from: PartitionId) {
        let Some(decided) = self.transactions.decided.get_mut(&id) else { return };
        decided.unfinished.remove(&from);
        if decided.unfinished.is_empty() && decided.seq <= local.data.committed {
            self.transactions.decided.remove(&id);
            self.transactions.finished.push(id);
        }
    }

    /// P27 (abandoned transactions): a participant asks how an attempt ended, or votes for one that is not open here.
    pub(super) fn on_ask(&mut self, local: &mut LocalReplica, id: AttemptId, from: PartitionId, prepared: Seq) {
        if id.term > self.term {
            return; // this primary is deposed; a later one knows
        }
        // It is not decided yet, and the participant will be told.
        if let Some(attempt) = self.transactions.attempts.get_mut(&id.counter).filter(|_| id.term == self.term) {
            if let Some(participant) = attempt.participants.get_mut(&from) {
                participant.heard_at = attempt.ticks.min(SLOW_VOTE_TIMES * local.settings.stuck_ticks);
            }
            return;
        }
        let body = match self.transactions.decided.get(&id) {
            Some(decided) if decided.seq > local.data.committed => return,
            Some(decided) => match decided.unfinished.get(&from) {
                // If its record is newer, it has prepared again after it wrote. Then it must first report that.
                Some(known) if *known <= prepared => {
                    TransactionBody::Commit { prepared: *known, succeeded: decided.succeeded }
                }
                Some(_) => return, // a late question about an earlier record
                None => TransactionBody::Abort,
            },
            None => TransactionBody::Abort,
        };
        match body {
            TransactionBody::Abort => self.send_final(local, from, id, body),
            body => local.send_to_partition(from, id, body),
        }
    }

    // ------------------------------------------------------------------------------------------ time

    pub(super) fn tick_attempts(&mut self, local: &mut LocalReplica, delays: &Delays) {
        let grace = delays.grace_for_a_vote();
        let (mut to_repeat, mut to_give_up) = (Vec::new(), Vec::new());
        // An attempt with all votes waits for its check, which has a limit of its own.
        for (counter, attempt) in self.transactions.attempts.iter_mut().filter(|(_, it)| !it.has_all_votes()) {
            attempt.ticks += 1;
            let silent_since = attempt.silent().map(|(_, participant)| participant.heard_at).min().unwrap_or(0);
            if attempt.ticks >= silent_since + local.settings.stuck_ticks * attempt.time_factor + grace {
                to_give_up.push(*counter);
            } else if attempt.timer.tick(if attempt.is_heavy { grace } else { 0 }) {
                to_repeat.push(*counter);
            }
        }
        for counter in to_repeat {
            self.ask_for_votes(local, counter);
        }
        for counter in to_give_up {
            // One participant that can't answer must not keep the others locked.
            self.give_up_attempt(local, counter, &Answer::Error(ErrorCode::Unavailable));
        }
    }

    pub(super) fn tick_decided(&mut self, local: &mut LocalReplica) {
        let mut to_repeat = Vec::new();
        for (id, decided) in &mut self.transactions.decided {
            decided.ticks = decided.ticks.saturating_add(1);
            if decided.seq <= local.data.committed && decided.timer.tick_evenly() {
                to_repeat.push(*id);
            }
        }
        for id in to_repeat {
            self.tell_decision(local, id);
        }
    }

    /// Answers clients that wait no longer, and gives up attempts for which no client waits.
    pub(super) fn time_out_attempts(&mut self, local: &mut LocalReplica, handles: &FxHashSet<RequestHandle>) {
        let mut to_give_up = Vec::new();
        for (counter, attempt) in &mut self.transactions.attempts {
            if attempt.handles.iter().all(|handle| handles.contains(handle)) {
                to_give_up.push(*counter);
                continue;
            }
            attempt.handles.retain(|handle| {
                let is_over = handles.contains(handle);
                if is_over {
                    // P29 (honest outcomes): a retry of the request still waits, so it may yet be committed.
                    local.outbox.reply(*handle, Answer::Error(ErrorCode::Unknown));
                }
                !is_over
            });
        }
        for counter in to_give_up {
            // P29 (honest outcomes): it is not decided, and will never be.
            self.give_up_attempt(local, counter, &Answer::Error(ErrorCode::DeadlineExceeded));
        }
    }
}
