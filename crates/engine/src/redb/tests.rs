//! Tests that need to look inside: how much space long values take, damage while the store is open, and false alarms.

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

fn verify(engine: &RedbEngine) -> Result<(), EngineError> {
    let mut position = Some(Vec::new());
    while let Some(from) = position {
        position = engine.verify_step(&from)?.next;
    }
    Ok(())
}

/// Guards against a false alarm, and against a rebuild that can read nothing. redb frees pages right after a durable commit. If the
/// commit has filled the file, that makes the file longer than its header says.
#[test]
fn a_checkpoint_that_fills_the_file_is_not_damage() {
    let mut grown = 0;
    // These numbers of pages are around the first two sizes that the file can have.
    for values in (1..=3).chain(238..=247) {
        let directory = tempfile::tempdir().unwrap();
        let engine = open(&directory.path().join("state"), 1 << 20).unwrap();
        put(&engine, 1, 0..values, 4096);
        engine.checkpoint().unwrap();
        verify(&engine).unwrap();
        if engine.pages.metadata().unwrap().len() == checkpoint_reader::file_bytes(&engine.checksums.header()) {
            continue;
        }
        grown += 1;
        // Real damage is still found. The first value consists of ones.
        let content = std::fs::read(&engine.path).unwrap();
        let at = content.windows(2048).position(|bytes| bytes == [1; 2048]).unwrap() as u64;
        engine.pages.write_all_at(&[0], at).unwrap();
        assert!(verify(&engine).is_err_and(|error| error.is_damage()));
        engine.pages.write_all_at(&[1], at).unwrap();
        assert_eq!(engine.rebuild().unwrap(), []);
    }
    assert!(grown > 0, "no checkpoint has filled the file; try other numbers of values");
}

/// Guards against a wrong length for a file that has several of redb's regions.
#[test]
fn a_checkpoint_of_a_large_file_opens() {
    const REGION_BYTES: u64 = 4 << 30;
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path(), 1 << 20).unwrap();
    put(&engine, 1, 0..10, 100);
    let pages = engine.pages.try_clone().unwrap();
    drop(engine);
    // A hole, which takes no space. The last region is a partial one, and then each checkpoint gives a region back.
    pages.set_len(4096 + 2 * REGION_BYTES + (1 << 20)).unwrap();
    let engine = open(directory.path(), 1 << 20).unwrap();
    let (header, length) = (engine.checksums.header(), pages.metadata().unwrap().len());
    assert_eq!(checkpoint_reader::file_bytes(&header), length);
    engine.checkpoint().unwrap();
    assert!(pages.metadata().unwrap().len() > REGION_BYTES);
    verify(&engine).unwrap();
}

/// Guards against partitions that a rebuild gives up because their checkpoint was outdated. A verification that begins while the node
/// stops writes a checkpoint.
#[test]
fn a_checkpoint_during_a_rebuild_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(&directory.path().join("state"), 1 << 20).unwrap();
    put(&engine, 1, 0..1000, 4096);
    let lost = std::thread::scope(|scope| {
        let rebuild = scope.spawn(|| engine.rebuild());
        // The rebuild has taken its checkpoint by the time it begins the copy.
        while !rebuild.is_finished() && !directory.path().join("state/rebuilding").exists() {
            std::thread::yield_now();
        }
        engine.checkpoint().unwrap();
        rebuild.join().unwrap()
    });
    assert_eq!(lost.unwrap(), []);
}
