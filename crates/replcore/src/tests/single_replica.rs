//! Tests of one replica. The test plays all other nodes, and can say what no correct node would say.

use super::cluster::{Cluster, Memory};
use crate::{
    Answer, Body, Effect, Event, Message, PersistIndex, PromiseCount, Proposal, Recovered, Replica, RequestHandle,
    RoleSummary, Settings, State, StateDamaged,
};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use types::{
    Batch, Condition, Configuration, Entry, EntryId, Epoch, ErrorCode, Generation, KeyRange, Mutation, MutationKind,
    NodeId, PartitionId, RangePurpose, RangeQuery, Record, RecordKey, RecordKind, RequestId, Seq, Stamp, Term,
};

/// A replica with a state that is always empty.
pub(crate) struct SingleReplica {
    pub(crate) replica: Replica,
    state: Memory,
    /// The last record that the replica has asked to persist.
    asked: PersistIndex,
}

impl SingleReplica {
    pub(crate) fn new(node_id: u64) -> SingleReplica {
        SingleReplica::of(PartitionId(0), node_id)
    }

    pub(super) fn of(partition: PartitionId, node_id: u64) -> SingleReplica {
        let recovered = Recovered::default();
        let replica = Replica::new(NodeId(node_id), partition, Epoch(1), Settings::default(), recovered).unwrap();
        SingleReplica { replica, state: Memory::default(), asked: PersistIndex(0) }
    }

    pub(crate) fn step(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.replica.step(event, &self.state, &mut effects);
        for effect in &effects {
            if let Effect::Persist { index, .. } = effect {
                self.asked = *index;
            }
        }
        effects
    }

    pub(super) fn sync(&mut self) -> Vec<Effect> {
        self.step(Event::Persisted { through: self.asked })
    }

    pub(super) fn checkpoint(&mut self, through: Seq) {
        let generation = self.replica.meta().generation;
        self.step(Event::Checkpointed { generation, through, make_room: false });
    }

    pub(crate) fn view(
        &mut self,
        epoch: u64,
        term: u64,
        replicas: &[u64],
        learner: Option<u64>,
        prior: &[u64],
    ) -> Vec<Effect> {
        let configuration = Configuration {
            term: Term(term),
            replicas: replicas.iter().copied().map(NodeId).collect(),
            learner: learner.map(NodeId),
            prior: prior.iter().copied().map(NodeId).collect(),
        };
        self.step(Event::View { epoch: Epoch(epoch), configuration: Arc::new(configuration) })
    }

    pub(crate) fn receive(&mut self, from: u64, term: u64, body: Body) -> Vec<Effect> {
        self.step(Event::Message { from: NodeId(from), message: Message { term: Term(term), body } })
    }

    /// A client puts a value. `handle` also serves as the request's ID.
    pub(super) fn put(&mut self, handle: u64) -> Vec<Effect> {
        self.put_value(handle, Bytes::from_static(b"v"))
    }

    pub(super) fn put_value(&mut self, handle: u64, value: Bytes) -> Vec<Effect> {
        self.put_key_value(handle, Bytes::from_static(b"k"), value)
    }

    pub(super) fn put_key_value(&mut self, handle: u64, key: Bytes, value: Bytes) -> Vec<Effect> {
        let mutation = Mutation { key, kind: MutationKind::Put(value), condition: Condition::None, fence: None };
        let proposal = Proposal {
            id: RequestId { client: 1, counter: handle },
            digest: crate::RequestDigest::of_mutation(&mutation),
            stamp: Stamp(100_000),
            mutation,
            forget_before: Stamp(40_000),
        };
        self.step(Event::Mutate { handle: RequestHandle(handle), proposal })
    }

    /// Appends this many writes, and syncs them.
    pub(super) fn put_many(&mut self, count: u64) {
        for i in 0..count {
            self.put(i);
        }
        self.step(Event::Flush);
        self.sync();
    }

    /// Nodes 2 and 3 have the log on disk up to here.
    pub(super) fn others_have(&mut self, through: u64) {
        self.receive(2, 2, Body::Appended { seq: Seq(through) });
        self.receive(3, 2, Body::Appended { seq: Seq(through) });
    }

