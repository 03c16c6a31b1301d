//! The primary: everything that it remembers of its term.
//!
//! P11 (one content per term and seq): if this memory is lost, so is the term.
//!
//! - `admission.rs`: the checks before any write: overload, locks, fencing tokens and expired keys
//! - `mutations.rs`: evaluates writes and appends them
//! - `replication.rs`: sends entries to the followers and commits them
//! - `reads.rs`: confirms reads and answers them
//! - `early_answers.rs`: answers through a distant follower before the commit, and lets later reads wait for that
//! - `scans.rs` with `pages.rs` and `gaps.rs`, `key_expiry.rs`, `fencing.rs`, `transactions/`: what clients can do beyond single writes and reads
//! - `glance.rs` with `names.rs`: answers some reads of ranges from memory
//! - `range_snapshots/`: keeps old values for readers that need a range as it was
//! - `expired_keys.rs`: deletes keys whose TTL is over before a request sees them
//! - `lease_keys.rs`: deletes the keys of a lease that has ended, and reports when they are gone
//! - `filling.rs`, `snapshot_sender.rs`: fill replicas that need more than the log
//! - `turns.rs`: shares the line to a follower that is behind with other partitions

mod admission;
mod early_answers;
mod expired_keys;
mod fence_records;
pub(crate) mod fencing;
pub(crate) mod filling;
mod follower_progress;
mod gaps;
mod glance;
mod key_expiry;
mod lag;
mod lease_keys;
mod mutations;
mod names;
pub(crate) mod pages;
mod range_snapshots;
mod read_queue;
mod reads;
mod replication;
mod resend_timer;
mod scans;
pub(crate) mod snapshot_sender;
pub(crate) mod transactions;
mod turns;

use crate::answer::Answer;
use crate::delays::Patience;
use crate::effect::{Effect, RequestHandle};
use crate::event::Event;
use crate::local_replica::LocalReplica;
use crate::message::Body;
use crate::state::{State, StateDamaged};
use fence_records::FenceRecords;
use follower_progress::FollowerProgress;
use key_expiry::KeyExpiry;
use lag::Lag;
use names::Names;
use range_snapshots::RangeSnapshots;
use read_queue::{ReadKind, ReadQueue};
use rustc_hash::FxHashSet;
use scans::Scans;
use snapshot_sender::ChunkTaken;
use std::collections::{BTreeMap, VecDeque};
use transactions::{LeaderSays, Transactions};
use types::{AttemptId, Batch, Configuration, ErrorCode, LeaseId, NodeId, Seq, Term, TransactionOutcome, WriteOutcome};

/// One primary in one term.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Primary {
    term: Term,
    /// P16 (starting a term): the term's first entry, which changes no key. The primary serves clients once it is committed.
    start: Seq,
    is_serving: bool,
    /// Whether the configuration has no prior members, or its activation is committed at the viewleaders.
    is_activated: bool,
    followers: Vec<FollowerProgress>,
    /// The log was passed to the disk and the followers up to here. Later entries have not left this node.
    flushed: Seq,
    /// Clients that wait for a commit, in the order of the log.
    writes: VecDeque<PendingWrite>,
    uncommitted_bytes: usize,
    early: EarlyAnswers,
    reads: ReadQueue,
    scans: Scans,
    names: Names,
    range_snapshots: RangeSnapshots,
    transactions: Transactions,
    key_expiry: KeyExpiry,
    /// P89 (keys of leases): ended leases whose keys are being deleted.
    ended_leases: BTreeMap<LeaseId, Deletion>,
    fence_records: FenceRecords,
    /// Time without progress while something waits.
    stuck_ticks: u32,
    patience: Patience,
    /// Time without a commit while entries wait, even if a follower is catching up meanwhile.
    waiting_ticks: u32,
    /// Of the commits behind the end of the log.
    commit_lag: Lag,
}

/// A client whose write is appended and not committed yet.
#[derive(Clone, Hash, Debug)]
struct PendingWrite {
    seq: Seq,
    handle: RequestHandle,
    outcome: Outcome,
}

/// P103 (early answers).
#[derive(Clone, Hash, Debug, Default)]
struct EarlyAnswers {
    /// The entries up to here have had their chance.
    examined: Seq,
    /// A client may know that the log is committed through this entry.
    through: Seq,
}

