//! What a primary remembers of the transactions of its term.

use super::claims::Claims;
use super::durable_records::{DecisionRecord, PreparedRecord};
use super::evaluation::EvaluatedPart;
use super::lock_table::{LockTable, LockedKey};
use super::recent_deletes::RecentDeletes;
use crate::answer::Answer;
use crate::effect::RequestHandle;
use crate::event::{Proposal, TransactionProposal};
use crate::outbox::Outbox;
use crate::primary::resend_timer::ResendTimer;
use crate::request_digest::RequestDigest;
use crate::transaction_message::{Age, PartResult, TransactionBody};
use bytes::Bytes;
use rustc_hash::{FxHashMap, FxHashSet};
use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};
use types::{AttemptId, GrantQuestion, KeyRange, OnFailure, PartitionId, RequestId, Seq, Stamp, Term, TransactionPart};

/// An unfinished transaction, as this partition's primary sees it. For operators.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InDoubt {
    pub attempt: AttemptId,
    /// The partitions whose answers it waits for.
    pub waits_for: Vec<PartitionId>,
    /// How far it is.
    pub stage: DoubtStage,
    /// Its age in ticks. A takeover restarts it.
    pub ticks: u32,
}

/// How far an unfinished transaction is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DoubtStage {
    /// The home waits for the participants' votes.
    Voting,
    /// The home has committed the transaction and waits until the participants have written their parts.
    Telling,
    /// A participant waits for the home's decision.
    Prepared,
}

/// At the home: an attempt that is not decided.
#[derive(Clone, Hash, Debug)]
pub(super) struct Attempt {
    /// The clients to answer. A retry of the same request joins the attempt.
    pub(super) handles: Vec<RequestHandle>,
    pub(super) request: RequestId,
    pub(super) digest: RequestDigest,
    pub(super) stamp: Stamp,
    pub(super) forget_before: Stamp,
    /// The home's own part. Its keys, and the name of its fencing token, are locked since.
    pub(super) own: EvaluatedPart,
    pub(super) part: TransactionPart,
    pub(super) on_failure: OnFailure,
    /// P71 (settled retries): one of the clients has asked for it.
    pub(super) logs_outcome: bool,
    pub(super) keys: Vec<LockedKey>,
    pub(super) fence: Option<Bytes>,
    /// P86 (exact fences): what to ask the leading viewleader after the votes.
    pub(super) question: GrantQuestion,
    pub(super) participants: BTreeMap<PartitionId, Participant>,
    /// How many of them have voted yes.
    pub(super) votes: usize,
    pub(super) timer: ResendTimer,
    /// Multiplies its timeouts.
    pub(super) time_factor: u32,
    /// Its messages are repeated later on slow lines.
    pub(super) is_heavy: bool,
    pub(super) ticks: u32,
}

/// At the home: a participant of an attempt.
#[derive(Clone, Hash, Debug)]
pub(super) struct Participant {
    pub(super) part: Box<TransactionPart>,
    /// The vote: its prepared record and its results.
    pub(super) yes: Option<(Seq, PartResult)>,
    /// The attempt's `ticks` when this participant last said that its vote is coming.
    pub(super) heard_at: u32,
}

impl Attempt {
    /// The participants that have not voted.
    pub(super) fn silent(&self) -> impl Iterator<Item = (PartitionId, &Participant)> {
        self.participants.iter().filter(|(_, it)| it.yes.is_none()).map(|(partition, it)| (*partition, it))
    }

    pub(super) fn has_all_votes(&self) -> bool {
        self.votes == self.participants.len()
    }

    pub(super) fn age(&self) -> Age {
        Age { stamp: self.stamp, request: self.request }
    }
}

/// P86 (exact fences): writes that share one question to the leading viewleader.
#[derive(Clone, Hash, Debug)]
pub(super) struct Check {
    /// The holder of the locks on `keys`.
    pub(super) id: AttemptId,
    /// Writes within this partition, in the order of their arrival.
    pub(super) writes: Vec<LockWaiter>,
    pub(super) keys: Vec<LockedKey>,
    /// Attempts over several partitions, each with the keys that it has locked here.
    pub(super) attempts: Vec<(AttemptId, Vec<LockedKey>)>,
    pub(super) question: GrantQuestion,
    /// How many writes and attempts have joined, with those that have timed out since.
    pub(super) members: usize,
}