    /// Applies all committed entries.
    pub(super) fn apply(&mut self) {
        let apply = self.replica.take_apply().unwrap();
        self.step(Event::Applied { generation: apply.generation, through: apply.through });
    }

    /// Node 1, the serving primary of nodes 1 to 3 in term 2.
    pub(crate) fn serving(learner: Option<u64>) -> SingleReplica {
        let mut node = SingleReplica::new(1);
        node.view(2, 2, &[1, 2, 3], learner, &[]);
        node.sync();
        node.receive(2, 2, Body::Sealed { last: EntryId::ZERO, committed: Seq(0) });
        node.step(Event::Flush);
        node.sync();
        node.receive(2, 2, Body::Appended { seq: Seq(1) });
        node.receive(3, 2, Body::Appended { seq: Seq(1) });
        if let Some(learner) = learner {
            node.receive(learner, 2, Body::Appended { seq: Seq(1) });
        }
        assert_eq!(node.replica.role(), RoleSummary::Serving(Term(2)));
        node
    }
}

/// P29 (honest outcomes). Guards against a tick that sends an entry whose client is then told that nothing was done.
#[test]
fn a_tick_sends_no_entry_that_is_not_flushed() {
    let mut node = SingleReplica::serving(None);
    node.put(7);
    let sent = node.step(Event::Tick);
    let out = node.receive(2, 3, Body::Seal);
    let left = sent.iter().any(|e| matches!(e, Effect::Send { message: Message { body: Body::Append { entries, .. }, .. }, .. } if !entries.is_empty()));
    let denied = out.iter().any(|e| matches!(e, Effect::Reply { answer: Answer::Error(ErrorCode::NotPrimary), .. }));
    assert!(!(left && denied), "the entry was sent, but the client was told that nothing was done");
    assert_eq!(node.replica.local.data.log.last().seq, Seq(1), "the entry is still in the log and could be committed");
}

/// Guards against an entry that was never sent and is committed because a follower claims to have it.
#[test]
fn votes_for_entries_that_were_not_sent_do_not_count() {
    let mut node = SingleReplica::serving(None);
    node.put(7);
    node.step(Event::Tick);
    let claim = |node: &mut SingleReplica| [2, 3].map(|from| node.receive(from, 2, Body::Appended { seq: Seq(2) }));
    assert_eq!(answers(claim(&mut node).concat()), []);
    node.step(Event::Flush);
    assert_eq!(answers(node.sync()), [], "the early votes were remembered");
    let answered = answers(claim(&mut node).concat());
    assert!(matches!(answered[..], [Answer::Written { .. }]), "the same votes count once it is sent: {answered:?}");
}

/// Guards against a delayed `Mismatch` after which a follower is never sent anything again.
#[test]
fn a_late_mismatch_does_no_harm() {
    let mut node = SingleReplica::serving(None);
    node.put_many(5);
    node.others_have(6);
    node.step(Event::Flush);
    node.apply();
    node.step(Event::Tick);
    node.checkpoint(Seq(6));
    assert!(node.replica.meta().trim.seq > Seq(0));
    // Very late copies of an old answer.
    for n in [2, 3] {
        node.receive(n, 2, Body::Mismatch { last: EntryId::ZERO, committed: Seq(0) });
    }
    node.put(99);
    let mut sent = node.step(Event::Flush);
    node.sync();
    for _ in 0..500 {
        sent.extend(node.step(Event::Tick));
        sent.extend(node.step(Event::Flush));
    }
    assert!(
        sent.iter().any(|e| matches!(e, Effect::Send { message: Message { body: Body::Append { .. }, .. }, .. })),
        "the followers are never sent anything again"
    );
}

