//! P86 (exact fences): a write with a fence or a lease takes effect only while its grant lasts.
//!
//! The write *happens* at the instant when the leading viewleader finds its grant alive, although its entry is committed later. That
//! is right if no client can see its keys, or change them, between that instant and the commit. So the primary holds them:
//!
//! ```text
//!             writes join      question      answer: the writes      commit
//!             the check        leaves        are appended
//! writers ────────┤█████████████████████████████████├──────────────────────────
//! readers ────────────────────────┤███████████████████████████████████████├────
//! ```
//!
//! The write may depend on entries that are not committed yet. Those have happened by then, too. So a read that arrives after the
//! question waits for them, if they change what it reads.
//!
//! A *check* is a group of writes that share one question. It locks their keys as an attempt of a transaction does, and has the ID of
//! one. A partition has one check under way. The next one gathers writes meanwhile, and begins after the commit, so readers get their
//! turn between any two.
//!
//! A transaction over several partitions joins a check when it has all votes. Its participants hold their keys already.
//!
//! A check waits for no lock, so it can't be part of a deadlock. If its primary is deposed, the next one either commits its entries
//! before it serves, or never will.

use super::leader_says::LeaderSays;
use super::lock_table::LockedKey;
use super::table::{Check, LockWaiter, OnCommit};
use crate::answer::Answer;
use crate::effect::{Effect, RequestHandle};
use crate::local_replica::LocalReplica;
use crate::primary::Primary;
use crate::state::{State, StateDamaged};
use rustc_hash::FxHashSet;
use types::{AttemptId, ErrorCode, GrantAnswer, GrantQuestion, KeyRange};

/// What a write within one partition needs of a check.
pub(crate) struct Needs {
    pub(crate) question: GrantQuestion,
    pub(crate) keys: Vec<LockedKey>,
    /// P76 (ranges in transactions).
    pub(crate) ranges: Vec<KeyRange>,
}

impl Primary {
    /// Lets a write join the next check, once no transaction or earlier check has locked its keys.
    pub(crate) fn join_check(
        &mut self,
        local: &mut LocalReplica,
        handle: RequestHandle,
        write: LockWaiter,
        needs: Needs,
    ) {
        if self.is_overloaded(local) || self.is_next_check_full() {
            return local.outbox.reply(handle, Answer::Error(ErrorCode::Overloaded));
        }
        let (locks, next) = (&self.transactions.locks, self.transactions.next_check.as_ref().map(|check| check.id));
        let conflict = locks.conflict(needs.keys.iter().map(|(key, exclusive)| (key, *exclusive)));
        let locked = conflict.filter(|conflict| conflict.holders.iter().any(|holder| Some(*holder) != next));
        let locked = locked.map(|conflict| conflict.key);
        if let Some(key) = locked.or_else(|| needs.ranges.iter().find_map(|range| locks.written_in(range))) {
            return self.transactions.wait_for(key, write);
        }
        let check = self.next_check(local, &needs.question);
        check.writes.push(write);
        check.keys.extend_from_slice(&needs.keys);
        let id = check.id;
        self.transactions.locks.lock(id, &needs.keys, None);
        needs.ranges.into_iter().for_each(|range| self.transactions.locks.lock_range(id, range));
    }

    /// An attempt has all its votes. It is decided when the next check has its answer.
    pub(super) fn check_attempt(&mut self, local: &mut LocalReplica, counter: u64) {
        if self.is_next_check_full() {
            return self.give_up_attempt(local, counter, &Answer::Error(ErrorCode::Overloaded));
        }
        let Some(attempt) = self.transactions.attempts.get(&counter) else { return };
        let (question, keys) = (attempt.question.clone(), attempt.keys.clone());
        let id = self.own_attempt(local, counter);
        self.next_check(local, &question).attempts.push((id, keys));
    }

    fn is_next_check_full(&self) -> bool {
        self.transactions.next_check.as_ref().is_some_and(|check| check.question.len() >= GrantQuestion::FULL)
    }

    /// The check that gathers writes, with one more member.
    fn next_check(&mut self, local: &LocalReplica, question: &GrantQuestion) -> &mut Check {
        let (transactions, term) = (&mut self.transactions, self.term);
        let check = transactions.next_check.get_or_insert_with(|| {
            transactions.counter += 1;
            Check::new(AttemptId { home: local.partition, term, counter: transactions.counter })
        });
        check.question.add(question);
        check.members += 1;
        check
    }

    /// Hides the keys of the next check from readers, and then asks.
    pub(crate) fn begin_check(&mut self, local: &mut LocalReplica) {
        let transactions = &mut self.transactions;
        if transactions.open_check.is_some() || transactions.checked_through > local.data.committed {
            return;
        }
        let Some(mut check) = transactions.next_check.take() else { return };
        transactions.asked_after = local.data.log.last().seq;
        transactions.locks.hide(check.id, &check.keys);
        for (attempt, keys) in &check.attempts {
            transactions.locks.hide(*attempt, keys);
        }
        local.outbox.push(Effect::CheckGrants { check: check.id, question: std::mem::take(&mut check.question) });
        transactions.open_check = Some(check);
    }

    /// Carries out the check's writes in the order of their arrival, or refuses them.
    pub(crate) fn on_grants_checked(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        id: AttemptId,
        answer: Option<&GrantAnswer>,
    ) -> Result<(), StateDamaged> {
        let Some(check) = self.transactions.open_check.take_if(|check| check.id == id) else { return Ok(()) };
        let (leader, before) = (answer.map_or(LeaderSays::Nothing, LeaderSays::Answer), local.data.log.last().seq);
        // Other writers that have waited for these keys run after this event.
        self.transactions.release(id, &check.keys, None);
        let mut writes = check.writes.into_iter();
        let result = writes.try_for_each(|write| self.run_waiter(local, state, write, leader));
        // After damage, the end of the term answers the rest.
        self.transactions.unlocked.extend(writes);
        result?;
        for (attempt, _) in &check.attempts {
            self.decide(local, attempt.counter, leader);
        }
        let last = local.data.log.last().seq;
        // Even a write that changes nothing has seen the appended entries. Readers must not see less than it has.
        let stays_hidden = last > before || answer.is_some() && last > local.data.committed;
        for (attempt, keys) in check.attempts.into_iter().chain([(id, check.keys)]) {
            if stays_hidden {
                self.transactions.on_commit.push_back((last, OnCommit::Released { attempt, keys, reports: false }));
                self.transactions.checked_through = last;
            } else {
                self.transactions.locks.on_release_committed(attempt, &keys);
                self.reads.look_again();
            }
        }
        Ok(())
    }

    /// Answers the writes in checks whose clients wait no longer.
    pub(super) fn time_out_checks(&mut self, local: &mut LocalReplica, handles: &FxHashSet<RequestHandle>) {
        let transactions = &mut self.transactions;
        for check in transactions.open_check.iter_mut().chain(&mut transactions.next_check) {
            let over = check.writes.extract_if(.., |write| write.handle().is_some_and(|it| handles.contains(&it)));
            for handle in over.filter_map(|write| write.handle()) {
                local.outbox.reply(handle, Answer::Error(ErrorCode::DeadlineExceeded));
            }
        }
        // While nothing is committed, the next check can't begin. It must not keep the keys of all who have given up.
        let attempts = &transactions.attempts;
        let is_deserted = |check: &mut Check| {
            check.writes.is_empty()
                && !check.attempts.iter().any(|(attempt, _)| attempts.contains_key(&attempt.counter))
        };
        if let Some(check) = transactions.next_check.take_if(is_deserted) {
            transactions.release(check.id, &check.keys, None);
        }
    }
}
