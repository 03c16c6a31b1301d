//! Translates messages between replicas to and from protobuf.

use super::{answers, transactions};
use bytes::Bytes;
use prost::Message as _;
use replcore::{Body, Chunk, Early, Message, PromiseCount, SnapshotId, Ticket};
use types::limits::RECORD_NAME_BYTES_MAX;
use types::{EntryId, PartitionId, Record, RecordKey, RecordKind, Seq, Term};
use wire::convert::{Malformed, entries_from_wire, entries_to_wire, required};
use wire::old_servers::TOO_OLD;
use wire::v1;
use wire::v1::early_answer::Content;
use wire::v1::peer_message::Body as Wire;

const MESSAGE_OVERHEAD_BYTES: usize = 48;
const ENTRY_OVERHEAD_BYTES: usize = 24;

pub(crate) fn to_wire(partition: PartitionId, message: Message) -> v1::PeerMessage {
    let body = match message.body {
        Body::Append { prev, entries, committed, held_by_all } => Wire::Append(v1::Append {
            prev: Some(prev.into()),
            entries: entries_to_wire(entries),
            committed: committed.0,
            held_by_all: held_by_all.0,
        }),
        Body::Appended { seq } => Wire::Appended(v1::Appended { seq: seq.0 }),
        Body::Early { seq, content } => {
            Wire::EarlyAnswer(Box::new(v1::EarlyAnswer { seq: seq.0, content: Some(early_to_wire(*content)) }))
        }
        Body::Mismatch { last, committed } => {
            Wire::Mismatch(v1::Mismatch { last: Some(last.into()), committed: committed.0 })
        }
        Body::StaleTerm { promised } => Wire::StaleTerm(v1::StaleTerm { promised: promised.0 }),
        Body::NotMember => Wire::NotMember(v1::NotMember {}),
        Body::Seal => Wire::Seal(v1::Seal {}),
        Body::Sealed { last, committed } => {
            Wire::Sealed(v1::Sealed { last: Some(last.into()), committed: committed.0 })
        }
        Body::Fetch { after, last } => Wire::Fetch(v1::Fetch { after: after.0, last: Some(last.into()) }),
        Body::Fetched { prev, entries, last } => Wire::Fetched(v1::Fetched {
            prev: Some(prev.into()),
            entries: entries_to_wire(entries),
            last: Some(last.into()),
        }),
        Body::Chunk(chunk) => Wire::Chunk(chunk_to_wire(*chunk)),
        Body::ChunkTaken { snapshot, next, arrived, asked } => {
            Wire::ChunkTaken(v1::ChunkTaken { snapshot: snapshot.0, next, arrived, asked, takes_changes: true })
        }
        Body::Confirm { nonce } => Wire::Confirm(v1::Confirm { nonce }),
        Body::Confirmed { nonce, promises } => Wire::Confirmed(v1::Confirmed { nonce, promises: promises.0 }),
        Body::CountPromises { round } => Wire::CountPromises(v1::CountPromises { round }),
        Body::PromisesCounted { round, promises } => {
            Wire::PromisesCounted(v1::PromisesCounted { round, promises: promises.0 })
        }
    };
    v1::PeerMessage { partition: partition.0, term: message.term.0, body: Some(body) }
}

/// Decodes a message. The payloads of entries are copied: they stay in the log, and a slice would keep the whole receive buffer
/// in memory.
///
/// # Errors
/// [`Malformed`] if a part is missing, or entries don't follow one another.
pub(crate) fn from_wire(message: v1::PeerMessage) -> Result<(PartitionId, Message), Malformed> {
    let id = |id: Option<v1::EntryId>, name: &str| required(id, name).map(EntryId::from);
    let body = match required(message.body, "a peer message's body")? {
        Wire::Append(append) => {
            let prev = id(append.prev, "append.prev")?;
            Body::Append {
                prev,
                entries: entries_from_wire(prev, copied(append.entries))?,
                committed: Seq(append.committed),
                held_by_all: Seq(append.held_by_all),
            }
        }
        Wire::Appended(appended) => Body::Appended { seq: Seq(appended.seq) },
        Wire::EarlyAnswer(early) => {
            let content = early_from_wire(required(early.content, "an early answer's content")?)?;
            Body::Early { seq: Seq(early.seq), content: Box::new(content) }
        }
        Wire::Mismatch(mismatch) => {
            Body::Mismatch { last: id(mismatch.last, "mismatch.last")?, committed: Seq(mismatch.committed) }
        }
        Wire::StaleTerm(stale) => Body::StaleTerm { promised: Term(stale.promised) },
        Wire::NotMember(_) => Body::NotMember,
        Wire::Seal(_) => Body::Seal,
        Wire::Sealed(sealed) => {
            Body::Sealed { last: id(sealed.last, "sealed.last")?, committed: Seq(sealed.committed) }
        }
        Wire::Fetch(fetch) => Body::Fetch { after: Seq(fetch.after), last: id(fetch.last, "fetch.last")? },
        Wire::Fetched(fetched) => {
            let prev = id(fetched.prev, "fetched.prev")?;
            Body::Fetched {
                prev,
                entries: entries_from_wire(prev, copied(fetched.entries))?,
                last: id(fetched.last, "fetched.last")?,
            }
        }
        Wire::Chunk(chunk) => Body::Chunk(Box::new(chunk_from_wire(chunk)?)),
        Wire::ChunkTaken(v1::ChunkTaken { takes_changes: false, .. }) => {
            return Err(Malformed(format!("the receiver of a snapshot is {TOO_OLD}")));
        }
        Wire::ChunkTaken(v1::ChunkTaken { snapshot, next, arrived, asked, takes_changes: true }) => {
            Body::ChunkTaken { snapshot: SnapshotId(snapshot), next, arrived, asked }
        }
        Wire::BetweenPartitions(_) => {
            return Err(Malformed("a transaction message in place of a replication message".into()));
        }
        Wire::Confirm(confirm) => Body::Confirm { nonce: confirm.nonce },
        Wire::Confirmed(v1::Confirmed { nonce, promises }) => {
            Body::Confirmed { nonce, promises: PromiseCount(promises) }
        }
        Wire::CountPromises(count) => Body::CountPromises { round: count.round },
        Wire::PromisesCounted(v1::PromisesCounted { round, promises }) => {
            Body::PromisesCounted { round, promises: PromiseCount(promises) }
        }
    };
    Ok((PartitionId(message.partition), Message { term: Term(message.term), body }))
}