/// Guards against answered reads that keep a lost `Append` from being sent again.
#[test]
fn a_lost_append_is_repeated_while_reads_are_answered() {
    let mut node = SingleReplica::serving(None);
    node.put(7);
    node.step(Event::Flush); // both messages are lost
    node.sync();
    let mut appends = 0;
    let mut handle = 100;
    for _ in 0..2000 {
        handle += 1;
        let mut out = node.step(Event::Read { handle: RequestHandle(handle), key: Bytes::from_static(b"k") });
        out.extend(node.step(Event::Flush));
        let nonce = out
            .iter()
            .find_map(|e| match e {
                Effect::Send { message: Message { body: Body::Confirm { nonce }, .. }, .. } => Some(*nonce),
                _ => None,
            })
            .unwrap();
        out.extend(node.receive(2, 2, Body::Confirmed { nonce, promises: PromiseCount(0) }));
        out.extend(node.receive(3, 2, Body::Confirmed { nonce, promises: PromiseCount(0) }));
        out.extend(node.step(Event::Tick));
        appends += out.iter().filter(|e| matches!(e, Effect::Send { message: Message { body: Body::Append { entries, .. }, .. }, .. } if !entries.is_empty())).count();
    }
    assert!(appends > 0, "after 2000 ticks, the write was not repeated");
}

/// P19 (failover). Guards against a primary that is replaced as stuck only because something waits at every tick,
/// although reads are answered all the time.
#[test]
fn a_busy_primary_does_not_report_that_it_is_stuck() {
    let mut node = SingleReplica::serving(None);
    let mut nonce = None;
    for handle in 0..500 {
        let mut out = node.step(Event::Read { handle: RequestHandle(handle), key: Bytes::from_static(b"k") });
        out.extend(node.step(Event::Flush));
        out.extend(node.step(Event::Tick));
        // Each round is answered only after the next one has begun.
        if let Some(nonce) = nonce {
            out.extend(node.receive(2, 2, Body::Confirmed { nonce, promises: PromiseCount(0) }));
            out.extend(node.step(Event::Flush));
        }
        let asked = out.iter().filter_map(|e| match e {
            Effect::Send { message: Message { body: Body::Confirm { nonce }, .. }, .. } => Some(*nonce),
            _ => None,
        });
        nonce = asked.max().or(nonce);
        assert!(!out.iter().any(|e| matches!(e, Effect::ReportStuck { .. })), "tick {handle}");
    }
}

/// Guards against a restart that mistakes leftover data of a removed replica for damage.
#[test]
fn a_removed_replica_can_restart() {
    let mut c = Cluster::new(3);
    c.view(2, &[1, 2, 3]);
    c.mutate(1, 1, Some("a"), Condition::None);
    for n in 1..=3 {
        c.apply(n);
    }
    let applied = c.replicas[&NodeId(3)].applied();
    // The configuration is not activated, so the data is not deleted yet.
    let configuration = Arc::new(Configuration {
        term: Term(5),
        replicas: vec![NodeId(1), NodeId(2)],
        learner: None,
        prior: vec![NodeId(1), NodeId(2)],
    });
    c.step(NodeId(3), Event::View { epoch: Epoch(5), configuration });
    assert_eq!(c.replicas[&NodeId(3)].role(), RoleSummary::None);
    let rec = c.recoveries[&NodeId(3)].clone().finish(applied, vec![]);
    assert!(rec.is_ok(), "{rec:?}");
}

/// P3 (damage). Guards against a replica that stays out of service because the view that ends the damage came before
/// the note.
#[test]
fn the_note_of_damage_may_arrive_after_the_view() {
    let mut node = SingleReplica::new(3);
    node.view(2, 2, &[1, 2, 3], None, &[]);
    node.step(Event::Damaged);
    node.view(4, 4, &[1, 2], None, &[]);
    node.view(5, 4, &[1, 2], Some(3), &[]);
    node.step(Event::DamageNoted { epoch: Epoch(3) });
    assert_eq!(node.replica.role(), RoleSummary::Follower);
}

/// Guards against a learner that is removed and returns empty in the same term, and still counts as filled.
#[test]
fn a_learner_that_returns_empty_is_filled_again() {
    let mut node = SingleReplica::serving(Some(4));
    // View 3, which removes the learner, is not seen here. In view 4 it is back, and empty.
    node.view(4, 2, &[1, 2, 3], Some(4), &[]);
    node.put(7);
    let mut out = node.step(Event::Flush);
    node.sync();
    let mut rounds = 0;
    for _ in 0..1000 {
        let bad = out.iter().any(|e| matches!(e, Effect::Send { to: NodeId(4), message: Message { body: Body::Append { prev, .. }, .. } } if prev.seq > Seq(0)));
        if !bad {
            break;
        }
        rounds += 1;
        node.receive(4, 2, Body::Mismatch { last: EntryId::ZERO, committed: Seq(0) });
        out = node.step(Event::Flush);
    }
    assert!(rounds < 1000, "the learner refuses the same entries forever");
}

