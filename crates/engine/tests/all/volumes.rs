//! P63 (honest repairs): stores that have a folder on a volume of its own.

use crate::support::{files, open};
use engine::{ApplyBatch, Engine, EngineKind, Keyspace, StoreVolumes, VersionedChange};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use types::{EntryId, Generation, PartitionId, RecordKey, Seq, Term};

const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(0), generation: Generation(1) };
const LAYOUTS: [(EngineKind, &str); 3] =
    [(EngineKind::Sled, "values"), (EngineKind::Sled, "sled"), (EngineKind::Redb, "redb")];

/// A store with one long value. Its volume also has a file of the operator's.
struct LinkedStore {
    kind: EngineKind,
    state: PathBuf,
    link: PathBuf,
    volume: PathBuf,
    root: tempfile::TempDir,
}

impl LinkedStore {
    fn new((kind, folder): (EngineKind, &str)) -> LinkedStore {
        let root = tempfile::tempdir().unwrap();
        let (state, volume) = (root.path().join("state"), root.path().join("volume"));
        [&state, &volume].iter().for_each(|path| fs::create_dir(path).unwrap());
        fs::write(volume.join("notes"), "not the store's").unwrap();
        std::os::unix::fs::symlink(&volume, state.join(folder)).unwrap();
        let linked = LinkedStore { kind, link: state.join(folder), state, volume, root };
        let changes = vec![VersionedChange { key: key(), value: Some(vec![7; 9_000].into()), seq: Seq(1) }];
        let (store, through) = (linked.open(), EntryId { term: Term(1), seq: Seq(1) });
        store.apply(&[ApplyBatch { keyspace: KEYSPACE, through, changes }]).unwrap();
        store.checkpoint().unwrap();
        linked
    }

    fn open(&self) -> Arc<dyn Engine> {
        open(self.kind, &self.state, 1 << 20).unwrap()
    }

    /// `asides` is the number of other stores that should have files on the volume.
    fn assert_layout(&self, asides: usize) {
        let entries = Vec::from_iter(self.volume.read_dir().unwrap().map(|entry| entry.unwrap().file_name()));
        let found = entries.iter().filter(|name| name.to_string_lossy().starts_with("aside-")).count();
        assert_eq!((found, fs::read_link(&self.link).unwrap()), (asides, self.volume.clone()), "{entries:?}");
        assert!(self.volume.join("notes").exists());
    }
}

fn key() -> RecordKey {
    RecordKey::user("long".into())
}

fn has_value(store: &dyn Engine) -> bool {
    store.get(KEYSPACE, &key()).unwrap().is_some_and(|record| record.value == vec![7; 9_000])
}

/// Guards against a copy that fails on such a folder, that takes it to another disk, or that deletes the operator's files.
#[test]
fn each_folder_stays_on_its_volume() {
    for layout in LAYOUTS {
        let linked = LinkedStore::new(layout);
        let StoreVolumes { tree, long_values } = StoreVolumes::of(&linked.state);
        assert_eq!(if layout.1 == "values" { long_values } else { tree }, linked.link);
        let store = linked.open();
        store.compact(&|| Ok(())).unwrap();
        linked.assert_layout(0);
        assert_eq!(store.rebuild().unwrap(), []);
        drop(store);
        let store = linked.open();
        assert!(has_value(&*store) && engine::was_rebuilt(&linked.state) && store.setback().is_none(), "{layout:?}");
        linked.assert_layout(1);
        assert!(!files(&linked.root.path().join("state.replaced").join(layout.1)).is_empty());
        store.remove_replaced().unwrap();
        linked.assert_layout(0);
        drop(store);

        let copy = linked.root.path().join("copy");
        engine::copy_files(&linked.state, &copy).unwrap();
        assert!(has_value(&*open(layout.0, &copy, 1 << 20).unwrap()));
        engine::quarantine(&linked.state).unwrap();
        assert!(!has_value(&*linked.open()));
        linked.assert_layout(1);
    }
}

/// Guards against a repair that counts as done although the original is back.
#[test]
fn a_copy_that_does_not_open_is_no_repair() {
    for layout in LAYOUTS {
        let linked = LinkedStore::new(layout);
        linked.open().rebuild().unwrap();
        fs::write(linked.state.join("rebuilt/damaged"), "a test says so").unwrap();
        let store = linked.open();
        assert!(has_value(&*store) && !engine::was_rebuilt(&linked.state), "{layout:?}");
        assert!(store.setback().is_some_and(|why| why.contains("a test says so")));
        linked.assert_layout(0);
    }
}
