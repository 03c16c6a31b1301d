//! The replica: passes each event on to the part that it concerns.
//!
//! ```text
//!                         ┌─ LocalReplica ──────── membership, promise, data, outbox
//! Event ──► Replica ──────┼─ Role ──────────────── follower, Takeover or Primary
//!           (this file)   └─ SnapshotReceiver
//! ```
//!
//! `membership.rs` changes the role, `follower.rs` answers a primary, and `committed_changes.rs` shows watchers what was
//! committed.

use crate::answer::Answer;
use crate::boots;
use crate::delays::Delays;
use crate::early_messages::EarlyMessages;
use crate::effect::{Apply, Effect, PersistIndex, RequestHandle};
use crate::event::Event;
use crate::local_replica::LocalReplica;
use crate::memory_budget::MemoryUse;
use crate::message::{Body, Message};
use crate::outbox::Outbox;
use crate::partition_data::PartitionData;
use crate::primary::filling::Hindrance;
use crate::primary::transactions::InDoubt;
use crate::primary::{Primary, fencing};
use crate::recovery::Recovered;
use crate::remembered_requests::RememberedRequests;
use crate::settings::Settings;
use crate::snapshot_receiver::SnapshotReceiver;
use crate::state::{State, StateDamaged};
use crate::takeover::Takeover;
use crate::wal_record::{MalformedRecord, Membership, ReplicaMeta};
use std::collections::BTreeSet;
use types::{
    Entry, EntryId, Epoch, ErrorCode, Fence, Generation, NodeId, PartitionId, ProtocolLevel, RangeSnapshotId,
    RecordKey, RequestId, Seq, Stamp, Term,
};

/// One partition's replica on one node, from one start of the node to its end.
///
/// It is a plain value: a copy continues independently, and two replicas with the same hash behave alike.
#[derive(Clone, Hash, Debug)]
pub struct Replica {
    pub(crate) local: LocalReplica,
    pub(crate) role: Role,
    pub(crate) snapshot_receiver: SnapshotReceiver,
    /// P11 (one content per term and seq): this start of the node has no memory of terms up to this epoch.
    pub(crate) accepted_at: Epoch,
    /// The last term whose takeover began.
    pub(crate) last_takeover: Term,
    ticks: u32,
}

/// What the replica does in the current term.
#[derive(Clone, Hash, Debug)]
pub(crate) enum Role {
    /// It answers a primary, if it does anything.
    Follower,
    TakingOver(Takeover),
    Primary(Box<Primary>),
}

/// A replica's role, for status and tests.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum RoleSummary {
    /// The node does not store the partition.
    None,
    /// P3 (damage): the replica is damaged.
    OutOfService,
    /// Another replica is the primary.
    Follower,
    /// It is sealing and adopting a log.
    TakingOver(Term),
    /// It is the primary and waits until the term's first entry is committed.
    Starting(Term),
    /// It is the primary and serves clients.
    Serving(Term),
}

/// See [`Replica::unsettled`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Unsettled {
    /// P22 (lock lifetime), P86 (exact fences): a transaction or a check for which readers wait.
    Attempt(types::AttemptId),
    /// P103 (early answers), P86 (exact fences): an entry for which readers wait.
    Entry(PartitionId, Seq),
}

impl Replica {
    /// The replica of `partition` on node `node_id`, with what was on disk.
    ///
    /// `accepted_at` is the epoch at which the viewleaders first accepted this start of the node.
    ///
    /// # Errors
    /// [`MalformedRecord`] if the remembered requests do not decode. Then the partition is damaged.
    pub fn new(
        node_id: NodeId,
        partition: PartitionId,
        accepted_at: Epoch,
        settings: Settings,
        recovered: Recovered,
    ) -> Result<Replica, MalformedRecord> {
        let Recovered { meta, log, applied, requests } = recovered;
        let data = PartitionData::recover(&meta, log, applied, RememberedRequests::recover(&requests)?)?;
        let local = LocalReplica {
            node_id,
            partition,
            settings,
            membership: meta.membership,
            promised: meta.promised,
            view_epoch: Epoch(0),
            configuration: None,
            outbox: Outbox::new(data.log.last().seq),
            data,
            early_messages: EarlyMessages::default(),
            peers_down: Vec::new(),
            highest_generation: meta.highest_generation.max(meta.generation),
            deleted_generations: BTreeSet::new(),
            snapshots_begun: 0,
            own_boot: None,
            level: ProtocolLevel::V0_7,
        };
        Ok(Replica {
            local,
            role: Role::Follower,
            snapshot_receiver: SnapshotReceiver::default(),
            accepted_at,
            last_takeover: Term(0),
            ticks: 0,
        })
    }