/// P15 (adopting the log). Guards against giving up a fetch again and again, because a slow link takes longer to
/// answer.
#[test]
fn a_takeover_succeeds_over_a_slow_link() {
    let mut node = SingleReplica::new(1);
    node.view(2, 2, &[1, 2, 3], None, &[]);
    node.sync();
    // The link delivers in order, and an answer with entries takes 12 ticks.
    let last = EntryId { term: Term(1), seq: Seq(1) };
    let mut busy_until = 0u64;
    let mut queue: VecDeque<(u64, Body)> = VecDeque::new();
    let mut outs = node.receive(2, 2, Body::Sealed { last, committed: Seq(0) });
    for tick in 1..2000u64 {
        for e in std::mem::take(&mut outs) {
            if let Effect::Send { to: NodeId(2), message } = e {
                match message.body {
                    Body::Seal => {
                        busy_until = busy_until.max(tick);
                        queue.push_back((busy_until, Body::Sealed { last, committed: Seq(0) }));
                    }
                    Body::Fetch { .. } => {
                        busy_until = busy_until.max(tick) + 12;
                        queue.push_back((
                            busy_until,
                            Body::Fetched {
                                prev: EntryId::ZERO,
                                last,
                                entries: vec![Entry { id: last, payload: Batch::default().encode() }],
                            },
                        ));
                    }
                    _ => {}
                }
            }
        }
        while queue.front().is_some_and(|(at, _)| *at <= tick) {
            let (_, b) = queue.pop_front().unwrap();
            outs.extend(node.receive(2, 2, b));
        }
        outs.extend(node.step(Event::Tick));
        outs.extend(node.step(Event::Flush));
        outs.extend(node.sync());
        if !matches!(node.replica.role(), RoleSummary::TakingOver(_)) {
            assert_eq!(node.replica.role(), RoleSummary::Starting(Term(2)));
            assert_eq!(node.replica.local.data.log.term_at(last.seq), Some(last.term), "the entry was not adopted");
            return;
        }
    }
    panic!("the takeover never ends");
}

/// P4 (removed replicas). Guards against a late answer of the engine that counts for a newer generation.
#[test]
fn changes_applied_to_an_older_generation_do_not_count() {
    let mut node = SingleReplica::new(4);
    node.view(2, 2, &[1, 2, 3], Some(4), &[]);
    let e = |s| Entry {
        id: EntryId { term: Term(2), seq: Seq(s) },
        payload: Batch {
            changes: vec![types::Change {
                key: RecordKey::user(Bytes::from_static(b"k")),
                value: Some(Bytes::from_static(b"v")),
            }],
            ..Batch::default()
        }
        .encode(),
    };
    let p = Body::Append { prev: EntryId::ZERO, entries: vec![e(1)], committed: Seq(1), held_by_all: Seq(0) };
    node.receive(1, 2, p.clone());
    node.sync();
    let a1 = node.replica.take_apply().unwrap();
    node.view(3, 2, &[1, 2, 3], None, &[]);
    node.view(4, 2, &[1, 2, 3], Some(4), &[]);
    node.receive(1, 2, p);
    node.sync();
    let a2 = node.replica.take_apply().unwrap();
    assert_ne!(a1.generation, a2.generation);
    node.step(Event::Applied { generation: a1.generation, through: a1.through });
    assert_eq!(node.replica.applied(), EntryId::ZERO, "changes of the older generation were counted");
}

