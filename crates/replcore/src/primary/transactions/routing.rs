//! Passes messages, commits, ticks and timeouts on to the coordinator or the participant.

use super::durable_records::{DecisionRecord, PreparedRecord};
use super::leader_says::LeaderSays;
use super::table::{Decided, InDoubt, LockWaiter, OnCommit, Prepared};
use crate::answer::Answer;
use crate::delays::Delays;
use crate::effect::RequestHandle;
use crate::local_replica::LocalReplica;
use crate::primary::Primary;
use crate::primary::resend_timer::ResendTimer;
use crate::state::{State, StateDamaged};
use crate::transaction_message::{TransactionBody, TransactionMessage};
use bytes::Bytes;
use rustc_hash::FxHashSet;
use std::collections::BTreeMap;
use types::{AttemptId, Batch, Change, ErrorCode, RecordKey, RecordKind, Seq};

impl Primary {
    /// A message from another partition's primary.
    pub(crate) fn on_transaction_message(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        message: TransactionMessage,
    ) -> Result<(), StateDamaged> {
        let TransactionMessage { attempt, from, body } = message;
        let is_home = attempt.home == local.partition;
        if from == local.partition {
            return Ok(());
        }
        match body {
            TransactionBody::Prepare { age, part } if !is_home && from == attempt.home => {
                self.on_prepare_attempt(local, state, attempt, age, part)?;
            }
            TransactionBody::Commit { prepared, succeeded } if !is_home => {
                self.on_commit_attempt(local, attempt, prepared, succeeded);
            }
            TransactionBody::Abort if !is_home => self.on_abort_attempt(local, attempt),
            TransactionBody::Yes { prepared, result } if is_home => {
                self.on_yes(local, attempt, from, prepared, *result);
            }
            TransactionBody::No { code } if is_home => self.on_no(local, attempt, from, &Answer::Error(code)),
            TransactionBody::Fenced { newest } if is_home => {
                self.on_no(local, attempt, from, &Answer::Fenced { newest });
            }
            TransactionBody::Done if is_home => self.on_done(local, attempt, from),
            TransactionBody::Ask { prepared } if is_home => self.on_ask(local, attempt, from, prepared),
            _ => {} // only the other side may say this
        }
        Ok(())
    }

    /// Appends an entry. It also deletes the records of decisions that every participant has carried out.
    pub(super) fn append_transaction(&mut self, local: &mut LocalReplica, mut batch: Batch) -> Seq {
        let finished = std::mem::take(&mut self.transactions.finished);
        batch.changes.extend(finished.into_iter().map(|attempt| {
            let key = RecordKey { kind: RecordKind::Decision, name: attempt.to_name() };
            Change { key, value: None }
        }));
        self.append(local, batch)
    }

    /// More entries are committed.
    pub(crate) fn on_transactions_committed(&mut self, local: &mut LocalReplica) {
        let committed = local.data.committed;
        while let Some((_, event)) = self.transactions.on_commit.pop_front_if(|(seq, _)| *seq <= committed) {
            match event {
                OnCommit::Prepared(attempt) => self.transactions.due_votes.push_back(attempt),
                OnCommit::Decided(attempt) => self.tell_decision(local, attempt),
                OnCommit::Released { attempt, keys, reports } => {
                    self.transactions.locks.on_release_committed(attempt, &keys);
                    if reports {
                        local.send_to_partition(attempt.home, attempt, TransactionBody::Done);
                    }
                }
            }
        }
    }

    /// Continues requests whose key was unlocked, in the order of their arrival.
    pub(crate) fn run_unlocked(&mut self, local: &mut LocalReplica, state: &dyn State) -> Result<(), StateDamaged> {
        while let Some(waiter) = self.transactions.unlocked.pop_front() {
            self.run_waiter(local, state, waiter, LeaderSays::NotAsked)?;
        }
        Ok(())
    }

