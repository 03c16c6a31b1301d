//! Tests that need to look inside: single steps of a deletion, and damaged items of sled.

use super::log_format::SEGMENT_BYTES;
use super::*;
use crate::VersionedChange;
use types::{Generation, PartitionId, Seq, Term};

const GOING: Keyspace = keyspace(1, 1);
const STAYING: Keyspace = keyspace(1, 2);

const fn keyspace(partition: u32, generation: u64) -> Keyspace {
    Keyspace { partition: PartitionId(partition), generation: Generation(generation) }
}

fn open(directory: &Path) -> SledEngine {
    SledEngine::open(directory, &EngineOptions::default()).unwrap()
}

fn key(number: u64) -> RecordKey {
    RecordKey::user(Bytes::from(format!("key {number}")))
}

fn batch(keyspace: Keyspace, records: u64) -> ApplyBatch {
    let changes = (0..records).map(|number| VersionedChange {
        key: key(number),
        value: Some(Bytes::from(vec![number as u8; 20_000 * (number as usize % 2)])),
        seq: Seq(number),
    });
    ApplyBatch { keyspace, through: EntryId { term: Term(1), seq: Seq(records) }, changes: changes.collect() }
}

/// Guards against a deletion that still returns data, is forgotten by a restart, or can't be finished.
#[test]
fn a_deletion_is_resumed_after_any_step() {
    let directory = tempfile::tempdir().unwrap();
    let mut engine = open(directory.path());
    engine.apply(&[batch(GOING, 600), batch(STAYING, 40)]).unwrap();
    let mut steps = 0;
    while !engine.delete_step(GOING).unwrap() {
        steps += 1;
        drop(engine);
        engine = open(directory.path());
        assert_eq!(engine.keyspaces().unwrap(), [GOING, STAYING]);
        assert_eq!(engine.applied(GOING).unwrap(), EntryId::ZERO);
        assert_eq!(engine.get(GOING, &key(599)).unwrap(), None);
        assert_eq!(engine.scan(GOING, RecordKind::User, None, 10, 1000).unwrap(), []);
        assert!(!engine.statistics().keyspaces.contains_key(&GOING));
        assert!(matches!(engine.apply(&[batch(GOING, 601)]), Err(EngineError::Deleting { keyspace: GOING })));
    }
    assert!(steps > 3, "{steps} steps: too few to say anything");
    assert_eq!(engine.keyspaces().unwrap(), [STAYING]);
    assert_eq!(engine.scan(STAYING, RecordKind::User, None, 100, usize::MAX).unwrap().len(), 40);
    assert!(engine.db.scan_prefix(layout::keyspace_prefix(GOING)).next().is_none(), "something was left behind");
}

/// Guards against returning damaged data, and against taking other keyspaces out of service (P3, damage).
#[test]
fn damage_affects_only_its_keyspace() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    engine.apply(&[batch(GOING, 4), batch(STAYING, 4)]).unwrap();
    let damage = |stored_key: Vec<u8>| {
        let mut stored = engine.db.get(&stored_key).unwrap().unwrap().to_vec();
        *stored.last_mut().unwrap() ^= 1;
        engine.db.insert(stored_key, stored).unwrap();
    };
    damage(layout::record_key(GOING, &key(2)));
    damage(layout::chunk_key(GOING, RecordKind::User, b"key 3", 1));
    let corrupt = |result: Result<(), EngineError>| match result {
        Err(EngineError::Corrupt { keyspace: Some(GOING), what }) => what,
        other => panic!("not reported as damage of {GOING}: {other:?}"),
    };
    assert!(corrupt(engine.get(GOING, &key(2)).map(|_| ())).contains("key 2"));
    assert!(corrupt(engine.get(GOING, &key(3)).map(|_| ())).contains("key 3"));
    corrupt(engine.scan(GOING, RecordKind::User, None, 10, usize::MAX).map(|_| ()));
    // A call that hits the damage is rejected completely, and the next one works.
    corrupt(engine.apply(&[batch(STAYING, 5), batch(GOING, 5)]));
    assert_eq!(engine.applied(STAYING).unwrap().seq, Seq(4));
    engine.apply(&[batch(STAYING, 5)]).unwrap();
    assert!(engine.get(GOING, &key(1)).unwrap().is_some());
    engine.delete(GOING).unwrap();
    assert_eq!(engine.keyspaces().unwrap(), [STAYING]);
}

