//! P3 (damage): a running store finds damage that no read has met, and is rebuilt without it.

use crate::support::{copy, data_files, files, one_busy_store, open};
use bytes::Bytes;
use engine::{ApplyBatch, Engine, EngineError, EngineKind, Keyspace, VersionedChange};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use types::{EntryId, Generation, PartitionId, RecordKey, RecordKind, Seq, Term};

test_each_engine!(
    rot_is_found_behind_the_caches_and_costs_few_keyspaces,
    rot_is_found_in_every_file,
    writes_and_crashes_are_not_taken_for_damage,
    an_interrupted_rebuild_leaves_one_whole_store,
);

const KEYSPACES: u32 = 8;
const RECORDS: u64 = 150;
const CACHE_BYTES: u64 = 64 << 20;

fn keyspace(partition: u32) -> Keyspace {
    Keyspace { partition: PartitionId(partition), generation: Generation(1) }
}

/// Every tenth record is a hidden one, and every fiftieth is long.
fn record(partition: u32, number: u64) -> (RecordKey, Bytes) {
    let kind = if number % 10 == 1 { RecordKind::Expiry } else { RecordKind::User };
    let value = format!("<{partition}-{number}>{}", "v".repeat(if number % 50 == 25 { 40_000 } else { 1_000 }));
    (RecordKey { kind, name: format!("key {number:03}").into() }, value.into())
}

fn write(engine: &dyn Engine, seq: u64) {
    for partition in 0..KEYSPACES {
        let records = (0..RECORDS).map(|number| record(partition, number));
        let changes = records.map(|(key, value)| VersionedChange { key, value: Some(value), seq: Seq(seq) }).collect();
        let through = EntryId { term: Term(1), seq: Seq(seq) };
        engine.apply(&[ApplyBatch { keyspace: keyspace(partition), through, changes }]).unwrap();
    }
}

fn assert_whole(engine: &dyn Engine, partition: u32) {
    assert_eq!(engine.applied(keyspace(partition)).unwrap(), EntryId { term: Term(1), seq: Seq(1) });
    for (key, value) in (0..RECORDS).map(|number| record(partition, number)) {
        let found = engine.get(keyspace(partition), &key).unwrap().unwrap();
        assert!(found.value == value && found.seq == Seq(1), "{partition} {key:?}");
    }
}

/// Returns the bytes that were read.
fn verify(engine: &dyn Engine) -> Result<u64, EngineError> {
    let (mut position, mut read_bytes) = (Some(Vec::new()), 0);
    while let Some(from) = position {
        let step = engine.verify_step(&from)?;
        assert!(step.read_bytes <= 3 << 20, "a step of {} bytes", step.read_bytes);
        (position, read_bytes) = (step.next, read_bytes + step.read_bytes);
    }
    Ok(read_bytes)
}

fn flip(file: &Path, at: u64) {
    let (file, mut byte) = (File::options().read(true).write(true).open(file).unwrap(), [0]);
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1], at).unwrap();
}

/// Flips a bit in each copy of `text`. A second call undoes it.
fn rot(file: &Path, text: &[u8]) {
    let content = fs::read(file).unwrap();
    let places = (0..).zip(content.windows(text.len())).filter(|(_, found)| *found == text);
    assert!(places.map(|(at, _)| flip(file, at + text.len() as u64)).count() > 0, "{text:?} isn't on the disk");
}

/// Guards against a verification that believes a cache, and against a repair that drops more than it must.
fn rot_is_found_behind_the_caches_and_costs_few_keyspaces(kind: EngineKind) {
    let _alone = one_busy_store(kind);
    let of_long_values = if kind == EngineKind::Sled { "values/00000001" } else { data_files(kind)[0] };
    for (cache_bytes, text, file) in
        [(CACHE_BYTES, "<3-70>", data_files(kind)[0]), (64 << 10, "<3-75>", of_long_values)]
    {
        let directory = tempfile::tempdir().unwrap();
        let store = directory.path().join("state");
        let engine = open(kind, &store, cache_bytes).unwrap();
        write(engine.as_ref(), 1);
        (0..KEYSPACES).for_each(|partition| assert_whole(engine.as_ref(), partition));
        engine.checkpoint().unwrap();
        assert!(verify(engine.as_ref()).unwrap() > u64::from(KEYSPACES) * RECORDS * 1_000);
        rot(&store.join(file), text.as_bytes());
        assert!(verify(engine.as_ref()).is_err_and(|error| error.is_damage()));
        assert_whole(engine.as_ref(), 6);

        let lost = engine.rebuild().unwrap();
        // Sled may still have the page in memory.
        assert!(lost == [keyspace(3)] || (kind == EngineKind::Sled && lost.is_empty()), "{lost:?}");
        drop(engine);
        let engine = open(kind, &store, cache_bytes).unwrap();
        verify(engine.as_ref()).unwrap();
        let kept: Vec<u32> = (0..KEYSPACES).filter(|partition| !lost.contains(&keyspace(*partition))).collect();
        assert_eq!(engine.keyspaces().unwrap(), kept.iter().copied().map(keyspace).collect::<Vec<_>>());
        kept.into_iter().for_each(|partition| assert_whole(engine.as_ref(), partition));
    }
}

