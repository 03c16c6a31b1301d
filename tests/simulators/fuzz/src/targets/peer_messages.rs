//! What storage nodes send to each other.

use crate::Target;
use crate::codec::{replication, transactions};
use crate::samples::full_batch;
use prost::Message as _;
use replcore::{
    Age, Answer, Body, Chunk, Early, Message, PartResult, SnapshotId, Ticket, TransactionBody as Between,
    TransactionMessage,
};
use types::{
    AttemptId, Condition, Entry, EntryId, ErrorCode, Fence, FencingToken, OperationResult, PartitionId, Record,
    RecordKey, RequestId, Seq, Stamp, Term, TransactionOperation, TransactionPart,
};
use wire::v1;
use wire::v1::peer_message::Body as Wire;

pub(super) const TARGET: Target = Target { name: "peer_messages", seeds, check };

fn seeds() -> Vec<Vec<u8>> {
    let id = |term, seq| EntryId { term: Term(term), seq: Seq(seq) };
    let entries: Vec<Entry> = (6..8).map(|seq| Entry { id: id(3, seq), payload: full_batch().encode() }).collect();
    let record = Record { seq: Seq(8), value: "value".into() };
    let chunk = Chunk {
        snapshot: SnapshotId(6),
        number: 2,
        start: id(3, 9),
        records: vec![(RecordKey::user("key".into()), record)],
        deleted: vec![RecordKey::user("gone".into())],
        settled: Some(Seq(11)),
        asked: 12,
    };
    let bodies = [
        Body::Append { prev: id(2, 5), entries: entries.clone(), committed: Seq(4), held_by_all: Seq(3) },
        Body::Appended { seq: Seq(9) },
        Body::Early { seq: Seq(9), content: Box::new(Early::Answer(Ticket(7), Answer::NotFound)) },
        Body::Mismatch { last: id(1, 2), committed: Seq(1) },
        Body::Sealed { last: id(4, 5), committed: Seq(3) },
        Body::Fetched { prev: id(2, 5), entries, last: id(3, 9) },
        Body::Chunk(Box::new(chunk)),
    ];
    let part = TransactionPart {
        conditions: vec![("key".into(), Condition::Present)],
        then: vec![(3, TransactionOperation::Put { key: "key".into(), value: "value".into() })],
        otherwise: vec![(0, TransactionOperation::Get { key: "key".into() })],
        fence: Some(Fence::new("jobs", FencingToken(7))),
        rank: Some(types::Rank { began: Stamp(2), number: 3, claim_ticks: 4 }),
    };
    let age = Age { stamp: Stamp(5), request: RequestId { client: 6, counter: 7 } };
    let result = PartResult { holds: true, then: vec![(3, OperationResult::NotFound)], otherwise: Vec::new() };
    let between = [
        Between::Prepare { age, part: Box::new(part) },
        Between::Yes { prepared: Seq(8), result: Box::new(result) },
        Between::No { code: ErrorCode::Conflict },
        Between::Commit { prepared: Seq(9), succeeded: true },
    ];
    let replicas = bodies.map(|body| replication::to_wire(PartitionId(3), Message { term: Term(5), body }));
    let partitions = between.map(|body| {
        let attempt = AttemptId { home: PartitionId(1), term: Term(2), counter: 3 };
        transactions::to_wire(PartitionId(11), TransactionMessage { attempt, from: PartitionId(4), body })
    });
    replicas.iter().chain(&partitions).map(v1::PeerMessage::encode_to_vec).collect()
}

fn check(input: &[u8]) {
    let Ok(message) = v1::PeerMessage::decode(input) else { return };
    let _bytes = replication::wire_bytes(&message);
    if let Some(Wire::BetweenPartitions(between)) = message.body {
        if let Ok(message) = transactions::from_wire(between) {
            let again = transactions::to_wire(PartitionId(11), message.clone());
            let Some(Wire::BetweenPartitions(between)) = again.body else { panic!("{again:?}") };
            assert_eq!(transactions::from_wire(between), Ok(message));
        }
    } else if let Ok((partition, message)) = replication::from_wire(message) {
        let again = replication::to_wire(partition, message.clone());
        assert_eq!(replication::from_wire(again), Ok((partition, message)));
    }
}
