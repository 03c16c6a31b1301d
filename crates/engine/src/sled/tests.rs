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
    let values = File::options().write(true).open(engine.values.path(1)).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&values, b"x", 30_000).unwrap();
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

/// Replaces a megabyte of values in the tree.
fn rewrite(engine: &SledEngine, seq: u64) {
    let mut batch = ApplyBatch { through: EntryId { term: Term(1), seq: Seq(seq) }, ..batch(STAYING, 500) };
    batch.changes.iter_mut().for_each(|change| (change.seq, change.value) = (Seq(seq), Some(vec![1; 2_000].into())));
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

fn put(engine: &SledEngine, seq: u64, values: impl Iterator<Item = (u64, Option<Bytes>)>) {
    let changes = values.map(|(number, value)| VersionedChange { key: key(number), value, seq: Seq(seq) }).collect();
    engine
        .apply(&[ApplyBatch { keyspace: STAYING, through: EntryId { term: Term(1), seq: Seq(seq) }, changes }])
        .unwrap();
}

fn long(number: u64) -> Option<Bytes> {
    Some(number.to_le_bytes().repeat(8 << 10).into())
}

fn value(engine: &SledEngine, number: u64) -> Option<Bytes> {
    engine.get(STAYING, &key(number)).unwrap().map(|record| record.value)
}

/// Guards against one value in each file that keeps all files, and against losing it when it is moved.
#[test]
fn rewritten_long_values_give_their_space_back() {
    let directory = tempfile::tempdir().unwrap();
    let mut engine = open(directory.path());
    for seq in 1..=120 {
        put(&engine, seq, (1_000..1_015).chain([seq]).map(|number| (number, long(number + seq))));
        if seq % 50 == 0 {
            drop(engine);
            engine = open(directory.path());
        }
    }
    engine.checkpoint().unwrap();
    assert!(engine.values.disk_bytes() < 64 << 20, "{} of 120 MiB are left", engine.values.disk_bytes() >> 20);
    assert!((1..=120).all(
        |seq| engine.get(STAYING, &key(seq)).unwrap() == long(2 * seq).map(|value| Record { seq: Seq(seq), value })
    ));
    engine.delete(STAYING).unwrap();
    engine.checkpoint().unwrap();
    assert_eq!(std::fs::read_dir(engine.directory.values()).unwrap().count(), 1);
}

/// Guards against removing a file that the tree of the last checkpoint still needs.
#[test]
fn an_empty_file_stays_until_the_next_checkpoint() {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(directory.path());
    put(&engine, 1, (0..200).map(|number| (number, long(number))));
    engine.checkpoint().unwrap();
    put(&engine, 2, (0..200).map(|number| (number, long(number + 1))));
    assert!(engine.values.path(1).exists());
    engine.checkpoint().unwrap();
    assert!(!engine.values.path(1).exists() && value(&engine, 7) == long(8));
}

/// Guards against new values at the places of lost ones.
#[test]
fn a_file_that_is_missing_or_cut_is_damage() {
    for loses_all in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let engine = open(directory.path());
        put(&engine, 1, (0..2).map(|number| (number, long(7))));
        engine.checkpoint().unwrap();
        let path = engine.values.path(1);
        drop(engine);
        if loses_all { std::fs::remove_file(path) } else { std::fs::write(path, long(7).unwrap()) }.unwrap();
        let engine = open(directory.path());
        put(&engine, 2, (2..4).map(|number| (number, long(7))));
        assert!(matches!(engine.get(STAYING, &key(1)), Err(EngineError::Corrupt { keyspace: Some(STAYING), .. })));
        assert!(engine.verify_step(&layout::place_key(0, 0)).is_err_and(|error| error.is_damage()));
        assert_eq!(value(&engine, 3), long(7));
    }
}

/// Guards against chunks that can't be read or stay for good, and against long values in a store that is still marked as format 1.
#[test]
fn format_1_lasts_until_a_long_value_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let format = || std::fs::read_to_string(directory.path().join("format")).unwrap();
    let engine = open(directory.path());
    put(&engine, 1, (0..2).map(|number| (number, Some("short".into()))));
    for (key, stored) in (0..2).flat_map(|number| layout::chunked(STAYING, &key(number), Seq(1), &long(5).unwrap())) {
        engine.db.insert(key, stored).unwrap();
    }
    assert_eq!((value(&engine, 1), format()), (long(5), "ringleader engine sled 1\n".to_owned()));
    put(&engine, 2, [(0, None), (1, long(6))].into_iter());
    assert_eq!((value(&engine, 1), format()), (long(6), "ringleader engine sled 2\n".to_owned()));
    assert_eq!(engine.db.scan_prefix(layout::keyspace_prefix(STAYING)).count(), 1);
}

/// Guards against the loss of all replicas when a write meets a damaged page before a verification does.
#[test]
fn a_store_that_has_failed_on_rot_is_rebuilt() {
    let directory = tempfile::tempdir().unwrap();
    let store = directory.path().join("state");
    let engine = open(&store);
    engine.apply(&[batch(GOING, 4), batch(STAYING, 4)]).unwrap();
    // The middle of this value shares no page with anything that a start brings into the cache.
    for (key, stored) in
        layout::chunked(STAYING, &key(0), Seq(0), format!("{0}<middle>{0}", "v".repeat(1_000_000)).as_bytes())
    {
        engine.db.insert(key, stored).unwrap();
    }
    engine.checkpoint().unwrap();
    drop(engine);
    let engine = open(&store);
    let content = std::fs::read(&engine.path).unwrap();
    for (at, _) in (0..).zip(content.windows(8)).filter(|(_, found)| found == b"<middle>") {
        std::os::unix::fs::FileExt::write_all_at(engine.durability.file(), b"x", at).unwrap();
    }
    assert!(engine.apply(&[batch(STAYING, 5)]).is_err());
    assert!(matches!(engine.keyspaces(), Err(EngineError::Corrupt { keyspace: None, .. })));
    assert_eq!(engine.rebuild().unwrap(), [STAYING]);
    drop(engine);
    let engine = crate::open(&store, None, &EngineOptions::default()).unwrap();
    assert_eq!(engine.scan(GOING, RecordKind::User, None, 10, usize::MAX).unwrap().len(), 4);
}