    /// Handles an event, and appends what the driver must do to `effects`.
    pub fn step(&mut self, event: Event, state: &dyn State, effects: &mut Vec<Effect>) {
        self.local.outbox.swap_effects(effects);
        let (request, is_flush) = (event.request(), matches!(event, Event::Flush));
        if self.handle(event, state).and_then(|()| self.start_term(state)).is_err() {
            self.go_out_of_service();
            // The request that has found the damage is the only one without an answer.
            request.into_iter().for_each(|handle| self.refuse(handle));
        }
        if let Role::Primary(primary) = &mut self.role
            && primary.after_event(&mut self.local, state).is_err()
        {
            self.go_out_of_service();
        }
        // Reads that the flush has confirmed may have met expired keys.
        if is_flush
            && let Role::Primary(primary) = &mut self.role
            && primary.has_unflushed(&self.local)
        {
            primary.flush(&mut self.local);
        }
        self.check_invariants();
        self.local.outbox.swap_effects(effects);
    }

    fn handle(&mut self, event: Event, state: &dyn State) -> Result<(), StateDamaged> {
        let local = &mut self.local;
        match event {
            Event::Message { from, message } => self.on_message(from, message),
            Event::View { epoch, configuration } => self.on_view(epoch, configuration),
            Event::ActivationAnswered { term, accepted } => self.on_activation_answered(term, accepted),
            Event::Damaged => self.go_out_of_service(),
            Event::DamageNoted { epoch } => self.on_damage_noted(epoch),
            Event::PeerUp { peer } => self.on_peer_up(peer),
            Event::PeerDown { peer } => {
                if local.is_up(peer) {
                    local.peers_down.push(peer);
                }
            }
            Event::Tick => self.on_tick(&Delays::default()),
            Event::DelayedTick { delays } => self.on_tick(&delays),
            Event::Persisted { through } => self.on_persisted(through),
            Event::WriteMeta => local.persist_meta(),
            Event::Applied { generation, through } => local.data.on_applied(generation, through),
            Event::Checkpointed { generation, through, make_room } => {
                self.on_checkpointed(generation, through, make_room);
            }
            Event::Installed { generation, number } => self.snapshot_receiver.on_installed(local, generation, number),
            // P59 (known cures): the sender's view may say that this replica is about to serve.
            Event::FromPartition { message } if !matches!(&self.role, Role::Primary(it) if it.is_serving()) => {
                local.early_messages.keep(message, &local.settings);
            }
            // The rest concerns only a primary.
            event => match &mut self.role {
                Role::Primary(primary) => return primary.on_event(local, state, event),
                _ => event.request().into_iter().for_each(|handle| self.refuse(handle)),
            },
        }
        Ok(())
    }