/// Guards against trimming entries that other replicas lack, because they once had others in their place.
#[test]
fn no_replica_has_the_entries_after_a_truncation() {
    let mut node = SingleReplica::new(4);
    node.view(2, 2, &[1, 4, 5], None, &[1, 2, 3]);
    let e = |t, s| Entry { id: EntryId { term: Term(t), seq: Seq(s) }, payload: Batch::default().encode() };
    node.receive(
        1,
        2,
        Body::Append { prev: EntryId::ZERO, entries: vec![e(2, 1)], committed: Seq(0), held_by_all: Seq(0) },
    );
    node.sync();
    // Nodes 1, 4 and 5 have entry 1. It is not committed, because the configuration is not activated.
    node.receive(
        1,
        2,
        Body::Append {
            prev: EntryId { term: Term(2), seq: Seq(1) },
            entries: vec![],
            committed: Seq(0),
            held_by_all: Seq(1),
        },
    );
    node.sync();
    // Nodes 2 and 3 have sealed their logs for the next term. Only nodes 2 and 4 have its entry 1.
    node.receive(
        2,
        3,
        Body::Append { prev: EntryId::ZERO, entries: vec![e(3, 1)], committed: Seq(1), held_by_all: Seq(0) },
    );
    node.sync();
    node.apply();
    node.checkpoint(Seq(1));
    assert_eq!(node.replica.meta().trim, EntryId::ZERO, "the log was trimmed although others lack the entry");
}

/// Guards against rounds that are repeated forever although their reads have timed out.
#[test]
fn reads_that_time_out_leave_no_round() {
    let mut node = SingleReplica::serving(None);
    for t in 0..1000 {
        node.step(Event::Read { handle: RequestHandle(1000 + t), key: Bytes::from_static(b"k") });
        node.step(Event::Flush);
        node.step(Event::RequestsTimedOut { handles: vec![RequestHandle(1000 + t)] });
    }
    node.step(Event::Tick);
    assert!(!node.replica.needs_tick(), "there are rounds without reads");
}

/// Guards against a learner that counts as filled before it has answered anything.
#[test]
fn a_new_learner_lags() {
    let mut node = SingleReplica::serving(None);
    node.put_many(50);
    node.others_have(51);
    node.view(3, 2, &[1, 2, 3], Some(4), &[]);
    node.step(Event::Flush);
    assert_eq!(
        node.replica.lagging_followers(),
        vec![NodeId(4)],
        "a learner that has answered nothing counts as filled"
    );
    assert_eq!(node.replica.caught_up_learner(), None);
    // A follower that only owes the answer to entries in flight does not lag.
    node.receive(4, 2, Body::Mismatch { last: EntryId::ZERO, committed: Seq(0) });
    node.step(Event::Flush);
    node.receive(4, 2, Body::Appended { seq: Seq(51) });
    assert_eq!((node.replica.lagging_followers(), node.replica.caught_up_learner()), (vec![], Some(NodeId(4))));
    node.put(50);
    node.step(Event::Flush);
    node.sync();
    node.receive(2, 2, Body::Appended { seq: Seq(52) });
    assert_eq!(node.replica.lagging_followers(), vec![], "the entry was just sent");
    node.step(Event::Tick);
    assert_eq!(node.replica.lagging_followers(), vec![NodeId(3), NodeId(4)], "there was no answer for a tick");
    node.receive(3, 2, Body::Appended { seq: Seq(52) });
    node.step(Event::PeerDown { peer: NodeId(3) });
    assert_eq!(node.replica.lagging_followers(), vec![NodeId(4)], "node 3 had everything when its stream broke");
}

/// Guards against answered writes that keep a lost `Confirm` from being sent again.
#[test]
fn a_lost_confirm_is_repeated_while_writes_are_answered() {
    let mut node = SingleReplica::serving(None);
    node.step(Event::Read { handle: RequestHandle(1), key: Bytes::from_static(b"k") });
    node.step(Event::Flush); // both messages are lost
    let mut confirms = 0;
    for i in 0..500u64 {
        node.put(100 + i);
        let mut out = node.step(Event::Flush);
        node.sync();
        out.extend(node.step(Event::Tick));
        node.receive(2, 2, Body::Appended { seq: Seq(2 + i) });
        node.receive(3, 2, Body::Appended { seq: Seq(2 + i) });
        confirms += out
            .iter()
            .filter(|e| matches!(e, Effect::Send { message: Message { body: Body::Confirm { .. }, .. }, .. }))
            .count();
    }
    assert!(confirms > 0, "the question was never repeated");
}

