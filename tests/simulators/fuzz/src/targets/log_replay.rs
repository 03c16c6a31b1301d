//! The records of a partition in the write-ahead log, replayed in sequence. Each has a two-byte length before it.

use crate::Target;
use crate::samples::full_batch;
use bytes::Bytes;
use replcore::{Membership, PersistRecord, Recovery, ReplicaMeta};
use types::{Entry, EntryId, Generation, PartitionId, Seq, Term};

pub(super) const TARGET: Target = Target { name: "log_replay", seeds, check };

fn seeds() -> Vec<Vec<u8>> {
    let meta = ReplicaMeta {
        generation: Generation(1),
        membership: Membership::Member,
        promised: Term(2),
        highest_generation: Generation(1),
        ..ReplicaMeta::default()
    };
    let entries = |seqs: std::ops::Range<u64>, term| {
        let entry = |seq| Entry { id: EntryId { term: Term(term), seq: Seq(seq) }, payload: full_batch().encode() };
        PersistRecord::Append { entries: seqs.map(entry).collect(), committed: Seq(1) }
    };
    let trimmed = ReplicaMeta { trim: EntryId { term: Term(2), seq: Seq(2) }, committed: Seq(2), ..meta };
    let records = [
        PersistRecord::Reset(meta),
        entries(1..4, 2),
        PersistRecord::Promise(Term(5)),
        entries(3..5, 5),
        PersistRecord::Meta(trimmed),
    ];
    (1..=records.len()).map(|count| records[..count].iter().flat_map(framed).collect()).collect()
}

fn framed(record: &PersistRecord) -> Vec<u8> {
    let mut encoded = Vec::new();
    record.encode(PartitionId(3), &mut encoded);
    let length = u16::try_from(encoded.len()).expect("the records are short");
    [&length.to_le_bytes()[..], &encoded].concat()
}

fn check(mut input: &[u8]) {
    let mut recovery = Recovery::default();
    while let Some((length, rest)) = input.split_first_chunk() {
        let (record, rest) = rest.split_at(rest.len().min(u16::from_le_bytes(*length).into()));
        input = rest;
        let Ok((partition, record)) = PersistRecord::decode(Bytes::copy_from_slice(record)) else { return };
        let mut encoded = Vec::new();
        record.encode(partition, &mut encoded);
        assert_eq!(PersistRecord::decode(encoded.into()), Ok((partition, record.clone())));
        if recovery.replay(record).is_err() {
            return;
        }
    }
    // The state may lag behind the log, or be empty.
    let applied = recovery.meta().trim;
    for applied in [applied, EntryId::ZERO] {
        let _malformed = recovery.clone().finish(applied, Vec::new());
    }
}