/// An upper estimate of a message's encoded size.
pub(crate) fn wire_bytes(message: &v1::PeerMessage) -> usize {
    let entries = match &message.body {
        Some(Wire::Append(append)) => &append.entries,
        Some(Wire::Fetched(fetched)) => &fetched.entries,
        Some(Wire::Chunk(chunk)) => {
            let bytes = |record: &v1::StateRecord| record.name.len() + record.value.len() + ENTRY_OVERHEAD_BYTES;
            return MESSAGE_OVERHEAD_BYTES + chunk.records.iter().chain(&chunk.deleted).map(bytes).sum::<usize>();
        }
        Some(Wire::BetweenPartitions(between)) => return MESSAGE_OVERHEAD_BYTES + transactions::wire_bytes(between),
        Some(Wire::EarlyAnswer(early)) => return MESSAGE_OVERHEAD_BYTES + early.encoded_len(),
        _ => return MESSAGE_OVERHEAD_BYTES,
    };
    MESSAGE_OVERHEAD_BYTES + entries.iter().map(|entry| entry.payload.len() + ENTRY_OVERHEAD_BYTES).sum::<usize>()
}

fn early_to_wire(content: Early) -> Content {
    match content {
        Early::Answer(ticket, answer) => Content::Response(v1::Response {
            number: ticket.0,
            result: Some(answers::to_wire(answer)),
            ..Default::default()
        }),
        Early::Vote(vote) => Content::Vote(transactions::body_to_wire(vote)),
    }
}

fn early_from_wire(content: Content) -> Result<Early, Malformed> {
    Ok(match content {
        Content::Response(response) => Early::Answer(Ticket(response.number), answers::from_wire(response.result)?),
        Content::Vote(vote) => Early::Vote(transactions::from_wire(vote)?),
    })
}

fn chunk_to_wire(chunk: Chunk) -> v1::Chunk {
    let Chunk { snapshot, number, start, records, deleted, settled, asked } = chunk;
    let without_value = |key| (key, Record { seq: Seq(0), value: Bytes::new() });
    let record = |(key, record): (RecordKey, Record)| v1::StateRecord {
        kind: u32::from(key.kind as u8),
        name: key.name,
        seq: record.seq.0,
        value: record.value,
    };
    v1::Chunk {
        snapshot: snapshot.0,
        number,
        start: Some(start.into()),
        records: records.into_iter().map(record).collect(),
        deleted: deleted.into_iter().map(without_value).map(record).collect(),
        settled: settled.map(|settled| settled.0),
        asked,
    }
}

/// # Errors
/// [`Malformed`] if a record is of a kind that this version does not know, or can't be stored, or the start is missing.
fn chunk_from_wire(chunk: v1::Chunk) -> Result<Chunk, Malformed> {
    let record = |record: v1::StateRecord| {
        let kind = u8::try_from(record.kind).ok().and_then(RecordKind::from_number);
        let kind = kind.ok_or_else(|| Malformed(format!("a record of the unknown kind {}", record.kind)))?;
        if record.name.len() > RECORD_NAME_BYTES_MAX {
            return Err(Malformed(format!("a record's name has {} bytes", record.name.len())));
        }
        let key = RecordKey { kind, name: Bytes::copy_from_slice(&record.name) };
        Ok((key, Record { seq: Seq(record.seq), value: Bytes::copy_from_slice(&record.value) }))
    };
    Ok(Chunk {
        snapshot: SnapshotId(chunk.snapshot),
        number: chunk.number,
        start: required(chunk.start, "chunk.start")?.into(),
        records: chunk.records.into_iter().map(record).collect::<Result<_, Malformed>>()?,
        deleted: chunk.deleted.into_iter().map(|it| Ok(record(it)?.0)).collect::<Result<_, Malformed>>()?,
        settled: chunk.settled.map(Seq),
        asked: chunk.asked,
    })
}