    fn on_message(&mut self, from: NodeId, Message { term, body }: Message) {
        match self.local.membership {
            Membership::Member => {}
            // P3 (damage): a damaged replica does not vote.
            Membership::OutOfService(_) => return,
            Membership::None => return self.refuse_as_non_member(from, term, &body),
        }
        match body {
            Body::Append { prev, entries, committed, held_by_all } => {
                if !self.obeys(from, term) {
                    return;
                }
                if self.local.is_contradicted(prev, &entries) {
                    self.go_out_of_service();
                } else if let Some(end) = self.local.append_after(from, term, prev, entries, committed) {
                    self.snapshot_receiver.abandon_if_outdated(&mut self.local);
                    self.local.send_appended(from, term, end, held_by_all);
                }
            }
            Body::Early { seq, content } => self.local.on_early(EntryId { term, seq }, *content),
            Body::Chunk(chunk) => {
                if self.obeys(from, term) {
                    self.snapshot_receiver.on_chunk(&mut self.local, from, term, *chunk);
                }
            }
            Body::Seal => {
                if !self.local.refuse_outdated(from, term) {
                    // P13 (sealing): first the promise, then the end of the log, which no longer changes in earlier
                    // terms.
                    self.promise(term);
                    self.local.send_sealed(from, term);
                }
            }
            Body::Fetch { after, last } => self.local.on_fetch(from, term, after, last),
            Body::Confirm { nonce } => self.local.on_confirm(from, term, nonce),
            // Another primary may have taken over. Only the newest view tells.
            Body::StaleTerm { promised } if promised > self.local.promised => self.local.outbox.push(Effect::WantView),
            Body::StaleTerm { .. } | Body::NotMember => {}
            Body::Fetched { prev, ref entries, .. }
                if self.role() == RoleSummary::TakingOver(term) && self.local.is_contradicted(prev, entries) =>
            {
                self.go_out_of_service();
            }
            answer => match &mut self.role {
                Role::TakingOver(takeover) if takeover.term() == term => {
                    takeover.on_answer(&mut self.local, from, answer);
                }
                Role::Primary(primary) if primary.term() == term => primary.on_answer(&mut self.local, from, &answer),
                _ => {}
            },
        }
    }

    /// Whether this replica follows the primary of this term. If the term is new, it promises to obey it.
    fn obeys(&mut self, primary: NodeId, term: Term) -> bool {
        if self.local.refuse_outdated(primary, term) {
            return false;
        }
        self.promise(term);
        // P18 (terms and members): a term has one primary. If it is this node, another one's message is a mistake.
        matches!(self.role, Role::Follower)
    }

    /// P4 (removed replicas): a node that does not store the partition never answers a question with a success.
    fn refuse_as_non_member(&mut self, from: NodeId, term: Term, body: &Body) {
        if body.is_question() {
            self.local.outbox.send_when_persisted(from, term, Body::NotMember);
        }
    }

    /// The promise of this node's own takeover is on disk.
    pub(crate) fn on_own_promise_persisted(&mut self, term: Term) {
        if let Role::TakingOver(takeover) = &mut self.role {
            takeover.on_own_promise(&mut self.local, term);
        }
    }

    /// Begins the term if the last event has completed the takeover.
    fn start_term(&mut self, state: &dyn State) -> Result<(), StateDamaged> {
        if let Role::TakingOver(takeover) = &self.role
            && takeover.is_complete()
        {
            let first = boots::first_entry(&mut self.local.data, self.local.own_boot, state)?;
            self.role = Role::Primary(Box::new(Primary::start(&mut self.local, takeover.term(), first)));
        }
        Ok(())
    }

    // ------------------------------------------------------------------------------------------ disk, state, time

    fn on_persisted(&mut self, through: PersistIndex) {
        let durable = self.local.outbox.durable();
        self.local.outbox.on_persisted(through);
        while let Some(term) = self.local.outbox.release() {
            self.on_own_promise_persisted(term);
        }
        if let Role::Primary(primary) = &mut self.role
            && self.local.outbox.durable() > durable
        {
            primary.try_commit(&mut self.local);
        }
    }

    /// Trims the log up to what the state on disk contains.
    fn on_checkpointed(&mut self, generation: Generation, through: Seq, make_room: bool) {
        let LocalReplica { data, settings, .. } = &mut self.local;
        if generation != data.generation {
            return;
        }
        data.checkpointed = data.checkpointed.max(through.min(data.applied.seq));
        // Entries that other replicas may need are kept, unless the log becomes too long.
        let needed_after = if !make_room && data.log.bytes() <= settings.log_bytes_max {
            data.held_by_all
        } else if let Role::Primary(primary) = &self.role {
            primary.needed_by_followers(&self.local, make_room)
        } else {
            Seq(u64::MAX)
        };
        let LocalReplica { data, settings, .. } = &mut self.local;
        let through = data.checkpointed.min(needed_after).min(data.committed);
        data.log.trim_to(through, settings.history_bytes_max);
    }

