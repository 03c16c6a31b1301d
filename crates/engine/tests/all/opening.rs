//! Opening a directory: locks, versions, missing and damaged files, and quarantine.

use crate::support::{copy, data_files, files};
use bytes::Bytes;
use engine::{ApplyBatch, Engine, EngineError, EngineKind, EngineOptions, Keyspace, VersionedChange, quarantine};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{EntryId, Generation, PartitionId, Record, RecordKey, Seq, Term};

test_each_engine!(
    a_directory_has_one_owner,
    a_store_keeps_its_engine,
    an_unknown_version_is_refused,
    a_missing_file_is_noticed,
    a_shortened_file_is_noticed,
    an_interrupted_creation_is_restarted,
    a_quarantined_store_is_out_of_the_way_and_kept,
);

const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(1), generation: Generation(1) };

fn open(kind: EngineKind, directory: &Path) -> Result<Arc<dyn Engine>, EngineError> {
    engine::open(directory, Some(kind), &EngineOptions::default())
}

fn write(engine: &dyn Engine, seq: u64) {
    let change = VersionedChange { key: key(), value: Some(Bytes::from(vec![seq as u8; 20_000])), seq: Seq(seq) };
    let through = EntryId { term: Term(1), seq: Seq(seq) };
    engine.apply(&[ApplyBatch { keyspace: KEYSPACE, through, changes: vec![change] }]).unwrap();
}

fn key() -> RecordKey {
    RecordKey::user(Bytes::from_static(b"key"))
}

fn is_through(engine: &dyn Engine, seq: u64) -> bool {
    let expected = Record { seq: Seq(seq), value: Bytes::from(vec![seq as u8; 20_000]) };
    engine.applied(KEYSPACE).unwrap().seq == Seq(seq) && engine.get(KEYSPACE, &key()).unwrap() == Some(expected)
}

fn corrupt(kind: EngineKind, directory: &Path) -> String {
    match open(kind, directory) {
        Err(error @ EngineError::Corrupt { keyspace: None, .. }) => error.to_string(),
        other => panic!("not refused as corrupt: {other:?}"),
    }
}

/// A store that was checkpointed at entry 2 and closed.
fn store(kind: EngineKind, directory: &Path) -> PathBuf {
    let path = directory.join("store");
    let engine = open(kind, &path).unwrap();
    write(engine.as_ref(), 1);
    drop(engine);
    let engine = open(kind, &path).unwrap();
    write(engine.as_ref(), 2);
    engine.checkpoint().unwrap();
    path
}

/// Guards against two processes, or two engines in one process, that write the same files.
fn a_directory_has_one_owner(kind: EngineKind) {
    let directory = tempfile::tempdir().unwrap();
    let engine = open(kind, directory.path()).unwrap();
    let refused = open(kind, directory.path());
    assert!(matches!(&refused, Err(EngineError::InUse { .. })), "{refused:?}");
    assert!(matches!(quarantine(directory.path()), Err(EngineError::InUse { .. })));
    drop(engine);
    open(kind, directory.path()).unwrap();
}

/// Guards against an engine that takes another one's store for a missing or damaged one, and against an error that
/// doesn't say what to do.
fn a_store_keeps_its_engine(kind: EngineKind) {
    let directory = tempfile::tempdir().unwrap();
    let store = store(kind, directory.path());
    for other in EngineKind::ALL.into_iter().filter(|other| *other != kind) {
        let refused = open(other, &store).unwrap_err();
        assert!(matches!(refused, EngineError::OtherEngine { stored, .. } if stored == kind), "{refused}");
        let message = refused.to_string();
        assert!(message.contains(&format!("--engine {kind}")) && message.lines().count() == 1, "{message}");
    }
    let engine = engine::open(&store, None, &EngineOptions::default()).unwrap();
    assert!(is_through(engine.as_ref(), 2), "without a choice, the store is opened with its own engine");
}

/// Guards against reading or damaging a store of another version.
fn an_unknown_version_is_refused(kind: EngineKind) {
    let directory = tempfile::tempdir().unwrap();
    let store = store(kind, directory.path());
    let known = fs::read_to_string(store.join("format")).unwrap();
    fs::write(store.join("format"), known.replace(['1', '2'], "9")).unwrap();
    let refused = open(kind, &store).unwrap_err();
    assert!(matches!(refused, EngineError::Version { .. }), "{refused}");
    assert!(refused.to_string().contains(&format!("{kind} 9")), "{refused}");
    fs::write(store.join("format"), known).unwrap();
    assert!(is_through(open(kind, &store).unwrap().as_ref(), 2));
}