/// What the deletion of a lease's keys waits for, before it looks for more.
#[derive(Clone, Hash, Debug)]
struct Deletion {
    /// Checks and transactions that may have found the lease alive, and have not committed their writes here.
    attempts: Vec<AttemptId>,
    /// Its own last entry.
    appended: Seq,
    /// It has found no more keys, and its report waits among the reads.
    is_done: bool,
}

/// The answer once the entry is committed.
#[derive(Clone, Hash, Debug)]
enum Outcome {
    Write(WriteOutcome),
    Transaction(TransactionOutcome),
}

impl Outcome {
    fn into_answer(self, durable_on: u32, term: Term) -> Answer {
        match self {
            Outcome::Write(outcome) => Answer::Written { outcome, durable_on, term },
            Outcome::Transaction(outcome) => Answer::Transacted { outcome, durable_on, term, is_logged: true },
        }
    }
}

impl Primary {
    /// P16 (starting a term): appends the first entry. The log contains everything that can have been committed before.
    pub(crate) fn start(local: &mut LocalReplica, term: Term, first: Batch) -> Primary {
        let flushed = local.data.log.last().seq;
        let start = flushed.next();
        let resend_ticks = local.settings.resend_ticks;
        let others = local.configuration.iter().flat_map(|configuration| others(configuration, local.node_id));
        let mut primary = Primary {
            term,
            start,
            is_serving: false,
            is_activated: local.configuration.as_ref().is_some_and(|configuration| configuration.is_activated()),
            followers: others.map(|(node, votes)| FollowerProgress::new(node, votes, start, resend_ticks)).collect(),
            flushed,
            writes: VecDeque::new(),
            uncommitted_bytes: 0,
            early: EarlyAnswers::default(),
            reads: ReadQueue::default(),
            scans: Scans::default(),
            names: Names::default(),
            range_snapshots: RangeSnapshots::default(),
            transactions: Transactions::new(start),
            key_expiry: KeyExpiry::default(),
            ended_leases: BTreeMap::new(),
            fence_records: FenceRecords::new(local.settings.fence_records_max),
            stuck_ticks: 0,
            patience: Patience::default(),
            waiting_ticks: 0,
            commit_lag: Lag::default(),
        };
        local.data.requests.build_index();
        primary.append(local, first);
        primary.flush(local);
        primary
    }

    pub(crate) fn term(&self) -> Term {
        self.term
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.is_serving
    }

    fn follower_mut(&mut self, node: NodeId) -> Option<&mut FollowerProgress> {
        self.followers.iter_mut().find(|follower| follower.node == node)
    }

    /// How many replicas, including this one, are a majority.
    fn majority(&self) -> u32 {
        let replicas = 1 + self.followers.iter().filter(|follower| follower.votes).count() as u32;
        replicas / 2 + 1
    }

