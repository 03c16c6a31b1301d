//! A participant of a transaction: locks and stages its part, writes it when the home has decided, and asks if the home
//! stays silent.

use super::durable_records::PreparedRecord;
use super::evaluation::{EvaluatedPart, evaluate};
use super::lock_table::Conflict;
use super::table::{LockWaiter, OnCommit, Prepared};
use crate::local_replica::LocalReplica;
use crate::message::Early;
use crate::primary::Primary;
use crate::primary::admission::Admission;
use crate::primary::read_queue::{ReadKind, WaitingRead};
use crate::primary::resend_timer::ResendTimer;
use crate::state::{State, StateDamaged};
use crate::transaction_message::{Age, TransactionBody, TransactionMessage};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use types::{AttemptId, Batch, Change, ErrorCode, RecordKey, RecordKind, Seq, TransactionPart};

impl Primary {
    /// The home asks for a vote.
    pub(super) fn on_prepare_attempt(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        id: AttemptId,
        age: Age,
        part: Box<TransactionPart>,
    ) -> Result<(), StateDamaged> {
        if let Some(prepared) = self.transactions.prepared.get_mut(&id) {
            // The question was repeated: the answer is lost, or an earlier primary of this partition owed it.
            if prepared.seq <= local.data.committed {
                if prepared.result.is_none() {
                    prepared.result = evaluate(&local.data, state, &part)?.map(|evaluated| evaluated.result);
                }
                self.vote_yes(local, id);
            }
            return Ok(());
        }
        if self.transactions.waiting_attempts.contains(&id) {
            return Ok(());
        }
        self.transactions.claims.note(&part, &[]);
        if self.would_starve_a_list(local, &part) {
            self.send_final(local, id.home, id, TransactionBody::No { code: ErrorCode::Conflict });
            return Ok(());
        }
        match self.admit_part(local, state, &part)? {
            Admission::Admitted { new_fence, .. } => match evaluate(&local.data, state, &part)? {
                Some(evaluated) if evaluated.result.holds && self.transactions.claims.are_in_the_way_of(&part) => {
                    self.send_final(local, id.home, id, TransactionBody::No { code: ErrorCode::Conflict });
                }
                Some(evaluated) => self.prepare(local, id, age, part, evaluated, new_fence),
                None => self.send_final(local, id.home, id, TransactionBody::No { code: ErrorCode::Invalid }),
            },
            Admission::Refused(code) => self.send_final(local, id.home, id, TransactionBody::No { code }),
            Admission::Locked(conflict) => self.wait_or_refuse(local, id, age, part, conflict),
            Admission::Fenced { newest, seen } => self.send_after_commit(id, TransactionBody::Fenced { newest }, seen),
        }
        Ok(())
    }

    /// P75 (lists): a list needs a moment at which none of its keys is locked. Letting the attempt wait for it could close a
    /// circle. While another attempt is stuck, refusing would not help the list, and only spread the outage.
    fn would_starve_a_list(&self, local: &LocalReplica, part: &TransactionPart) -> bool {
        let mut steps = part.then.iter().chain(&part.otherwise);
        steps.any(|(_, step)| step.writes() && self.scans.is_starved_at(step.key()))
            && self.transactions.prepared.values().all(|prepared| prepared.ticks < local.settings.stuck_ticks)
    }

    /// P25 (prepare and vote): locks the keys and stages the writes. The vote leaves when this is committed.
    fn prepare(
        &mut self,
        local: &mut LocalReplica,
        id: AttemptId,
        age: Age,
        part: Box<TransactionPart>,
        evaluated: EvaluatedPart,
        new_fence: Option<Change>,
    ) {
        let EvaluatedPart { result, then, otherwise, .. } = evaluated;
        let (mut read, mut unchanged) = (Vec::new(), Vec::new());
        let staged: BTreeSet<_> = then.iter().chain(&otherwise).map(|change| &change.key.name).collect();
        for (key, exclusive) in part.keys() {
            match exclusive {
                false => read.push(key.clone()),
                true if !staged.contains(key) => unchanged.push(key.clone()),
                true => {}
            }
        }
        let fence = part.fence.as_ref().map(|fence| fence.name.clone());
        let record = PreparedRecord { read, then, otherwise, unchanged, fence };
        let key = RecordKey { kind: RecordKind::Prepared, name: id.to_name() };
        let mut changes = vec![Change { key, value: Some(record.encode()) }];
        changes.extend(new_fence);
        let seq = self.append_transaction(local, Batch { changes, ..Batch::default() });
        // P22 (lock lifetime): the locks bind writers as soon as their entry is appended.
        self.transactions.locks.lock(id, &record.locked_keys(), record.fence.as_ref());
        let timer = ResendTimer::new(local.settings.resend_ticks);
        let prepared =
            Prepared { seq, record, result: Some(result), age: Some(age), unanswered: Some(part), timer, ticks: 0 };
        self.transactions.prepared.insert(id, prepared);
        self.transactions.on_commit.push_back((seq, OnCommit::Prepared(id)));
    }

    /// P25 (prepare and vote): an attempt waits only for younger ones. If a holder is older or of unknown age, the vote
    /// is no.
    fn wait_or_refuse(
        &mut self,
        local: &mut LocalReplica,
        id: AttemptId,
        age: Age,
        part: Box<TransactionPart>,
        Conflict { key, holders }: Conflict,
    ) {
        let transactions = &mut self.transactions;
        if holders.iter().all(|holder| transactions.age(*holder).is_some_and(|holder| age < holder)) {
            transactions.wait_for(key, LockWaiter::Prepare(id, age, part));
        } else {
            self.send_final(local, id.home, id, TransactionBody::No { code: ErrorCode::Conflict });
        }
    }