/// Copies the payloads. The memory budget counts only the payloads of the log and its history, so they must not keep the buffer
/// of a connection in memory.
fn copied(mut entries: Vec<v1::LogEntry>) -> Vec<v1::LogEntry> {
    for entry in &mut entries {
        entry.payload = Bytes::copy_from_slice(&entry.payload);
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{Batch, Entry};

    fn bodies() -> Vec<Body> {
        let id = |term, seq| EntryId { term: Term(term), seq: Seq(seq) };
        let entries = vec![
            Entry { id: id(2, 6), payload: Batch::default().encode() },
            Entry { id: id(3, 7), payload: Batch::default().encode() },
        ];
        vec![
            Body::Append { prev: id(2, 5), entries: entries.clone(), committed: Seq(4), held_by_all: Seq(3) },
            Body::Append { prev: id(2, 5), entries: vec![], committed: Seq(4), held_by_all: Seq(3) },
            Body::Appended { seq: Seq(9) },
            Body::Mismatch { last: id(1, 2), committed: Seq(1) },
            Body::StaleTerm { promised: Term(8) },
            Body::NotMember,
            Body::Seal,
            Body::Sealed { last: id(4, 5), committed: Seq(3) },
            Body::Fetch { after: Seq(2), last: id(4, 5) },
            Body::Fetched { prev: id(2, 5), entries, last: id(3, 9) },
            Body::Chunk(Box::new(Chunk {
                snapshot: SnapshotId(6),
                number: 2,
                start: id(3, 9),
                records: vec![(
                    RecordKey::user(Bytes::from_static(b"k")),
                    Record { seq: Seq(8), value: Bytes::from_static(b"v") },
                )],
                deleted: vec![RecordKey::user(Bytes::from_static(b"gone"))],
                settled: Some(Seq(11)),
                asked: 12,
            })),
            Body::ChunkTaken { snapshot: SnapshotId(6), next: 3, arrived: 5, asked: 13 },
            Body::Confirm { nonce: 77 },
            Body::Confirmed { nonce: 78, promises: PromiseCount(4) },
            Body::CountPromises { round: 79 },
            Body::PromisesCounted { round: 80, promises: PromiseCount(5) },
        ]
    }

    /// Guards against a field that is lost or swapped.
    #[test]
    fn a_message_arrives_as_it_was_sent() {
        for body in bodies() {
            let message = Message { term: Term(5), body };
            let sent = to_wire(PartitionId(3), message.clone());
            assert_eq!(from_wire(sent), Ok((PartitionId(3), message)));
        }
    }

    /// Guards against a log that keeps a connection's whole buffer in memory for a few bytes of an entry.
    #[test]
    fn nothing_shares_the_memory_of_its_message() {
        use prost::Message as _;
        for body in bodies() {
            let buffer = Bytes::from(to_wire(PartitionId(3), Message { term: Term(5), body }).encode_to_vec());
            let arrived = from_wire(v1::PeerMessage::decode(buffer.clone()).unwrap()).unwrap();
            assert!(buffer.is_unique(), "{arrived:?}");
        }
    }

    /// Guards against a panic on a malformed message, and against accepting one.
    #[test]
    fn a_malformed_message_is_refused() {
        for body in bodies() {
            let mut message = to_wire(PartitionId(3), Message { term: Term(5), body });
            match message.body.as_mut().unwrap() {
                Wire::Append(v1::Append { prev, .. }) => *prev = None,
                Wire::Mismatch(v1::Mismatch { last, .. }) | Wire::Sealed(v1::Sealed { last, .. }) => *last = None,
                Wire::Fetch(fetch) => fetch.last = None,
                Wire::Fetched(fetched) => fetched.entries[0].term = 1,
                Wire::Chunk(chunk) => chunk.records[0].kind = 300,
                Wire::ChunkTaken(taken) => taken.takes_changes = false,
                _ => message.body = None,
            }
            assert!(from_wire(message).is_err());
        }
        let record = v1::StateRecord { name: vec![0; RECORD_NAME_BYTES_MAX + 1].into(), ..Default::default() };
        let chunk = v1::Chunk { start: Some(v1::EntryId::default()), records: vec![record], ..Default::default() };
        assert!(chunk_from_wire(chunk).is_err(), "a name that no store can hold");
    }
}