    /// An event that concerns only a primary.
    pub(crate) fn on_event(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        event: Event,
    ) -> Result<(), StateDamaged> {
        match event {
            Event::Flush => {
                self.delete_orphans(local, state)?;
                self.delete_keys_of_leases(local, state)?;
                self.begin_check(local);
                self.flush(local);
            }
            Event::StateRead { to, snapshot, applied, records } => {
                self.on_state_read(local, (to, snapshot), applied, records);
            }
            Event::Turn { to, bytes } => self.on_turn(local, to, bytes),
            event if !self.is_serving => {
                let refusal = Answer::Error(ErrorCode::Unavailable);
                event.request().into_iter().for_each(|handle| local.outbox.reply(handle, refusal.clone()));
            }
            Event::Mutate { handle, proposal } => {
                self.on_mutate(local, state, handle, proposal, LeaderSays::NotAsked)?;
            }
            Event::Transact { handle, proposal } => {
                self.on_transact(local, state, handle, *proposal, LeaderSays::NotAsked)?;
            }
            Event::FromPartition { message } => self.on_transaction_message(local, state, message)?,
            Event::NewPrimaries { partitions } => self.repeat_transactions(local, |it| partitions.contains(&it)),
            Event::Read { handle, key } => self.on_read(local, handle, ReadKind::Key(key)),
            Event::VouchedRead { handle, key, term } => self.on_vouched_read(local, state, handle, key, term)?,
            Event::Vouched { term, request } => {
                let handle = request.request();
                self.on_event(local, state, *request)?;
                self.skip_round(local, state, handle, term)?;
            }
            Event::ReadKeys { handle, keys } => self.on_read(local, handle, ReadKind::Keys(keys)),
            Event::ReadPage { handle, query } => self.on_read(local, handle, ReadKind::Page(Box::new(query))),
            Event::CheckRange { handle, listed } => self.on_read(local, handle, ReadKind::Check(listed, None)),
            Event::InSnapshot { handle, id, query, at } => self.on_snapshot_request(local, handle, id, *query, at),
            Event::Age => {
                self.range_snapshots.open.age();
                self.names.age();
            }
            Event::DropNames => self.names.give_up(),
            Event::EndSnapshot { id } => self.range_snapshots.open.end(id),
            Event::Scanned { handle, applied, records, ended } => {
                self.on_scanned(local, state, handle, pages::Stored::new(applied, records, ended))?;
            }
            Event::RequestsTimedOut { handles } => self.on_requests_timed_out(local, handles),
            Event::KeysExpired { keys } => self.on_keys_expired(local, state, keys)?,
            Event::GrantsEnded { ended } => self.on_grants_ended(local, state, &ended)?,
            Event::GrantsChecked { check, answer } => self.on_grants_checked(local, state, check, answer.as_deref())?,
            Event::DeleteKeysOf { lease } => self.on_lease_ended(lease),
            Event::Forget { before } => self.on_forget(local, before),
            _ => {}
        }
        Ok(())
    }

    /// Another member answers a message of this term.
    pub(crate) fn on_answer(&mut self, local: &mut LocalReplica, from: NodeId, answer: &Body) {
        match *answer {
            Body::Appended { seq } => self.on_appended(local, from, seq),
            Body::Mismatch { last, committed } => self.on_mismatch(local, from, last, committed),
            Body::Confirmed { nonce, .. } => self.on_confirmed(from, nonce),
            Body::ChunkTaken { snapshot, next, arrived, asked } => {
                self.on_chunk_taken(local, from, snapshot, ChunkTaken { next, arrived, asked });
            }
            _ => {}
        }
    }

    /// P18 (terms and members): within a term, the learner can change, and the configuration can become activated.
    pub(crate) fn on_configuration(&mut self, local: &mut LocalReplica) {
        let Some(configuration) = local.configuration.clone().filter(|it| it.term == self.term) else { return };
        let named: Vec<_> = others(&configuration, local.node_id).collect();
        self.followers.retain(|follower| named.contains(&(follower.node, follower.votes)));
        for (node, votes) in named {
            if !self.followers.iter().any(|follower| follower.node == node) {
                // It is sent the last entry first. Its answer shows where its log ends.
                let resend_ticks = local.settings.resend_ticks;
                self.followers.push(FollowerProgress::new(node, votes, self.flushed, resend_ticks));
            }
        }
        self.is_activated |= configuration.is_activated();
        self.try_commit(local);
    }

    /// Whether entries can be committed by a majority of the replicas.
    pub(crate) fn is_activated(&self) -> bool {
        self.is_activated
    }

    /// The activation is committed at the viewleaders.
    pub(crate) fn on_activated(&mut self, local: &mut LocalReplica) {
        self.is_activated = true;
        self.try_commit(local);
    }

    /// P8 (the primary obeys its own promise): the term is over.
    pub(crate) fn end(mut self, local: &mut LocalReplica) {
        let refusal = Answer::Error(ErrorCode::NotPrimary);
        self.carry_over_transactions(local);
        local.data.requests.drop_index();
        if local.data.log.last().seq > self.flushed {
            local.truncate(self.flushed.next());
        }
        for write in self.writes {
            // P29 (honest outcomes): the next primary may have the entry, unless it never left this node.
            let has_left = write.seq <= self.flushed;
            let answer = if has_left { Answer::Error(ErrorCode::Unknown) } else { refusal.clone() };
            local.outbox.reply(write.handle, answer);
        }
        self.reads.refuse_all(&refusal, &mut local.outbox);
        self.transactions.refuse_all(&refusal, &mut local.outbox);
        self.scans.refuse_all(self.term, &refusal, &mut local.outbox);
        self.range_snapshots.refuse(|_| true, &refusal, &mut local.outbox);
        if self.is_serving {
            local.outbox.push(Effect::Serving { term: None });
        }
    }