/// Guards against a missing file that the engine takes for a new, empty store.
fn a_missing_file_is_noticed(kind: EngineKind) {
    let directory = tempfile::tempdir().unwrap();
    let (store, tried) = (store(kind, directory.path()), directory.path().join("tried"));
    let mut tried_files = 0;
    for file in files(&store) {
        let name = file.strip_prefix(&store).unwrap();
        // A missing file of long values costs only their partitions.
        if name == Path::new("lock") || name.starts_with("values") {
            continue;
        }
        copy(&store, &tried);
        fs::remove_file(tried.join(name)).unwrap();
        let message = corrupt(kind, &tried);
        assert!(message.contains("quarantine"), "{message}");
        assert_eq!(message.lines().count(), 1, "{message}");
        tried_files += 1;
    }
    let expected = match kind {
        EngineKind::Sled => 5, // format, checkpoint, conf, db and a snapshot
        EngineKind::Redb => 3, // format, pages, checksums
    };
    assert_eq!(tried_files, expected);
}

/// Guards against a shortened file that looks like the end of the data, or causes a panic.
fn a_shortened_file_is_noticed(kind: EngineKind) {
    let directory = tempfile::tempdir().unwrap();
    let (store, tried) = (store(kind, directory.path()), directory.path().join("tried"));
    let file = data_files(kind)[0];
    let whole = fs::metadata(store.join(file)).unwrap().len();
    let mut refused = 0;
    for length in (0..120).map(|part| whole * part / 120) {
        copy(&store, &tried);
        File::options().write(true).open(tried.join(file)).unwrap().set_len(length).unwrap();
        match open(kind, &tried) {
            // Space that isn't used yet may be missing.
            Ok(engine) => assert!(is_through(engine.as_ref(), 2), "{length} of {whole} bytes"),
            Err(EngineError::Corrupt { .. }) => refused += 1,
            Err(other) => panic!("{length} of {whole} bytes: {other}"),
        }
    }
    assert!(refused > 0);
}

/// Guards against a crash during the first start that prevents every later one.
fn an_interrupted_creation_is_restarted(kind: EngineKind) {
    let directory = tempfile::tempdir().unwrap();
    let (store, tried) = (store(kind, directory.path()), directory.path().join("tried"));
    let creating = format!("ringleader engine {kind} 1 creating\n");
    // Whatever files there were by then, complete or not.
    for cut in 0..4 {
        copy(&store, &tried);
        fs::write(tried.join("format"), &creating).unwrap();
        if cut == 1 {
            fs::write(tried.join(kind.name()).join("conf"), b"segment_size: 20").unwrap();
        }
        if cut == 2 {
            fs::write(tried.join(data_files(kind)[0]), b"").unwrap();
        }
        if cut == 3 {
            fs::remove_dir_all(tried.join(kind.name())).unwrap();
        }
        let engine = open(kind, &tried).unwrap();
        assert_eq!(engine.keyspaces().unwrap(), [], "nothing was stored before it was complete");
        write(engine.as_ref(), 5);
        engine.checkpoint().unwrap();
        drop(engine);
        assert!(is_through(open(kind, &tried).unwrap().as_ref(), 5));
    }
}

/// Guards against a quarantine that loses data or blocks the next one.
fn a_quarantined_store_is_out_of_the_way_and_kept(kind: EngineKind) {
    let directory = tempfile::tempdir().unwrap();
    let store = store(kind, directory.path());
    let aside = quarantine(&store).unwrap();
    assert!(aside != store && !store.join("format").exists());
    let engine = open(kind, &store).unwrap();
    assert_eq!(engine.keyspaces().unwrap(), []);
    drop(engine);
    let second = quarantine(&store).unwrap();
    assert!(second != aside && second.exists());
    assert!(is_through(open(kind, &aside).unwrap().as_ref(), 2), "what was put aside is as it was");
    assert!(matches!(quarantine(&store), Err(EngineError::Io { .. })), "there is nothing left to put aside");
}