    /// The next committed changes for the state. `None` if there are none, or if the last ones are still being applied.
    pub fn take_apply(&mut self) -> Option<Apply> {
        self.take_apply_in_runs(usize::MAX).pop()
    }

    /// P61 (large partitions): the same changes, in runs of whole entries that change about `records_max` records each. The state
    /// must get them in order. [`Event::Applied`] is needed only for the last one.
    pub fn take_apply_in_runs(&mut self, records_max: usize) -> Vec<Apply> {
        let (durable, is_member) = (self.local.outbox.durable(), self.local.membership == Membership::Member);
        if is_member { self.local.data.take_apply(durable, records_max) } else { Vec::new() }
    }

    fn on_tick(&mut self, delays: &Delays) {
        self.ticks = self.ticks.wrapping_add(1);
        self.local.early_messages.on_tick(&self.local.settings);
        let is_unnoted = self.local.membership == Membership::OutOfService(None);
        if is_unnoted && self.ticks.is_multiple_of(self.local.settings.stuck_ticks) {
            self.local.outbox.push(Effect::ReportDamaged);
        }
        if let Role::TakingOver(takeover) = &mut self.role {
            takeover.on_tick(&mut self.local, delays);
        }
        if let Role::Primary(primary) = &mut self.role {
            primary.on_tick(&mut self.local, delays);
        }
    }

    fn on_peer_up(&mut self, peer: NodeId) {
        self.local.peers_down.retain(|down| *down != peer);
        match &mut self.role {
            Role::Follower => {}
            Role::TakingOver(takeover) => takeover.on_peer_up(&mut self.local, peer),
            Role::Primary(primary) => {
                primary.on_peer_up(&mut self.local, peer);
                // P59 (known cures): the replica does not know which partitions the peer leads.
                primary.repeat_transactions(&mut self.local, |_| true);
            }
        }
    }

    /// Whether [`Event::Flush`] would do anything.
    pub fn needs_flush(&self) -> bool {
        matches!(self.role, Role::Primary(_))
    }

    /// Whether [`Event::Tick`] would do anything.
    pub fn needs_tick(&self) -> bool {
        match &self.role {
            _ if !self.local.early_messages.is_empty() => true,
            Role::Follower => self.local.membership == Membership::OutOfService(None),
            Role::TakingOver(_) => true,
            Role::Primary(primary) => primary.needs_tick(&self.local),
        }
    }

    /// Answers a client whose request this replica can't take.
    fn refuse(&mut self, handle: RequestHandle) {
        let code = self.refusal();
        self.local.outbox.reply(handle, Answer::Error(code));
    }

    /// Why this replica can't take requests.
    pub(crate) fn refusal(&self) -> ErrorCode {
        let primary = self.local.configuration.as_ref().and_then(|configuration| configuration.primary());
        match (&self.local.membership, &self.role) {
            (Membership::OutOfService(_), _) => ErrorCode::Damaged,
            (Membership::Member, Role::TakingOver(_) | Role::Primary(_)) => ErrorCode::Unavailable,
            // This node was or will be the primary. A view that says more is on its way.
            (Membership::Member, Role::Follower) if primary == Some(self.local.node_id) => ErrorCode::Unavailable,
            _ => ErrorCode::NotPrimary,
        }
    }

