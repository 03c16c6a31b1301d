//! P17 (confirmed reads): reads that wait until a majority has confirmed the primary's term.
//!
//! All reads that have arrived since the last flush share a *round*: a question to the other replicas, sent after these
//! reads have arrived. Rounds are numbered. A replica that has answered a round has also answered all earlier ones.
//!
//! P12 (conditions see appended entries): an answer that changes nothing, such as "the condition does not hold", is a
//! read, too. It also waits until everything that it is based on is committed.

use super::range_snapshots::Opening;
use crate::answer::Answer;
use crate::effect::RequestHandle;
use crate::outbox::Outbox;
use crate::transaction_message::TransactionBody;
use bytes::Bytes;
use rustc_hash::FxHashSet;
use std::collections::VecDeque;
use types::{AttemptId, ErrorCode, LeaseId, ListedRange, RangeQuery, RangeSnapshotId, Seq};

#[derive(Clone, Hash, Debug)]
pub(super) struct WaitingRead {
    /// The client's request. `None` if the answer goes to another partition, or to the viewleaders.
    pub(super) handle: Option<RequestHandle>,
    pub(super) kind: ReadKind,
    /// It is answered once this entry is committed.
    pub(super) awaits: Seq,
}

/// What is read, or will be answered.
#[derive(Clone, Hash, Debug)]
pub(super) enum ReadKind {
    /// The value of a key.
    Key(Bytes),
    /// The values of several keys, all as of one instant.
    Keys(Vec<Bytes>),
    /// A page of records.
    Page(Box<RangeQuery>),
    /// Whether a range has changed. The check of a snapshot also ends its pause.
    Check(ListedRange, Option<RangeSnapshotId>),
    /// The beginning of a snapshot.
    Open(Box<Opening>),
    /// This answer, once everything up to `seen` is committed.
    Answer { answer: Answer, seen: Seq },
    /// This message to the home of a transaction, once everything up to `seen` is committed.
    Message { attempt: AttemptId, body: TransactionBody, seen: Seq },
    /// P89 (keys of leases): the report that this lease has no keys here, once everything up to `seen` is committed.
    KeysGone { lease: LeaseId, seen: Seq },
}

impl ReadKind {
    /// The keys that it names.
    pub(super) fn keys(&self) -> &[Bytes] {
        match self {
            ReadKind::Key(key) => std::slice::from_ref(key),
            ReadKind::Keys(keys) => keys,
            ReadKind::Page(_)
            | ReadKind::Check(..)
            | ReadKind::Open(_)
            | ReadKind::Answer { .. }
            | ReadKind::Message { .. }
            | ReadKind::KeysGone { .. } => &[],
        }
    }
}

impl WaitingRead {
    pub(super) fn new(handle: RequestHandle, kind: ReadKind) -> WaitingRead {
        WaitingRead { handle: Some(handle), kind, awaits: Seq(0) }
    }

    pub(super) fn without_client(kind: ReadKind) -> WaitingRead {
        WaitingRead { handle: None, kind, awaits: Seq(0) }
    }

    /// Answers with `refusal`. P29 (honest outcomes): if the request is known to have been appended, its outcome is
    /// unknown.
    pub(super) fn refuse(&self, refusal: Answer, outbox: &mut Outbox) {
        let answer = match &self.kind {
            ReadKind::Answer { answer: Answer::Written { .. } | Answer::Transacted { .. }, .. } => {
                Answer::Error(ErrorCode::Unknown)
            }
            _ => refusal,
        };
        if let Some(handle) = self.handle {
            outbox.reply(handle, answer);
        }
    }
}

/// The reads of one term.
#[derive(Clone, Hash, Debug, Default)]
pub(super) struct ReadQueue {
    /// Reads that have arrived since the last round was sent.
    new: Vec<WaitingRead>,
    /// Rounds that are not confirmed yet, with their reads.
    rounds: VecDeque<(u64, Vec<WaitingRead>)>,
    last_round: u64,
    /// Confirmed reads that wait for a commit, and confirmed reads of locked keys.
    uncommitted: Vec<WaitingRead>,
    locked: Vec<WaitingRead>,
    /// The last committed entry when those two were last examined.
    examined_at: Seq,
    /// The number of all these reads.
    count: usize,
}