    /// Does what has become possible through the last event.
    pub(crate) fn after_event(&mut self, local: &mut LocalReplica, state: &dyn State) -> Result<(), StateDamaged> {
        self.rebuild_transactions(local, state)?;
        self.resume_transactions(local, state)?;
        self.run_unlocked(local, state)?;
        self.answer_reads(local, state)?;
        for (handle, read) in self.scans.resume(local, &self.transactions.locks) {
            self.on_scanned(local, state, handle, read)?;
        }
        // A check may have ended a pause. Its writers go first, so that no series of pauses can keep them waiting.
        self.run_unlocked(local, state)?;
        self.open_snapshots(local, state)?;
        self.send_due_votes(local);
        self.answer_early(local, state);
        self.save_old_values(local, state)
    }

    /// Whether entries were appended since the last flush.
    pub(crate) fn has_unflushed(&self, local: &LocalReplica) -> bool {
        local.data.log.last().seq > self.flushed
    }

    /// The clients of these requests wait no longer.
    fn on_requests_timed_out(&mut self, local: &mut LocalReplica, handles: Vec<RequestHandle>) {
        let handles: FxHashSet<RequestHandle> = handles.into_iter().collect();
        self.writes.retain(|write| {
            let is_over = handles.contains(&write.handle);
            if is_over {
                // P29 (honest outcomes): the entry may still be committed.
                local.outbox.reply(write.handle, Answer::Error(ErrorCode::Unknown));
            }
            !is_over
        });
        self.reads.time_out(&handles, &mut local.outbox);
        self.scans.time_out(&handles, &mut local.outbox);
        let late = Answer::Error(ErrorCode::DeadlineExceeded);
        self.range_snapshots.refuse(|opening| handles.contains(&opening.handle), &late, &mut local.outbox);
        self.time_out_transactions(local, &handles);
    }

    // ------------------------------------------------------------------------------------------ status

    /// Whether a tick would do anything.
    pub(crate) fn needs_tick(&self, local: &LocalReplica) -> bool {
        let (last, committed) = (local.data.log.last().seq, local.data.committed);
        let held_by_all = self.held_by_all(local);
        let needs_message = |follower: &FollowerProgress| {
            follower.matched < last || follower.told_committed < committed || follower.told_held_by_all < held_by_all
        };
        !self.is_serving
            || self.reads.needs_tick()
            || self.transactions.needs_tick()
            || self.range_snapshots.needs_tick()
            || committed < last
            || self.followers.iter().any(|follower| local.is_up(follower.node) && needs_message(follower))
    }

    /// The followers that lack more than what is in flight.
    pub(crate) fn lagging_followers(&self, local: &LocalReplica) -> Vec<NodeId> {
        let committed = local.data.committed;
        let lags = |follower: &&FollowerProgress| {
            let is_moving = follower.matched > Seq(0)
                && follower.next > committed
                && follower.entries_timer.silent_ticks == 0
                && !(follower.votes && follower.lag.is_long(follower.matched, committed))
                && local.is_up(follower.node);
            follower.snapshot.is_some() || follower.matched < committed && !is_moving
        };
        self.followers.iter().filter(lags).map(|follower| follower.node).collect()
    }

    /// P56 (all right): whether a write would have to wait now, because too few replicas confirm entries.
    pub(crate) fn is_blocked(&self, local: &LocalReplica) -> bool {
        !self.has_ready_majority(local) || self.commit_lag.is_long(local.data.committed, self.flushed)
    }

    /// How far a follower has confirmed the log. `None` for the learner.
    pub(crate) fn confirmed_by(&self, node: NodeId) -> Option<Seq> {
        self.followers.iter().find(|follower| follower.node == node && follower.votes).map(|follower| follower.matched)
    }
}

/// All other members, and whether they vote.
fn others(configuration: &Configuration, node_id: NodeId) -> impl Iterator<Item = (NodeId, bool)> {
    let replicas = configuration.replicas.iter().map(|node| (*node, true));
    let learner = configuration.learner.filter(|node| !configuration.replicas.contains(node));
    replicas.chain(learner.map(|node| (node, false))).filter(move |(node, _)| *node != node_id)
}