    /// Checks what must hold between events, in release builds, too.
    fn check_invariants(&self) {
        let LocalReplica { partition, data, promised, membership, .. } = &self.local;
        let (last, durable) = (data.log.last(), self.local.outbox.durable());
        assert!(
            data.committed <= last.seq,
            "{partition}: {} is committed, but the log ends at {last:?}",
            data.committed
        );
        assert!(data.applied.seq <= data.committed, "{partition}: an uncommitted entry is applied");
        assert!(durable <= last.seq, "{partition}: {durable} is on disk, but the log ends at {last:?}");
        assert!(
            last.term <= *promised || *membership != Membership::Member,
            "{partition}: the log ends at {last:?}, but only {promised} is promised"
        );
    }

    // ------------------------------------------------------------------------------------------ status

    /// The replica's partition.
    pub fn partition(&self) -> PartitionId {
        self.local.partition
    }

    /// The replica's role.
    pub fn role(&self) -> RoleSummary {
        match (&self.local.membership, &self.role) {
            (Membership::None, _) => RoleSummary::None,
            (Membership::OutOfService(_), _) => RoleSummary::OutOfService,
            (Membership::Member, Role::Follower) => RoleSummary::Follower,
            (Membership::Member, Role::TakingOver(takeover)) => RoleSummary::TakingOver(takeover.term()),
            (Membership::Member, Role::Primary(it)) if it.is_serving() => RoleSummary::Serving(it.term()),
            (Membership::Member, Role::Primary(it)) => RoleSummary::Starting(it.term()),
        }
    }

    /// P17 (confirmed reads): the lowest term that this replica confirms, if it confirms any. A driver counts how often
    /// this changes; see [`NodeRounds`](crate::NodeRounds).
    pub fn confirms_from(&self) -> Option<Term> {
        (self.local.membership == Membership::Member).then_some(self.local.promised)
    }

    /// Whether the replica is damaged.
    pub fn is_out_of_service(&self) -> bool {
        matches!(self.local.membership, Membership::OutOfService(_))
    }

    /// What the replica keeps on disk besides its log and its state.
    pub fn meta(&self) -> ReplicaMeta {
        self.local.meta()
    }

    /// The oldest entry that the write-ahead log must still contain.
    pub fn first_kept(&self) -> Seq {
        self.local.data.log.trim().seq.next()
    }

    /// The end of the log.
    pub fn last(&self) -> EntryId {
        self.local.data.log.last()
    }

    /// An entry of the log. For tests.
    pub fn entry(&self, seq: Seq) -> Option<&Entry> {
        self.local.data.log.get(seq)
    }

    /// The last entry that the state contains.
    pub fn applied(&self) -> EntryId {
        self.local.data.applied
    }

    /// Whether the record has changes that the state does not contain yet. Requests for it rarely read the state.
    pub fn has_unapplied(&self, key: &RecordKey) -> bool {
        self.local.data.overlay.newest(key).is_some()
    }

    /// The version of a record as of the last committed entry, if the state does not contain that yet. `Some(None)`: it is deleted.
    pub fn unapplied_version(&self, key: &RecordKey) -> Option<Option<Seq>> {
        let version = self.local.data.overlay.newest_at(key, self.local.data.committed)?;
        Some(version.value.is_some().then_some(version.seq))
    }

    /// Memory used by changes that the state does not contain yet.
    pub fn unapplied_bytes(&self) -> usize {
        self.local.data.overlay.bytes()
    }

    /// What the replica keeps in memory.
    pub fn memory_use(&self) -> MemoryUse {
        let PartitionData { requests, log, overlay, .. } = &self.local.data;
        MemoryUse {
            requests: requests.bytes(),
            log: log.memory_bytes() + overlay.memory_bytes(),
            history: log.history_bytes(),
            snapshots: self.range_snapshots().map(|(_, bytes)| bytes).sum(),
            names: if let Role::Primary(primary) = &self.role { primary.names_bytes() } else { 0 },
        }
    }

    /// Whether it has snapshots or an index of names, and so needs [`Event::Age`].
    pub fn keeps_for_readers(&self) -> bool {
        matches!(&self.role, Role::Primary(primary) if primary.keeps_for_readers())
    }