impl ReadQueue {
    pub(super) fn push(&mut self, read: WaitingRead) {
        self.new.push(read);
        self.count += 1;
    }

    /// Takes back the read that has just been pushed for this request.
    pub(super) fn pop(&mut self, handle: RequestHandle) -> Option<WaitingRead> {
        let read = self.new.pop_if(|read| read.handle == Some(handle))?;
        self.count -= 1;
        Some(read)
    }

    /// The number of waiting reads.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Whether a read waits for a round or a commit. Reads of locked keys wait for a transaction instead.
    pub(super) fn needs_tick(&self) -> bool {
        self.count > self.locked.len()
    }

    /// Puts the new reads into a round, and returns its number. `None` if there are none.
    pub(super) fn begin_round(&mut self) -> Option<u64> {
        if self.new.is_empty() {
            return None;
        }
        self.last_round += 1;
        self.rounds.push_back((self.last_round, std::mem::take(&mut self.new)));
        Some(self.last_round)
    }

    /// The number of the last round.
    pub(super) fn last_round(&self) -> u64 {
        self.last_round
    }

    /// The last round, if it is not confirmed yet. An answer to it confirms all others.
    pub(super) fn open_round(&self) -> Option<u64> {
        self.rounds.back().map(|(round, _)| *round)
    }

    /// The reads that can be answered now: those of confirmed rounds, and after a commit also those that have waited
    /// for one. `None` if nothing has changed.
    pub(super) fn take_ready(&mut self, is_confirmed: impl Fn(u64) -> bool, committed: Seq) -> Option<ReadyReads> {
        let has_waited = self.examined_at < committed && !(self.uncommitted.is_empty() && self.locked.is_empty());
        let has_round = self.rounds.front().is_some_and(|(round, _)| is_confirmed(*round));
        if !has_round && !has_waited {
            return None;
        }
        let mut reads = Vec::new();
        while let Some((_, round)) = self.rounds.pop_front_if(|(round, _)| is_confirmed(*round)) {
            reads.extend(round);
        }
        if has_waited {
            reads.append(&mut self.uncommitted);
            reads.append(&mut self.locked);
        }
        self.examined_at = committed;
        self.recount();
        Some(ReadyReads { reads, has_round })
    }

    /// Keys were unlocked without a commit.
    pub(super) fn look_again(&mut self) {
        self.examined_at = Seq(0);
    }

    /// Takes back reads that are not ready after all.
    pub(super) fn put_back(&mut self, mut uncommitted: Vec<WaitingRead>, mut locked: Vec<WaitingRead>) {
        self.uncommitted.append(&mut uncommitted);
        self.locked.append(&mut locked);
        self.recount();
    }

    fn recount(&mut self) {
        let in_rounds: usize = self.rounds.iter().map(|(_, reads)| reads.len()).sum();
        self.count = self.new.len() + in_rounds + self.uncommitted.len() + self.locked.len();
    }

    /// Answers the reads whose clients wait no longer.
    pub(super) fn time_out(&mut self, handles: &FxHashSet<RequestHandle>, outbox: &mut Outbox) {
        let mut remove = |reads: &mut Vec<WaitingRead>| {
            reads.retain(|read| {
                let is_over = read.handle.is_some_and(|handle| handles.contains(&handle));
                if is_over {
                    read.refuse(Answer::Error(ErrorCode::DeadlineExceeded), outbox);
                }
                !is_over
            });
        };
        remove(&mut self.new);
        remove(&mut self.uncommitted);
        remove(&mut self.locked);
        self.rounds.iter_mut().for_each(|(_, reads)| remove(reads));
        self.rounds.retain(|(_, reads)| !reads.is_empty());
        self.recount();
    }

    /// The term is over.
    pub(super) fn refuse_all(self, refusal: &Answer, outbox: &mut Outbox) {
        let rounds = self.rounds.into_iter().flat_map(|(_, reads)| reads);
        let confirmed = self.uncommitted.into_iter().chain(self.locked);
        rounds.chain(self.new).chain(confirmed).for_each(|read| read.refuse(refusal.clone(), outbox));
    }
}

/// Reads whose round is confirmed.
pub(super) struct ReadyReads {
    pub(super) reads: Vec<WaitingRead>,
    /// Whether a round was confirmed just now.
    pub(super) has_round: bool,
}
