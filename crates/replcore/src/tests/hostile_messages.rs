//! Messages that no correct node sends: they may confuse a partition, but not end a process.

use super::cluster::Cluster;
use crate::{
    Age, Body, Chunk, Event, Message, PartResult, PromiseCount, RequestHandle, SnapshotId, TransactionBody,
    TransactionMessage, TransactionProposal, Verdict, check_message,
};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use types::{
    AttemptId, Batch, Condition, Entry, EntryId, ErrorCode, FencingToken, NodeId, OperationResult, PartitionId, Record,
    RecordKey, RecordKind, RequestId, Seq, Stamp, Term, TransactionOperation, TransactionPart,
};

/// Mostly numbers near the real ones, because others are refused early.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![20 => 0..8u64, 1 => (1u64 << 62) - 2..=(1 << 62), 1 => u64::MAX - 1..=u64::MAX]
}

fn id() -> impl Strategy<Value = EntryId> {
    (number(), number()).prop_map(|(term, seq)| EntryId { term: Term(term), seq: Seq(seq) })
}

/// Entries that follow `prev` without gaps, as every decoded message has them.
fn entries() -> impl Strategy<Value = (EntryId, Vec<Entry>)> {
    let payload = prop_oneof![Just(Batch::default().encode()), Just(Bytes::from_static(b"?"))];
    (id(), vec((0..2u64, payload), 0..4)).prop_map(|(prev, following)| {
        let mut last = prev;
        let entries = following.into_iter().map(|(more, payload)| {
            last = EntryId { term: Term(last.term.0.saturating_add(more)), seq: Seq(last.seq.0.saturating_add(1)) };
            Entry { id: last, payload }
        });
        (prev, entries.collect())
    })
}

fn chunk() -> impl Strategy<Value = Body> {
    let kind = prop_oneof![Just(RecordKind::User), Just(RecordKind::Requests)];
    let record = (kind, number()).prop_map(|(kind, seq)| {
        (RecordKey { kind, name: Bytes::from_static(b"k") }, Record { seq: Seq(seq), value: Bytes::from_static(b"v") })
    });
    (number(), number(), id(), vec(record, 0..3), proptest::option::of(number())).prop_map(
        |(snapshot, number, start, records, settled)| {
            let (snapshot, settled) = (SnapshotId(snapshot), settled.map(Seq));
            Body::Chunk(Box::new(Chunk { snapshot, number, start, records, deleted: Vec::new(), settled, asked: 0 }))
        },
    )
}