    pub(super) fn run_waiter(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        waiter: LockWaiter,
        leader: LeaderSays<'_>,
    ) -> Result<(), StateDamaged> {
        let handle = waiter.handle();
        let result = match waiter {
            LockWaiter::Mutate(handle, proposal) => self.on_mutate(local, state, handle, proposal, leader),
            LockWaiter::Transact(handle, proposal) => self.on_transact(local, state, handle, proposal, leader),
            LockWaiter::Prepare(attempt, age, part) => self.on_prepare_attempt(local, state, attempt, age, part),
            LockWaiter::Expire(key) => self.delete_when_unlocked(local, state, vec![&key]),
        };
        if let (Err(StateDamaged), Some(handle)) = (&result, handle) {
            local.outbox.reply(handle, Answer::Error(ErrorCode::Damaged));
        }
        result
    }

    pub(crate) fn tick_transactions(&mut self, local: &mut LocalReplica, delays: &Delays) {
        self.tick_attempts(local, delays);
        self.tick_decided(local);
        self.tick_prepared(local);
        self.tick_final_messages(local);
        self.transactions.claims.tick();
        if !self.transactions.finished.is_empty() {
            self.append_transaction(local, Batch::default());
        }
    }

    /// P16 (starting a term): reads the locks and decisions that the state and the log contain, once in each term.
    pub(crate) fn rebuild_transactions(&mut self, local: &LocalReplica, state: &dyn State) -> Result<(), StateDamaged> {
        if std::mem::replace(&mut self.transactions.is_rebuilt, true) {
            return Ok(());
        }
        let timer = ResendTimer::new(local.settings.resend_ticks);
        for (attempt, (seq, value)) in hidden_records(local, state, RecordKind::Prepared)? {
            let record = PreparedRecord::decode(value).map_err(|_| StateDamaged)?;
            self.transactions.locks.lock(attempt, &record.locked_keys(), record.fence.as_ref());
            // An earlier primary may have voted.
            self.transactions.locks.hide(attempt, &record.locked_keys());
            let prepared = Prepared { seq, record, result: None, age: None, unanswered: None, timer, ticks: 0 };
            self.transactions.prepared.insert(attempt, prepared);
        }
        for (attempt, (seq, value)) in hidden_records(local, state, RecordKind::Decision)? {
            let decision = DecisionRecord::decode(value).map_err(|_| StateDamaged)?;
            self.transactions.decided.insert(attempt, Decided::new(seq, decision, timer));
        }
        Ok(())
    }

    /// Answers clients that wait no longer.
    pub(crate) fn time_out_transactions(&mut self, local: &mut LocalReplica, handles: &FxHashSet<RequestHandle>) {
        let outbox = &mut local.outbox;
        self.transactions.remove_waiters(|waiter| match waiter {
            LockWaiter::Mutate(handle, _) | LockWaiter::Transact(handle, _) if handles.contains(handle) => {
                outbox.reply(*handle, Answer::Error(ErrorCode::DeadlineExceeded));
                true
            }
            _ => false,
        });
        self.time_out_attempts(local, handles);
        self.time_out_checks(local, handles);
    }

    pub(crate) fn hiding_attempts(&self) -> impl Iterator<Item = AttemptId> {
        self.transactions.locks.hiding_attempts()
    }

    /// Unfinished transactions, for operators.
    pub(crate) fn in_doubt(&self, local: &LocalReplica) -> Vec<InDoubt> {
        self.transactions.in_doubt(|counter| self.own_attempt(local, counter))
    }
}

/// All records of a kind as of the end of the log, by the attempts that they are named after.
fn hidden_records(
    local: &LocalReplica,
    state: &dyn State,
    kind: RecordKind,
) -> Result<BTreeMap<AttemptId, (Seq, Bytes)>, StateDamaged> {
    let mut records: BTreeMap<Bytes, (Seq, Bytes)> =
        state.list(local.data.generation, kind)?.into_iter().map(|(name, it)| (name, (it.seq, it.value))).collect();
    for (name, version) in local.data.overlay.newest_of(kind) {
        match &version.value {
            Some(value) => drop(records.insert(name.clone(), (version.seq, value.clone()))),
            None => drop(records.remove(name)),
        }
    }
    let attempts = records.into_iter().map(|(name, it)| Ok((AttemptId::from_name(&name).ok_or(StateDamaged)?, it)));
    attempts.collect()
}