impl Check {
    /// A check waits for no lock, so every attempt may wait for it.
    const AGE: Age = Age { stamp: Stamp(u64::MAX), request: RequestId { client: u64::MAX, counter: u64::MAX } };

    pub(super) fn new(id: AttemptId) -> Check {
        let question = GrantQuestion::default();
        Check { id, writes: Vec::new(), keys: Vec::new(), attempts: Vec::new(), question, members: 0 }
    }
}

/// At the home: a transaction that has happened once its entry is committed.
#[derive(Clone, Hash, Debug)]
pub(super) struct Decided {
    pub(super) seq: Seq,
    pub(super) succeeded: bool,
    /// The participants that have not reported yet, with their prepared records.
    pub(super) unfinished: BTreeMap<PartitionId, Seq>,
    /// The participants that have nothing to write. They are told once, to release their locks.
    pub(super) unchanged: Vec<PartitionId>,
    pub(super) timer: ResendTimer,
    pub(super) ticks: u32,
}

impl Decided {
    pub(super) fn new(seq: Seq, decision: DecisionRecord, timer: ResendTimer) -> Decided {
        let DecisionRecord { succeeded, participants } = decision;
        let unfinished = participants.into_iter().collect();
        Decided { seq, succeeded, unfinished, unchanged: Vec::new(), timer, ticks: 0 }
    }
}

/// At a participant: what is locked and staged for an attempt.
#[derive(Clone, Hash, Debug)]
pub(super) struct Prepared {
    /// The entry with its record.
    pub(super) seq: Seq,
    pub(super) record: PreparedRecord,
    /// The results for the home. A new primary does not know them, but will find the same again, because of the locks.
    pub(super) result: Option<PartResult>,
    /// Unknown to a new primary. Then the attempt counts as older than all others, which therefore do not wait for it.
    pub(super) age: Option<Age>,
    /// What the home has asked for, until the vote leaves.
    pub(super) unanswered: Option<Box<TransactionPart>>,
    pub(super) timer: ResendTimer,
    pub(super) ticks: u32,
}

/// A request that waits until a key is unlocked.
#[derive(Clone, Hash, Debug)]
pub(crate) enum LockWaiter {
    Mutate(RequestHandle, Proposal),
    Transact(RequestHandle, TransactionProposal),
    Prepare(AttemptId, Age, Box<TransactionPart>),
    /// P31 (expired keys): readers wait for the deletion of this key.
    Expire(Bytes),
}

impl LockWaiter {
    /// The client's request, if it is one.
    pub(super) fn handle(&self) -> Option<RequestHandle> {
        match self {
            LockWaiter::Mutate(handle, _) | LockWaiter::Transact(handle, _) => Some(*handle),
            LockWaiter::Prepare(..) | LockWaiter::Expire(_) => None,
        }
    }
}

/// What follows when an entry is committed.
#[derive(Clone, Hash, Debug)]
pub(super) enum OnCommit {
    /// Vote yes.
    Prepared(AttemptId),
    /// Tell the participants.
    Decided(AttemptId),
    /// Let readers continue, and perhaps report to the home.
    Released { attempt: AttemptId, keys: Vec<LockedKey>, reports: bool },
}