fn body() -> impl Strategy<Value = Body> {
    prop_oneof![
        4 => (entries(), number(), number()).prop_map(|((prev, entries), committed, held_by_all)| {
            Body::Append { prev, entries, committed: Seq(committed), held_by_all: Seq(held_by_all) }
        }),
        2 => (entries(), id()).prop_map(|((prev, entries), last)| Body::Fetched { prev, entries, last }),
        2 => chunk(),
        1 => number().prop_map(|seq| Body::Appended { seq: Seq(seq) }),
        1 => (id(), number()).prop_map(|(last, committed)| Body::Mismatch { last, committed: Seq(committed) }),
        1 => (id(), number()).prop_map(|(last, committed)| Body::Sealed { last, committed: Seq(committed) }),
        1 => (number(), id()).prop_map(|(after, last)| Body::Fetch { after: Seq(after), last }),
        1 => number().prop_map(|promised| Body::StaleTerm { promised: Term(promised) }),
        1 => (number(), number(), number()).prop_map(|(snapshot, next, arrived)| {
            Body::ChunkTaken { snapshot: SnapshotId(snapshot), next, arrived, asked: 0 }
        }),
        1 => number().prop_map(|nonce| Body::Confirm { nonce }),
        1 => number().prop_map(|nonce| Body::Confirmed { nonce, promises: PromiseCount(nonce) }),
        1 => number().prop_map(|round| Body::CountPromises { round }),
        1 => number().prop_map(|round| Body::PromisesCounted { round, promises: PromiseCount(round) }),
        1 => Just(Body::Seal),
        1 => Just(Body::NotMember),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    /// Guards against a message that panics a replica, whatever its role.
    #[test]
    fn no_message_panics_a_replica(
        messages in vec((1..=3u64, 1..=4u64, 0..6u64, body()), 1..12),
        applied in any::<bool>(),
        takes_over in any::<bool>(),
    ) {
        let mut cluster = Cluster::new(3);
        cluster.view(2, &[1, 2, 3]);
        for request in 1..=3 {
            cluster.mutate(1, request, Some("a"), Condition::None);
        }
        if applied {
            (1..=3).for_each(|node| cluster.apply(node));
        }
        if takes_over {
            // Without its peers' answers, node 2 remains a takeover.
            cluster.view_of_one(4, &[2, 3, 1], 2);
        }
        for (to, from, term, body) in messages {
            let (to, message) = (NodeId(to), Message { term: Term(term), body });
            let local = &cluster.replicas[&to].local;
            let verdict = check_message(NodeId(from), &message, local.view_epoch, local.configuration.as_deref());
            if verdict == Verdict::Accept {
                cluster.step(to, Event::Message { from: NodeId(from), message });
            }
            cluster.step(to, Event::Tick);
        }
    }
}

/// P7 (log matching). Guards against a message that removes committed entries from a log.
#[test]
fn committed_entries_are_not_replaced() {
    let mut cluster = Cluster::new(3);
    cluster.view(2, &[1, 2, 3]);
    cluster.mutate(1, 1, Some("a"), Condition::None);
    let first = |cluster: &Cluster| cluster.replicas[&NodeId(2)].local.data.log.term_at(Seq(1));
    let before = first(&cluster);
    assert_eq!(before, Some(Term(2)));
    let other = Entry { id: EntryId { term: Term(1), seq: Seq(1) }, payload: Batch::default().encode() };
    let prev = EntryId { term: Term(0), seq: Seq(0) };
    let body = Body::Append { prev, entries: vec![other], committed: Seq(1), held_by_all: Seq(0) };
    cluster.step(NodeId(2), Event::Message { from: NodeId(1), message: Message { term: Term(2), body } });
    assert_eq!(first(&cluster), before);
}

fn part() -> impl Strategy<Value = TransactionPart> {
    let operation = (0..3u8, number()).prop_map(|(kind, place)| {
        let key = Bytes::from_static(b"k");
        let operation = match kind {
            0 => TransactionOperation::Put { key, value: Bytes::from_static(b"v") },
            1 => TransactionOperation::Delete { key },
            _ => TransactionOperation::Get { key },
        };
        (place as u32, operation)
    });
    vec(operation, 0..3).prop_map(|then| TransactionPart { then, ..TransactionPart::default() })
}

fn between_partitions() -> impl Strategy<Value = TransactionMessage> {
    let result = prop_oneof![
        Just(OperationResult::NotFound),
        Just(OperationResult::Deleted { existed: true }),
        number().prop_map(|seq| OperationResult::Put { version: Some(Seq(seq)), replaced: false }),
    ];
    let results = vec((number().prop_map(|place| place as u32), result), 0..3);
    let body = prop_oneof![
        2 => (number(), number(), part()).prop_map(|(stamp, counter, part)| {
            let age = Age { stamp: Stamp(stamp), request: RequestId { client: 1, counter } };
            TransactionBody::Prepare { age, part: Box::new(part) }
        }),
        2 => (number(), any::<bool>(), results).prop_map(|(prepared, holds, then)| {
            let result = PartResult { holds, then, otherwise: Vec::new() };
            TransactionBody::Yes { prepared: Seq(prepared), result: Box::new(result) }
        }),
        1 => Just(TransactionBody::No { code: ErrorCode::Conflict }),
        1 => number().prop_map(|newest| TransactionBody::Fenced { newest: FencingToken(newest) }),
        2 => (number(), any::<bool>()).prop_map(|(prepared, succeeded)| {
            TransactionBody::Commit { prepared: Seq(prepared), succeeded }
        }),
        1 => Just(TransactionBody::Abort),
        1 => Just(TransactionBody::Done),
        1 => number().prop_map(|prepared| TransactionBody::Ask { prepared: Seq(prepared) }),
    ];
    let partition = || (0..3u32).prop_map(PartitionId);
    (partition(), number(), number(), partition(), body).prop_map(|(home, term, counter, from, body)| {
        TransactionMessage { attempt: AttemptId { home, term: Term(term), counter }, from, body }
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    /// Guards against a message from another partition that panics the home or a participant of a transaction.
    #[test]
    fn no_message_from_another_partition_panics_a_replica(
        parts in vec(part(), 2..4),
        messages in vec((1..=2u64, between_partitions()), 1..12),
    ) {
        let mut cluster = Cluster::new(2);
        cluster.view(2, &[1, 2]);
        let parts = (0..).map(PartitionId).zip(parts).collect();
        let id = RequestId { client: 9, counter: 1 };
        let digest = crate::RequestDigest::of_transaction(&Default::default(), Default::default());
        let proposal = Box::new(TransactionProposal { id, digest, stamp: Stamp(7), parts, ranges: Vec::new(), on_failure: Default::default(), logs_outcome: false, forget_before: Stamp(0) });
        cluster.step(NodeId(1), Event::Transact { handle: RequestHandle(99), proposal });
        for (to, message) in messages {
            cluster.step(NodeId(to), Event::FromPartition { message });
            cluster.deliver();
            cluster.apply(to);
            cluster.step(NodeId(to), Event::Tick);
        }
    }
}
