//! Compaction of a store that is in use, compared with the engine in memory.

use bytes::Bytes;
use engine::{ApplyBatch, Engine, EngineKind, EngineOptions, Keyspace, MemoryEngine, VersionedChange};
use std::cell::Cell;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use types::{EntryId, Generation, PartitionId, Record, RecordKey, RecordKind, Seq, Term};

const KEYS: u64 = 1_500;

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
        assert_eq!(stores.directory.path().read_dir().unwrap().count(), 1, "{kind}: a second store is left");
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
        assert_eq!(stores.directory.path().read_dir().unwrap().count(), 1, "{kind}: the copy is left");
    }
}

#[test]
fn a_start_after_a_crash_finds_a_whole_store_between_all_renames() {
    for kind in [EngineKind::Sled, EngineKind::Redb] {
        let Stores { directory, real, model, .. } = Stores::new(kind);
        drop(real);
        for crashed in [
            "mkdir state.rebuilding; echo half > state.rebuilding/copy",
            "cp -R state state.rebuilt",
            "mv state state.rebuilt; mkdir state.rebuilding",
        ] {
            assert!(Command::new("sh").args(["-ec", crashed]).current_dir(&directory).status().unwrap().success());
            assert!(content(&*open(directory.path(), kind)) == content(&model), "{kind}: {crashed}");
            assert!(!directory.path().join("state.rebuilding").exists());
        }
    }
}
