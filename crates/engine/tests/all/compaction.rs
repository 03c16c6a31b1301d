//! Compaction of a store that is in use, compared with the engine in memory.

use crate::support::files;
use bytes::Bytes;
use doubles::MemoryEngine;
use engine::{ApplyBatch, Disk, Engine, EngineKind, EngineOptions, Keyspace, VersionedChange};
use std::cell::Cell;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use types::{EntryId, Generation, PartitionId, Record, RecordKey, RecordKind, Seq, Term};

const KEYS: u64 = 2_100;

fn keyspace(partition: u64) -> Keyspace {
    Keyspace { partition: PartitionId(partition as u32), generation: Generation(1) }
}

fn open(directory: &Path, kind: EngineKind) -> Arc<dyn Engine> {
    engine::open(&directory.join("state"), Some(kind), &EngineOptions { cache_bytes: 1 << 20 }).unwrap()
}

type Content = Vec<(Keyspace, EntryId, Vec<(Bytes, Record)>)>;

fn content(engine: &dyn Engine) -> Content {
    let records = |keyspace| engine.scan(keyspace, RecordKind::User, None, usize::MAX, usize::MAX).unwrap();
    engine.keyspaces().unwrap().into_iter().map(|it| (it, engine.applied(it).unwrap(), records(it))).collect()
}

fn assert_one_store(directory: &Path) {
    let formats = Vec::from_iter(files(directory).into_iter().filter(|file| file.ends_with("format")));
    assert_eq!(formats, [directory.join("state/format")]);
}

struct Stores {
    directory: tempfile::TempDir,
    real: Arc<dyn Engine>,
    model: MemoryEngine,
    seq: Cell<u64>,
}

impl Stores {
    /// Two keyspaces of several pages each, and much garbage.
    fn new(kind: EngineKind) -> Stores {
        let directory = tempfile::tempdir().unwrap();
        let stores =
            Stores { real: open(directory.path(), kind), directory, model: MemoryEngine::default(), seq: Cell::new(0) };
        for value_bytes in [4_000, 10] {
            for first in (0..KEYS).step_by(100) {
                (0..2).for_each(|partition| stores.write(partition, first..first + 100, Some(value_bytes)));
            }
            stores.real.checkpoint().unwrap();
        }
        stores
    }

    fn write(&self, partition: u64, keys: impl Iterator<Item = u64>, value_bytes: Option<usize>) {
        self.seq.set(self.seq.get() + 1);
        let (seq, value) = (Seq(self.seq.get()), value_bytes.map(|bytes| Bytes::from(vec![7; bytes])));
        let change =
            |key| VersionedChange { key: RecordKey::user(format!("{key:05}").into()), value: value.clone(), seq };
        let batch = [ApplyBatch {
            keyspace: keyspace(partition),
            through: EntryId { term: Term(1), seq },
            changes: keys.map(change).collect(),
        }];
        self.real.apply(&batch).unwrap();
        self.model.apply(&batch).unwrap();
    }

    /// Changes keys before and behind the page that is being copied, and in a keyspace that is new.
    fn write_everywhere(&self) {
        for partition in 0..3 {
            let first = self.seq.get() % 40;
            self.write(partition, (first..KEYS + 200).step_by(41), Some(20));
            self.write(partition, (first..KEYS).step_by(43), None);
        }
    }
}

#[test]
fn changes_during_a_compaction_are_kept_and_space_returns() {
    for kind in [EngineKind::Sled, EngineKind::Redb] {
        let stores = Stores::new(kind);
        let (before, pages) = (stores.real.statistics().disk_bytes, Cell::new(0));
        let between_pages = || {
            stores.write_everywhere();
            pages.set(pages.get() + 1);
            Ok(())
        };
        stores.real.compact(&between_pages).unwrap();
        let after = stores.real.statistics();
        assert!(pages.get() >= 6 && after.disk_bytes * 2 < before, "{kind}: {before} bytes, then {after:?}");
        assert_eq!(after.keyspaces, stores.model.statistics().keyspaces);
        assert!(content(&*stores.real) == content(&stores.model), "{kind}");
        stores.write_everywhere();
        stores.real.checkpoint().unwrap();
        drop(stores.real);
        assert!(content(&*open(stores.directory.path(), kind)) == content(&stores.model), "{kind}");
        assert_one_store(stores.directory.path());
    }
}

#[test]
fn a_compaction_that_is_given_up_leaves_the_store_as_it_is() {
    for kind in [EngineKind::Sled, EngineKind::Redb] {
        let stores = Stores::new(kind);
        assert_eq!(stores.real.compact(&|| Err("no room".to_owned())), Err("no room".to_owned()));
        let delete =
            || stores.real.delete(keyspace(0)).and(stores.model.delete(keyspace(0))).map_err(|error| error.to_string());
        assert!(stores.real.compact(&delete).unwrap_err().contains("moving"), "{kind}");
        stores.write(1, 0..10, None);
        assert!(content(&*stores.real) == content(&stores.model), "{kind}");
        assert_one_store(stores.directory.path());
    }
}