    /// Votes for the attempts whose locks were just committed. Reads that have waited must have had their turn.
    pub(crate) fn send_due_votes(&mut self, local: &mut LocalReplica) {
        while let Some(id) = self.transactions.due_votes.pop_front() {
            self.vote_yes(local, id);
        }
    }

    /// P103 (early answers): votes for the attempts that these entries prepare, if the home's node can confirm that itself.
    pub(crate) fn vote_early(&mut self, local: &mut LocalReplica, state: &dyn State, durable: RangeInclusive<Seq>) {
        let waiting = &self.transactions.on_commit;
        let new = waiting.range(waiting.partition_point(|(seq, _)| seq < durable.start())..);
        let due = new.take_while(|(seq, _)| durable.contains(seq)).filter_map(|(seq, event)| {
            let OnCommit::Prepared(id) = event else { return None };
            let home = state.distant_primary(id.home).filter(|home| self.may_answer_through(local, *home))?;
            Some((home, *seq, *id))
        });
        for (home, seq, attempt) in due.collect::<Vec<_>>() {
            // P22 (lock lifetime): readers that wait for the attempt before this one must get their turn first.
            let Some(prepared) = self.transactions.prepared.get(&attempt).filter(|it| it.seq == seq) else { continue };
            if !prepared.record.locked_keys().iter().any(|(key, _)| self.transactions.locks.hides(key))
                && let Some(body) = self.yes(attempt)
            {
                let vote = TransactionMessage { attempt, from: local.partition, body };
                self.send_early(local, home, seq, Early::Vote(vote));
            }
        }
    }

    /// The attempt's locks and staged writes are committed.
    fn vote_yes(&mut self, local: &mut LocalReplica, id: AttemptId) {
        let Some(prepared) = self.transactions.prepared.get_mut(&id) else { return };
        prepared.unanswered = None;
        if let Some(body) = self.yes(id) {
            local.send_to_partition(id.home, id, body);
        }
    }

    /// The vote for a prepared attempt, which is about to leave.
    fn yes(&mut self, id: AttemptId) -> Option<TransactionBody> {
        let prepared = self.transactions.prepared.get(&id)?;
        // P22 (lock lifetime): once the vote has left, the old values may be outdated at any moment.
        self.transactions.locks.hide(id, &prepared.record.locked_keys());
        // A new primary does not know the results yet. The home will ask again.
        let result = prepared.result.as_ref()?;
        Some(TransactionBody::Yes { prepared: prepared.seq, result: Box::new(result.clone()) })
    }

    /// P26 (the decision): the transaction is committed at its home.
    pub(super) fn on_commit_attempt(&mut self, local: &mut LocalReplica, id: AttemptId, decided: Seq, succeeded: bool) {
        let prepared = self.transactions.prepared.get(&id).map(|prepared| prepared.seq);
        if prepared == Some(decided) {
            return self.release(local, id, Some(succeeded));
        }
        // Either this partition has already written its part, or this is a deposed primary that does not know the
        // record. In the second case no round will confirm its term, and this message will not leave.
        self.send_after_commit(id, TransactionBody::Done, local.data.log.last().seq);
    }

    /// Sends a message to the home once this primary's term is confirmed and everything up to `seen` is committed.
    fn send_after_commit(&mut self, attempt: AttemptId, body: TransactionBody, seen: Seq) {
        self.reads.push(WaitingRead::without_client(ReadKind::Message { attempt, body, seen }));
    }

    /// The transaction will never be committed, or there is nothing to write here.
    pub(super) fn on_abort_attempt(&mut self, local: &mut LocalReplica, id: AttemptId) {
        if self.transactions.waiting_attempts.contains(&id) {
            let is_it = |waiter: &LockWaiter| matches!(waiter, LockWaiter::Prepare(waiting, ..) if *waiting == id);
            self.transactions.remove_waiters(is_it);
        }
        self.release(local, id, None);
    }

    /// Appends one entry that writes a branch, if there is one to write, and releases the locks.
    fn release(&mut self, local: &mut LocalReplica, id: AttemptId, branch: Option<bool>) {
        let Some(Prepared { record, .. }) = self.transactions.prepared.remove(&id) else { return };
        let (keys, fence) = (record.locked_keys(), record.fence.clone());
        let key = RecordKey { kind: RecordKind::Prepared, name: id.to_name() };
        let mut changes = vec![Change { key, value: None }];
        changes.extend(branch.map_or(Vec::new(), |succeeded| record.into_branch(succeeded)));
        let seq = self.append_transaction(local, Batch { changes, ..Batch::default() });
        self.transactions.release(id, &keys, fence.as_ref());
        let reports = branch.is_some();
        self.transactions.on_commit.push_back((seq, OnCommit::Released { attempt: id, keys, reports }));
    }

    /// P27 (abandoned transactions): asks the home about attempts that have been locked for long. P25 (prepare and vote): while the
    /// vote waits for slow disks, the same question keeps the home from giving up.
    pub(super) fn tick_prepared(&mut self, local: &mut LocalReplica) {
        if self.transactions.prepared.is_empty() {
            return;
        }
        let (can_commit, reminder_ticks) = (self.has_ready_majority(local), local.settings.stuck_ticks.div_ceil(3));
        for (id, prepared) in &mut self.transactions.prepared {
            prepared.ticks = prepared.ticks.saturating_add(1);
            let asks = match prepared.seq <= local.data.committed {
                true => prepared.timer.tick_evenly(),
                false => can_commit && prepared.ticks.is_multiple_of(reminder_ticks),
            };
            if asks {
                local.send_to_partition(id.home, *id, TransactionBody::Ask { prepared: prepared.seq });
            }
        }
    }
}