/// Guards against the loss of all replicas when the engine meets the damage before a verification does. Sled's test of this
/// needs to look inside.
#[test]
fn a_redb_store_that_has_failed_on_rot_is_rebuilt() {
    let kind = EngineKind::Redb;
    let directory = tempfile::tempdir().unwrap();
    let store = directory.path().join("state");
    let change = |seq, value| {
        let changes = vec![VersionedChange { key: record(3, 75).0, value, seq: Seq(seq) }];
        [ApplyBatch { keyspace: keyspace(3), through: EntryId { term: Term(1), seq: Seq(seq) }, changes }]
    };
    let engine = open(kind, &store, CACHE_BYTES).unwrap();
    write(engine.as_ref(), 1);
    // The middle of this value shares no page with anything that a start brings into the cache.
    engine.apply(&change(2, Some(format!("{0}<middle>{0}", "v".repeat(1_000_000)).into()))).unwrap();
    engine.checkpoint().unwrap();
    drop(engine);
    let engine = open(kind, &store, 64 << 10).unwrap();
    engine.checkpoint().unwrap();
    rot(&store.join(data_files(kind)[0]), b"<middle>");
    assert!(engine.apply(&change(3, None)).is_err());
    assert!(matches!(engine.keyspaces(), Err(EngineError::Corrupt { keyspace: None, .. })));

    assert_eq!(engine.rebuild().unwrap(), [keyspace(3)]);
    drop(engine);
    let engine = open(kind, &store, CACHE_BYTES).unwrap();
    verify(engine.as_ref()).unwrap();
    (0..KEYSPACES).filter(|partition| *partition != 3).for_each(|partition| assert_whole(engine.as_ref(), partition));
}

/// Guards against damage in a file that only the next start reads, and then refuses.
fn rot_is_found_in_every_file(kind: EngineKind) {
    let _alone = one_busy_store(kind);
    let directory = tempfile::tempdir().unwrap();
    write(open(kind, directory.path(), CACHE_BYTES).unwrap().as_ref(), 1);
    let engine = open(kind, directory.path(), CACHE_BYTES).unwrap();
    engine.checkpoint().unwrap();
    let mut tried = 0;
    for file in files(directory.path()).iter().filter(|file| !file.ends_with("lock") && !file.ends_with("pages")) {
        let bytes = fs::metadata(file).unwrap().len();
        // The last place is among redb's checksums of pages.
        let of_page = file.ends_with("checksums").then_some(4096 + 4 * 100);
        for at in [Some(5.min(bytes - 1)), of_page].into_iter().flatten() {
            flip(file, at);
            assert!(verify(engine.as_ref()).is_err_and(|error| error.is_damage()), "{} at {at}", file.display());
            flip(file, at);
            verify(engine.as_ref()).unwrap();
            tried += 1;
        }
    }
    assert_eq!(tried, if kind == EngineKind::Sled { 6 } else { 3 });
}

/// Guards against false alarms: space that is being reused, and free space that a crash has left half written.
fn writes_and_crashes_are_not_taken_for_damage(kind: EngineKind) {
    let _alone = one_busy_store(kind);
    let directory = tempfile::tempdir().unwrap();
    let [live, crashed] = ["live", "crashed"].map(|name| directory.path().join(name));
    let engine = open(kind, &live, 1 << 20).unwrap();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let verifier = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                verify(engine.as_ref()).unwrap();
            }
        });
        for seq in 1..=12 {
            write(engine.as_ref(), seq);
            engine.checkpoint().unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
        verifier.join().unwrap();
    });
    copy(&live, &crashed);
    write(engine.as_ref(), 13);
    if kind == EngineKind::Redb {
        fs::copy(live.join("redb/pages"), crashed.join("redb/pages")).unwrap();
    }
    drop(engine);
    verify(open(kind, &crashed, CACHE_BYTES).unwrap().as_ref()).unwrap();
}

/// Guards against a crash during a rebuild that leaves no store, or half a copy as the store.
fn an_interrupted_rebuild_leaves_one_whole_store(kind: EngineKind) {
    let _alone = one_busy_store(kind);
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let engine = open(kind, &path("state"), CACHE_BYTES).unwrap();
    write(engine.as_ref(), 1);
    assert_eq!(engine.rebuild().unwrap(), []);
    assert!(matches!(open(kind, &path("state"), CACHE_BYTES), Err(EngineError::InUse { .. })));
    drop(engine);
    // Between the two renames of version 0.4. Without a choice of engine, this must not become a new store.
    fs::rename(path("state/rebuilt"), path("state.rebuilt")).unwrap();
    fs::rename(path("state"), path("state.replaced")).unwrap();
    assert_whole(engine::open(&path("state"), None, &Default::default()).unwrap().as_ref(), 7);
    // While the copy is written.
    drop(open(kind, &path("state.rebuilding"), CACHE_BYTES).unwrap());
    assert_whole(open(kind, &path("state"), CACHE_BYTES).unwrap().as_ref(), 7);
    assert!(!path("state.rebuilding").exists());
}