#[test]
fn a_store_opens_wherever_version_0_4_has_crashed_in_a_compaction() {
    for kind in [EngineKind::Sled, EngineKind::Redb] {
        let Stores { directory, real, model, .. } = Stores::new(kind);
        drop(real);
        for crashed in [
            "mkdir state.rebuilding; echo half > state.rebuilding/copy",
            "cp -R state state.rebuilt",
            "mv state state.rebuilt; mkdir state.rebuilding",
            "mv state state.rebuilding; cp -R state.rebuilding state.rebuilt",
        ] {
            assert!(Command::new("sh").args(["-ec", crashed]).current_dir(&directory).status().unwrap().success());
            assert!(content(&*open(directory.path(), kind)) == content(&model), "{kind}: {crashed}");
            assert!(!directory.path().join("state.rebuilding").exists());
        }
    }
}

/// Guards against a store that silently moves to another disk.
#[test]
fn a_store_behind_a_link_stays_there() {
    for kind in [EngineKind::Sled, EngineKind::Redb] {
        let Stores { directory, real, model, .. } = Stores::new(kind);
        drop(real);
        let (link, volume) = (directory.path().join("state"), directory.path().join("volume"));
        std::fs::rename(&link, &volume).unwrap();
        std::os::unix::fs::symlink(&volume, &link).unwrap();
        let real = open(directory.path(), kind);
        real.compact(&|| Ok(())).unwrap();
        real.rebuild().unwrap();
        drop(real);
        assert!(content(&*open(directory.path(), kind)) == content(&model), "{kind}");
        assert!(link.is_symlink() && volume.join("format").exists(), "{kind}");
        assert!(directory.path().join("state.replaced/format").exists(), "{kind}: a repair keeps the original");
    }
}

/// Guards against a sound original that is deleted for a copy that is useless.
#[test]
fn the_original_returns_if_its_copy_does_not_open() {
    for kind in [EngineKind::Sled, EngineKind::Redb] {
        let stores = Stores::new(kind);
        let spoil = || {
            stores.write_everywhere();
            std::fs::write(stores.directory.path().join("state/rebuilding/damaged"), "a test says so").unwrap();
            Ok(())
        };
        assert!(stores.real.compact(&spoil).unwrap_err().contains("a test says so"), "{kind}");
        stores.write_everywhere();
        assert!(content(&*stores.real) == content(&stores.model), "{kind}");
        assert_one_store(stores.directory.path());
    }
}

/// 24 MB of long values in three files, of which every fourth one is left.
fn sparse_value_files() -> Stores {
    let stores = Stores::new(EngineKind::Sled);
    for first in (0..1_200).step_by(100) {
        stores.write(0, first..first + 100, Some(20_000));
    }
    stores.write(0, (0..1_200).filter(|key| key % 4 != 0), None);
    stores
}

fn value_bytes(stores: &Stores) -> u64 {
    files(&stores.directory.path().join("state/values")).iter().map(|file| file.metadata().unwrap().len()).sum()
}

/// Guards against a full disk that stays full after deletes, and against one that the remedy fills completely.
#[test]
fn value_files_are_emptied_one_by_one_when_the_disk_is_nearly_full() {
    let stores = sparse_value_files();
    let reclaim = |free_bytes, is_nearly_full| {
        while stores.real.reclaim(Disk { free_bytes, is_nearly_full }).unwrap() {}
        value_bytes(&stores) >> 20
    };
    let before = reclaim(1 << 30, false);
    assert!(before >= 22 && reclaim(100_000, true) == before, "{before}");
    let promised = stores.real.statistics().reclaimable_bytes >> 20;
    assert!(reclaim(6 << 20, true) <= 12);
    let after = reclaim(1 << 30, true);
    assert!((10..=before - after).contains(&promised), "{promised} MiB promised; {before} became {after}");
    assert_eq!(stores.real.statistics().reclaimable_bytes, 0);
    assert!(content(&*stores.real) == content(&stores.model));
    assert_eq!(stores.real.take_damage(), None);
}

/// P3 (damage). Guards against an engine that finds damage and doesn't report it.
#[test]
fn damage_is_reported_wherever_it_is_found() {
    let nearly_full = Disk { free_bytes: 1 << 30, is_nearly_full: true };
    let rot = |file: &Path| std::fs::write(file, vec![0; file.metadata().unwrap().len() as usize]).unwrap();
    let shorten = |file: &Path| std::fs::write(file, "").unwrap();
    let remove = |file: &Path| std::fs::remove_file(file).unwrap();
    type Work<'a> = &'a dyn Fn(&dyn Engine);
    type Spoil<'a> = &'a dyn Fn(&Path);
    let cases: [(Spoil<'_>, Work<'_>); 4] = [
        (&remove, &|_| {}),
        (&shorten, &|_| {}),
        (&rot, &|store| assert!(store.compact(&|| Ok(())).is_err())),
        (&rot, &|store| while store.reclaim(nearly_full).unwrap() {}),
    ];
    for (number, (spoil, work)) in cases.into_iter().enumerate() {
        let Stores { directory, real, .. } = sparse_value_files();
        real.checkpoint().unwrap();
        drop(real);
        let spoiled = files(&directory.path().join("state/values")).remove(1);
        spoil(&spoiled);
        let store = open(directory.path(), EngineKind::Sled);
        work(&*store);
        let found = store.take_damage().unwrap_or_default();
        assert!(found.contains(spoiled.to_str().unwrap()), "case {number}: {found}");
        assert_eq!(store.rebuild().unwrap(), [keyspace(0)]);
    }
}
