//! What the storage engines read back from their files: the log of sled, and the records of both.
//!
//! Checksums are corrected, because otherwise they would reject nearly every input.

use crate::Target;
use engine::Keyspace;
use types::{Generation, PartitionId, RecordKey, Seq};

#[expect(dead_code, reason = "only the decoders are used here")]
#[path = "../../../../../crates/engine/src/sled/layout.rs"]
mod layout;
#[expect(dead_code, reason = "only the decoders are used here")]
#[path = "../../../../../crates/engine/src/sled/log_format.rs"]
mod log_format;
#[expect(dead_code, reason = "only the decoders are used here")]
#[path = "../../../../../crates/engine/src/redb/layout.rs"]
mod redb_layout;

use layout::{StoredRecord, StoredValue};
use log_format::{LogSegmentHeader, pages_in_damaged, walk};

pub(super) const TARGET: Target = Target { name: "store_files", seeds, check };

const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(7), generation: Generation(9) };

fn key() -> Vec<u8> {
    layout::record_key(KEYSPACE, &RecordKey::user("key".into()))
}

fn seeds() -> Vec<Vec<u8>> {
    let message = |kind: u8, body: &[u8]| {
        let rest = [&[kind, body.len() as u8, 0, 7], &body[..0]].concat();
        let crc = !crc32fast::hash(&[body, &rest[..]].concat());
        [&crc.to_le_bytes(), &rest[..], body].concat()
    };
    let numbers = [i64::MAX.to_le_bytes(), (-1 ^ i64::MAX).to_le_bytes()].concat();
    let header = [&(!crc32fast::hash(&numbers)).to_le_bytes(), &numbers[..]].concat();
    let segment = [header, message(10, b"one"), message(3, &[8; 8]), message(10, b"two")].concat();
    let chunked = layout::chunked(KEYSPACE, &RecordKey::user("key".into()), Seq(5), &[0; layout::CHUNK_BYTES_MAX + 1]);
    let place = layout::Place { file: 1, offset: 2, bytes: 3, checksum: 4 };
    let records = [StoredRecord::encode(&key(), Seq(5), b"value"), StoredRecord::encode_apart(&key(), Seq(5), place)];
    let listed = layout::encode_place(&key(), place, &key());
    let row = redb_layout::split(&key(), &[7; 5000]).record(Seq(5));
    chunked.into_iter().map(|(_, stored)| stored).chain(records).chain([listed, segment, row]).collect()
}

fn check(input: &[u8]) {
    let key = key();
    let corrected = input.get(4..).map(|content| layout::encode_headers(&key, content));
    for stored in [Some(input.to_vec()), corrected].into_iter().flatten() {
        if let Ok(record) = StoredRecord::decode(&key, &stored)
            && let StoredValue::Inline(value) = record.content
        {
            assert_eq!(StoredRecord::decode(&key, &StoredRecord::encode(&key, record.seq, value)), Ok(record));
        }
        let _part = layout::decode_chunk(&key, &stored, Seq(5));
        let _place = layout::decode_place(&key, &stored);
    }
    let _keyspace = layout::keyspace_of(input);
    if let Some(record) = redb_layout::StoredRecord::decode(input) {
        assert!(record.parts(&key) as usize <= record.value_bytes);
    }
    if let Some(header) = input.first_chunk()
        && let LogSegmentHeader::Used { lsn, .. } = LogSegmentHeader::parse(header)
    {
        let _end = walk(input, lsn, |_| {});
        let _pages = pages_in_damaged(&input[..input.len().min(2_000)], lsn);
    }
}