/// The transactions of one term.
#[derive(Clone, Debug, Default)]
pub(crate) struct Transactions {
    /// Whether the records of the log and the state were read.
    pub(super) is_rebuilt: bool,
    /// Whether the other partitions were contacted about those records.
    pub(super) is_resumed: bool,
    pub(crate) locks: LockTable,
    pub(crate) recent_deletes: RecentDeletes,
    pub(super) claims: Claims,
    /// The number of attempts begun in this term.
    pub(super) counter: u64,
    /// As home: undecided attempts by their counter, and by their request.
    pub(super) attempts: BTreeMap<u64, Attempt>,
    pub(super) by_request: FxHashMap<RequestId, u64>,
    /// As home: decided transactions that some participants have not written yet.
    pub(super) decided: BTreeMap<AttemptId, Decided>,
    /// As home: decisions whose records can be deleted with the next entry.
    pub(super) finished: Vec<AttemptId>,
    /// P86 (exact fences): the check that waits for its answer, and the one that gathers writes.
    pub(super) open_check: Option<Check>,
    pub(super) next_check: Option<Check>,
    /// The last entry before the question of the last check, and the last entry of that check.
    pub(crate) asked_after: Seq,
    pub(super) checked_through: Seq,
    /// As participant.
    pub(super) prepared: BTreeMap<AttemptId, Prepared>,
    /// The messages that have ended attempts lately, by receiver and attempt, each with its age in ticks.
    pub(super) final_messages: BTreeMap<(PartitionId, AttemptId), (TransactionBody, u32)>,
    /// What follows when entries are committed, in order.
    pub(super) on_commit: VecDeque<(Seq, OnCommit)>,
    /// Attempts whose locks were committed by the present event. Empty between two events.
    pub(super) due_votes: VecDeque<AttemptId>,
    /// Requests that wait for a key, in the order of their arrival, and their number.
    waiters: BTreeMap<Bytes, VecDeque<LockWaiter>>,
    waiter_count: usize,
    /// The attempts among them.
    pub(super) waiting_attempts: FxHashSet<AttemptId>,
    /// Requests whose key was just unlocked.
    pub(super) unlocked: VecDeque<LockWaiter>,
}

impl Hash for Transactions {
    /// Without the fields that follow from others.
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Transactions { is_rebuilt, locks, counter, attempts, prepared, decided, finished, .. } = self;
        (is_rebuilt, locks, counter, attempts, prepared, decided, finished).hash(hasher);
        (&self.on_commit, &self.waiters, &self.unlocked, &self.recent_deletes).hash(hasher);
        (self.is_resumed, &self.final_messages, &self.claims).hash(hasher);
        (&self.open_check, &self.next_check, self.asked_after, self.checked_through).hash(hasher);
    }
}

impl Transactions {
    /// The transactions of a term that begins with entry `start`.
    pub(crate) fn new(start: Seq) -> Transactions {
        Transactions { recent_deletes: RecentDeletes::new(start), ..Transactions::default() }
    }

    pub(crate) fn needs_tick(&self) -> bool {
        let has_attempts = !(self.attempts.is_empty() && self.prepared.is_empty() && self.decided.is_empty());
        has_attempts || !self.finished.is_empty() || !self.final_messages.is_empty() || !self.claims.is_empty()
    }

    /// The number of requests that wait for locks, votes or checks.
    pub(crate) fn waiting(&self) -> usize {
        self.waiter_count + self.attempts.len() + self.checks().map(|check| check.members).sum::<usize>()
    }

    fn checks(&self) -> impl Iterator<Item = &Check> {
        self.open_check.iter().chain(&self.next_check)
    }

    /// Lets a request wait until `key` is unlocked.
    pub(crate) fn wait_for(&mut self, key: Bytes, waiter: LockWaiter) {
        self.waiter_count += 1;
        if let LockWaiter::Prepare(attempt, ..) = &waiter {
            self.waiting_attempts.insert(*attempt);
        }
        self.waiters.entry(key).or_default().push_back(waiter);
    }

    /// The requests for votes that wait for a lock, or for the commit of their own locks.
    pub(super) fn unanswered_prepares(&self) -> impl Iterator<Item = (AttemptId, Age, &TransactionPart)> {
        let waiting = self.waiters.values().flatten().filter_map(|waiter| match waiter {
            LockWaiter::Prepare(id, age, part) => Some((*id, *age, &**part)),
            _ => None,
        });
        waiting.chain(self.prepared.iter().filter_map(|(id, it)| Some((*id, it.age?, it.unanswered.as_deref()?))))
    }

    /// Has the key deleted once `lock` is released, if its TTL is still over then. `lock` is the key, or the prefix of a range.
    pub(crate) fn wait_to_expire(&mut self, key: Bytes, lock: Bytes) {
        let is_for_key = |waiter: &LockWaiter| matches!(waiter, LockWaiter::Expire(other) if *other == key);
        if !self.waiters.get(&lock).into_iter().flatten().any(is_for_key) {
            self.wait_for(lock, LockWaiter::Expire(key));
        }
    }