/// P10 (commit index). Guards against a follower that never learns of the last commit.
#[test]
fn a_follower_with_a_new_stream_learns_what_is_committed() {
    let mut node = SingleReplica::serving(None);
    node.step(Event::Tick); // this tells `committed` once, but the stream breaks
    assert!(!node.replica.needs_tick());
    node.step(Event::PeerDown { peer: NodeId(2) });
    let mut out = node.step(Event::PeerUp { peer: NodeId(2) });
    out.extend(node.step(Event::Flush));
    if node.replica.needs_tick() {
        out.extend(node.step(Event::Tick));
    }
    let tells = |effect: &Effect| match effect {
        Effect::Send { to: NodeId(2), message } => matches!(message.body, Body::Append { committed: Seq(1), .. }),
        _ => false,
    };
    assert!(out.iter().any(tells), "follower 2 never learns of the last commit: {out:?}");
}

/// P19 (failover). Guards against a stuck primary whose report does not name the silent members.
#[test]
fn a_report_of_stuck_reads_names_the_silent_replicas() {
    let mut node = SingleReplica::serving(None);
    node.step(Event::Read { handle: RequestHandle(1), key: Bytes::from_static(b"k") });
    node.step(Event::Flush);
    let mut reports = 0;
    for _ in 0..200 {
        // A round without answers is no progress, however often the replica checks it.
        for e in node.step(Event::Tick).into_iter().chain(node.step(Event::Flush)).chain(node.sync()) {
            if let Effect::ReportStuck { unreachable, .. } = e {
                assert!(!unreachable.is_empty(), "the report names no replica");
                reports += 1;
            }
        }
    }
    assert!(reports > 0, "there was no report in 200 ticks");
}

/// Guards against trimming entries that a learner is being sent.
#[test]
fn entries_for_a_learner_are_kept() {
    let mut node = SingleReplica::serving(None);
    node.put_many(50);
    node.others_have(51);
    node.step(Event::Flush);
    node.step(Event::Tick);
    node.apply();
    node.view(3, 2, &[1, 2, 3], Some(4), &[]);
    node.step(Event::Flush);
    node.receive(4, 2, Body::Mismatch { last: EntryId::ZERO, committed: Seq(0) });
    node.step(Event::Flush);
    node.checkpoint(Seq(51));
    assert_eq!(node.replica.meta().trim, EntryId::ZERO, "the log was trimmed although the learner needs it");
}

/// P3 (damage). Guards against a scan that finds damage while it reads lifetimes, and is never answered.
#[test]
fn a_scan_that_finds_damage_is_answered() {
    struct Damaged;
    impl State for Damaged {
        fn get(&self, _: Generation, _: &RecordKey) -> Result<Option<Record>, StateDamaged> {
            Err(StateDamaged)
        }

        fn list(&self, _: Generation, _: RecordKind) -> Result<Vec<(Bytes, Record)>, StateDamaged> {
            Err(StateDamaged)
        }
    }
    let (mut node, handle) = (SingleReplica::serving(None), RequestHandle(1));
    let query = RangeQuery { with_lifetimes: true, ..RangeQuery::new(KeyRange::default(), RangePurpose::Scan) };
    node.step(Event::ReadPage { handle, query });
    node.step(Event::Flush);
    node.receive(2, 2, Body::Confirmed { nonce: 1, promises: PromiseCount::default() });
    let records = vec![("k".into(), Record { seq: Seq(1), value: "v".into() })];
    let mut effects = Vec::new();
    node.replica.step(Event::Scanned { handle, applied: Seq(1), records, ended: true }, &Damaged, &mut effects);
    assert_eq!(answers(effects), [Answer::Error(ErrorCode::Damaged)]);
}

pub(crate) fn answers(effects: Vec<Effect>) -> Vec<Answer> {
    let answer = |effect| if let Effect::Reply { answer, .. } = effect { Some(answer) } else { None };
    effects.into_iter().filter_map(answer).collect()
}