    /// P96 (snapshots of ranges): those that are open here, each with the memory that it takes.
    pub fn range_snapshots(&self) -> impl Iterator<Item = (RangeSnapshotId, usize)> {
        let primary = if let Role::Primary(primary) = &self.role { Some(primary) } else { None };
        primary.into_iter().flat_map(|primary| primary.snapshot_sizes())
    }

    /// Replaces [`Settings::requests_bytes_max`], so that a driver can divide its memory among partitions.
    pub fn set_requests_bytes_max(&mut self, bytes_max: usize) {
        self.local.settings.requests_bytes_max = bytes_max;
    }

    /// Replaces [`Settings::history_bytes_max`]. Takes effect when the log is trimmed.
    pub fn set_history_bytes_max(&mut self, bytes_max: usize) {
        self.local.settings.history_bytes_max = bytes_max;
    }

    /// The timestamp of the oldest remembered request. [`Event::Forget`] can forget it.
    pub fn oldest_request(&self) -> Option<Stamp> {
        self.local.data.requests.oldest()
    }

    /// The timestamp of the last remembered request.
    pub fn newest_request(&self) -> Option<Stamp> {
        self.local.data.requests.newest()
    }

    /// Whether a write with this fencing token may be passed on without asking the viewleaders whether they have issued
    /// the token. A replica that is not the primary refuses the write anyway, and so does one whose state is damaged.
    pub fn has_seen_fence(&self, fence: &Fence, state: &dyn State) -> bool {
        !matches!(self.role, Role::Primary(_)) || fencing::has_seen(&self.local.data, state, fence).unwrap_or(true)
    }

    /// P28 (request IDs): whether a retry of this request would get its first answer and change nothing.
    pub fn remembers(&self, request: RequestId) -> bool {
        self.local.data.requests.outcome(request).is_some()
    }

    /// New requests with older timestamps are refused.
    pub fn refused_before(&self) -> Stamp {
        self.local.data.requests.refused_before()
    }

    /// If this is the primary: the followers and the learner that lack more than what is in flight.
    pub fn lagging_followers(&self) -> Vec<NodeId> {
        match &self.role {
            Role::Primary(primary) => primary.lagging_followers(&self.local),
            _ => Vec::new(),
        }
    }

    /// If this is the primary: how far a follower has confirmed the log. `None` for the learner.
    pub fn confirmed_by(&self, follower: NodeId) -> Option<Seq> {
        if let Role::Primary(primary) = &self.role { primary.confirmed_by(follower) } else { None }
    }

    /// If this is a serving primary: the learner, once it has everything.
    pub fn caught_up_learner(&self) -> Option<NodeId> {
        let Role::Primary(primary) = &self.role else { return None };
        let learner = self.local.configuration.as_ref()?.learner.filter(|_| primary.is_serving())?;
        (!primary.lagging_followers(&self.local).contains(&learner)).then_some(learner)
    }

    /// If this is the primary: what keeps the learner from catching up at the moment.
    pub fn learner_hindrance(&self) -> Option<Hindrance> {
        if let Role::Primary(primary) = &self.role { primary.learner_hindrance(&self.local) } else { None }
    }

    /// Whether this is the primary, and a write would have to wait because too few replicas confirm entries.
    pub fn is_blocked(&self) -> bool {
        matches!(&self.role, Role::Primary(primary) if primary.is_blocked(&self.local))
    }

    /// What a client may know to have happened, although this primary has not committed it.
    pub fn unsettled(&self) -> Vec<Unsettled> {
        let Role::Primary(primary) = &self.role else { return Vec::new() };
        let happened = self.local.data.committed.next().0..=primary.happened_through().0;
        let happened = happened.map(|seq| Unsettled::Entry(self.local.partition, Seq(seq)));
        primary.hiding_attempts().map(Unsettled::Attempt).chain(happened).collect()
    }

    /// If this is the primary: its unfinished transactions.
    pub fn in_doubt(&self) -> Vec<InDoubt> {
        match &self.role {
            Role::Primary(primary) => primary.in_doubt(&self.local),
            _ => Vec::new(),
        }
    }
}