/// Guards against mistaking a keyspace that has lost its header for a new one.
#[test]
fn records_without_a_header_are_damage() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    engine.apply(&[batch(GOING, 4)]).unwrap();
    engine.db.remove(layout::headers_key(0, 0)).unwrap();
    drop(engine);
    let engine = open(directory.path());
    assert!(matches!(engine.applied(GOING), Err(EngineError::Corrupt { keyspace: Some(GOING), .. })));
    assert!(matches!(engine.apply(&[batch(GOING, 5)]), Err(EngineError::Corrupt { keyspace: Some(GOING), .. })));
    engine.delete(GOING).unwrap();
    assert_eq!(engine.keyspaces().unwrap(), []);
}

/// Replaces a megabyte of values.
fn rewrite(engine: &SledEngine, seq: u64) {
    let mut batch = ApplyBatch { through: EntryId { term: Term(1), seq: Seq(seq) }, ..batch(STAYING, 100) };
    batch.changes.iter_mut().for_each(|change| change.seq = Seq(seq));
    engine.apply(&[batch]).unwrap();
    watchdog::flush(&engine.db).unwrap();
}

/// Guards against sled reusing a segment because of writes that no sync has covered.
#[test]
fn the_marker_reaches_what_a_header_calls_stable() {
    use log_format::{LogSegmentHeader, read_header};
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    (1..=10).for_each(|seq| rewrite(&engine, seq));
    let file = engine.durability.file();
    let offsets = (0..file.metadata().unwrap().len()).step_by(SEGMENT_BYTES);
    let claims = offsets.filter_map(|offset| match read_header(file, offset).unwrap() {
        LogSegmentHeader::Used { stable_lsn, .. } => Some(stable_lsn),
        _ => None,
    });
    let claimed_lsn = claims.max().unwrap();
    let marker = *MarkerFile::open(&engine.directory.marker_file()).unwrap().newest();
    assert!(claimed_lsn > 2 * SEGMENT_BYTES as i64, "{claimed_lsn}: too little was written");
    assert!(marker.stable_lsn >= claimed_lsn || !durability::IS_HOOKED, "{marker:?} is before {claimed_lsn}");
}

/// Guards against a power cut during a start, which finds segments erased that the only durable snapshot needs.
#[test]
fn the_new_snapshot_is_in_place_before_segments_are_erased() {
    let temporary = tempfile::tempdir().unwrap();
    let engine = open(temporary.path());
    (1..=20).for_each(|seq| rewrite(&engine, seq));
    engine.checkpoint().unwrap();
    drop(engine);
    let directory = Directory::lock(temporary.path()).unwrap();
    let erased_segments = |path: &Path| {
        let content = std::fs::read(path).unwrap();
        content.chunks(SEGMENT_BYTES).filter(|segment| segment.iter().all(|byte| *byte == 0)).count()
    };
    let path = directory.sled_file();
    let file = File::options().read(true).write(true).open(&path).unwrap();
    let mut marker_file = MarkerFile::open(&directory.marker_file()).unwrap();
    recovery::recover(&directory, &file, &mut marker_file).unwrap();
    let snapshots = directory.snapshots().unwrap();
    assert_eq!((snapshots.len(), erased_segments(&path)), (1, 0));
    drop(directory);
    let engine = open(temporary.path());
    assert_eq!(engine.directory.snapshots().unwrap(), snapshots, "sled has written another snapshot");
    assert_eq!(engine.applied(STAYING).unwrap().seq, Seq(20));
    assert!(erased_segments(&path) > 0, "there was nothing to erase");
}