    /// Releases an attempt's locks, so that the requests that have waited for them can continue.
    pub(super) fn release(&mut self, attempt: AttemptId, keys: &[LockedKey], fence: Option<&Bytes>) {
        self.locks.release(attempt, keys, fence);
        let prefixes = self.locks.release_ranges(attempt);
        for key in keys.iter().map(|(key, _)| key).chain(fence).chain(&prefixes) {
            let Some(waiters) = self.waiters.remove(key) else { continue };
            self.waiter_count -= waiters.len();
            for waiter in &waiters {
                if let LockWaiter::Prepare(attempt, ..) = waiter {
                    self.waiting_attempts.remove(attempt);
                }
            }
            self.unlocked.extend(waiters);
        }
    }

    /// P97 (pauses): locks a range at once, although attempts may hold keys in it. The holder has no age, so other partitions' attempts
    /// are refused and never wait for it.
    pub(crate) fn pause(&mut self, home: PartitionId, term: Term, range: KeyRange) -> AttemptId {
        self.counter += 1;
        let holder = AttemptId { home, term, counter: self.counter };
        self.locks.lock_range(holder, range);
        holder
    }

    pub(crate) fn end_pause(&mut self, holder: AttemptId) {
        self.release(holder, &[], None);
    }

    /// Whether an attempt that may write in the range has waited so long for its home's decision.
    pub(crate) fn is_stuck_in(&self, range: &KeyRange, ticks: u32) -> bool {
        let stuck = self.prepared.values().filter(|prepared| prepared.ticks >= ticks);
        stuck.flat_map(|it| it.record.locked_keys()).any(|(key, exclusive)| exclusive && range.contains(&key))
    }

    /// The age of an attempt that holds locks here. `None` if it was locked before this term.
    pub(super) fn age(&self, holder: AttemptId) -> Option<Age> {
        match self.prepared.get(&holder) {
            Some(prepared) => prepared.age,
            None if self.checks().any(|check| check.id == holder) => Some(Check::AGE),
            None => self.attempts.get(&holder.counter).map(Attempt::age),
        }
    }

    /// Removes the waiting requests for which `is_over` returns true.
    pub(super) fn remove_waiters(&mut self, mut is_over: impl FnMut(&LockWaiter) -> bool) {
        let mut count = 0;
        let waiting_attempts = &mut self.waiting_attempts;
        self.waiters.retain(|_, waiters| {
            waiters.retain(|waiter| {
                let stays = !is_over(waiter);
                if let (false, LockWaiter::Prepare(attempt, ..)) = (stays, waiter) {
                    waiting_attempts.remove(attempt);
                }
                stays
            });
            count += waiters.len();
            !waiters.is_empty()
        });
        self.waiter_count = count;
    }

    /// The term is over. P24 (attempt identity): undecided attempts will never be committed.
    pub(crate) fn refuse_all(self, refusal: &Answer, outbox: &mut Outbox) {
        let handles = self.attempts.into_values().flat_map(|attempt| attempt.handles);
        let in_checks = self.open_check.into_iter().chain(self.next_check).flat_map(|check| check.writes);
        let waiters = self.waiters.into_values().flatten().chain(self.unlocked).chain(in_checks);
        let waiting = waiters.filter_map(|waiter| waiter.handle());
        handles.chain(waiting).for_each(|handle| outbox.reply(handle, refusal.clone()));
    }

    /// All unfinished transactions of the home `home` in `term`, and those that this partition participates in.
    pub(super) fn in_doubt(&self, attempt_id: impl Fn(u64) -> AttemptId) -> Vec<InDoubt> {
        let voting = self.attempts.iter().map(|(counter, attempt)| InDoubt {
            attempt: attempt_id(*counter),
            waits_for: attempt.silent().map(|(partition, _)| partition).collect(),
            stage: DoubtStage::Voting,
            ticks: attempt.ticks,
        });
        let telling = self.decided.iter().map(|(attempt, decided)| InDoubt {
            attempt: *attempt,
            waits_for: decided.unfinished.keys().copied().collect(),
            stage: DoubtStage::Telling,
            ticks: decided.ticks,
        });
        let prepared = self.prepared.iter().map(|(attempt, prepared)| InDoubt {
            attempt: *attempt,
            waits_for: vec![attempt.home],
            stage: DoubtStage::Prepared,
            ticks: prepared.ticks,
        });
        voting.chain(telling).chain(prepared).collect()
    }
}
