//! Tests that need to look inside: how much space long values take, and damage while the store is open.

use super::*;
use crate::VersionedChange;
use ::redb::ReadableTableMetadata;
use std::os::unix::fs::FileExt;
use types::{Generation, PartitionId, Seq, Term};

const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(3), generation: Generation(1) };

fn open(directory: &Path, cache_bytes: u64) -> Result<RedbEngine, EngineError> {
    RedbEngine::open(directory, &EngineOptions { cache_bytes })
}

fn key(number: u64) -> RecordKey {
    RecordKey::user(Bytes::from(format!("user:{number:08}")))
}

fn put(engine: &RedbEngine, seq: u64, numbers: impl Iterator<Item = u64>, value_bytes: usize) {
    let change = |number| VersionedChange {
        key: key(number),
        value: Some(Bytes::from(vec![(number ^ seq) as u8; value_bytes])),
        seq: Seq(seq),
    };
    let through = EntryId { term: Term(1), seq: Seq(seq) };
    engine.apply(&[ApplyBatch { keyspace: KEYSPACE, through, changes: numbers.map(change).collect() }]).unwrap();
}

/// Guards against long values that waste half of their pages, and against rewriting them when a neighbour changes.
#[test]
fn a_long_value_fills_its_pages() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path(), 1 << 20).unwrap();
    // In a mixed order, as clients write.
    for seq in 0..20 {
        put(&engine, seq + 1, (0..50).map(|number| number * 20 + seq), 4096);
    }
    let snapshot = Snapshot::take(&engine.database).unwrap();
    let (parts, records) =
        (snapshot.transaction.open_table(PARTS).unwrap().stats().unwrap(), snapshot.records.stats().unwrap());
    assert_eq!(parts.leaf_pages(), 1000, "one page for each value");
    assert!(records.leaf_pages() < 100, "{} pages for the ends of 1000 values", records.leaf_pages());
}

/// Guards P3 (damage): a running store must not return data from a damaged page, and must not be used again.
#[test]
fn damage_under_a_running_store_is_noticed_and_remembered() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path(), 64 << 10).unwrap();
    put(&engine, 1, 0..3000, 300);
    engine.checkpoint().unwrap();
    // Neither damaged pages nor their neighbours are in the cache.
    let length = engine.pages.metadata().unwrap().len();
    for offset in (4096 + 1000..length).step_by(8192) {
        let mut byte = [0];
        engine.pages.read_exact_at(&mut byte, offset).unwrap();
        engine.pages.write_all_at(&[byte[0] ^ 4], offset).unwrap();
    }
    let mut failed = None;
    for number in 0..3000 {
        match engine.get(KEYSPACE, &key(number)) {
            Ok(found) => assert_eq!(found.unwrap().value, vec![(number ^ 1) as u8; 300]),
            Err(error) => {
                failed = Some(error);
                break;
            }
        }
    }
    assert!(matches!(failed, Some(EngineError::Corrupt { keyspace: None, .. })), "{failed:?}");
    assert!(matches!(engine.applied(KEYSPACE), Err(EngineError::Corrupt { .. })));
    drop(engine);
    assert!(matches!(open(directory.path(), 64 << 10), Err(EngineError::Corrupt { .. })));
}
