//! The cache of records in front of an engine.

use bytes::Bytes;
use doubles::MemoryEngine;
use engine::{ApplyBatch, CachedEngine, Engine, EngineError, Keyspace, Selection, Statistics, VersionedChange};
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use types::{EntryId, Generation, PartitionId, Record, RecordKey, Seq, Term};

const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(1), generation: Generation(1) };

/// An engine that calls `on_read` after it has read a record, and before it returns that record.
struct ObservedEngine<F> {
    inner: MemoryEngine,
    on_read: F,
}

impl<F: Fn() + Send + Sync> Engine for ObservedEngine<F> {
    fn get(&self, keyspace: Keyspace, key: &RecordKey) -> Result<Option<Record>, EngineError> {
        let record = self.inner.get(keyspace, key);
        (self.on_read)();
        record
    }

    fn applied(&self, keyspace: Keyspace) -> Result<EntryId, EngineError> {
        self.inner.applied(keyspace)
    }

    fn apply(&self, batches: &[ApplyBatch]) -> Result<(), EngineError> {
        self.inner.apply(batches)
    }

    fn select(&self, keyspace: Keyspace, selection: &Selection) -> Result<Vec<(Bytes, Record)>, EngineError> {
        self.inner.select(keyspace, selection)
    }

    fn keyspaces(&self) -> Result<Vec<Keyspace>, EngineError> {
        self.inner.keyspaces()
    }

    fn delete_step(&self, keyspace: Keyspace) -> Result<bool, EngineError> {
        self.inner.delete_step(keyspace)
    }

    fn checkpoint(&self) -> Result<(), EngineError> {
        self.inner.checkpoint()
    }

    fn statistics(&self) -> Statistics {
        self.inner.statistics()
    }
}

/// A cache that calls `on_miss` whenever it has had to read from its engine.
fn cache(on_miss: impl Fn() + Send + Sync) -> impl Engine {
    CachedEngine::new(ObservedEngine { inner: MemoryEngine::new(), on_read: on_miss }, 1 << 20)
}

fn counting_cache(misses: &AtomicUsize) -> impl Engine {
    cache(move || {
        misses.fetch_add(1, Ordering::Relaxed);
    })
}

fn key(number: u32) -> RecordKey {
    RecordKey::user(number.to_string().into())
}

/// Writes these versions of a key in one call.
fn write(engine: &impl Engine, key: &RecordKey, versions: &[u64]) {
    let change = |seq: &u64| VersionedChange { key: key.clone(), value: Some("v".into()), seq: Seq(*seq) };
    let through = EntryId { term: Term(1), seq: Seq(*versions.last().unwrap()) };
    let changes = versions.iter().map(change).collect();
    engine.apply(&[ApplyBatch { keyspace: KEYSPACE, through, changes }]).unwrap();
}

/// Reads the whole record, and returns its version.
fn read(engine: &impl Engine, key: &RecordKey) -> Option<u64> {
    engine.get(KEYSPACE, key).unwrap().map(|record| record.seq.0)
}

/// Guards against a slow read that puts an old value into the cache, where every later read would find it.
#[test]
fn a_read_that_a_write_overtakes_is_not_cached() {
    let has_read = Barrier::new(2);
    let has_written = Barrier::new(2);
    let is_first_miss = AtomicBool::new(true);
    let engine = cache(|| {
        if is_first_miss.swap(false, Ordering::Relaxed) {
            has_read.wait();
            has_written.wait();
        }
    });
    write(&engine, &key(0), &[1]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            has_read.wait();
            write(&engine, &key(0), &[2]);
            has_written.wait();
        });
        assert_eq!(read(&engine, &key(0)), Some(1));
    });
    assert_eq!(read(&engine, &key(0)), Some(2));
}

/// Guards against stale records after each kind of write.
#[test]
fn the_cache_follows_every_write() {
    let misses = AtomicUsize::new(0);
    let engine = counting_cache(&misses);
    assert_eq!(read(&engine, &key(0)), None);
    write(&engine, &key(0), &[1]);
    assert_eq!(read(&engine, &key(0)), Some(1));
    write(&engine, &key(0), &[2, 3]);
    assert_eq!(read(&engine, &key(0)), Some(3));
    assert_eq!(misses.load(Ordering::Relaxed), 1, "the record was in use, so it stays cached");
    let loaded = vec![(key(0), Record { seq: Seq(4), value: "v".into() })];
    engine.load(KEYSPACE, loaded, EntryId { term: Term(1), seq: Seq(4) }).unwrap();
    assert_eq!(read(&engine, &key(0)), Some(4));
    engine.delete(KEYSPACE).unwrap();
    assert_eq!(read(&engine, &key(0)), None);
}

/// Guards against a version that passes for a record with an empty value, against a stale version, and against values
/// that take the cache although only their versions are asked for.
#[test]
fn a_version_is_cached_without_its_value() {
    let misses = AtomicUsize::new(0);
    let engine = counting_cache(&misses);
    assert_eq!(engine.version(KEYSPACE, &key(0)).unwrap(), None);
    write(&engine, &key(0), &[1, 2]);
    assert_eq!(engine.version(KEYSPACE, &key(0)).unwrap(), Some(Seq(2)));
    assert_eq!(misses.load(Ordering::Relaxed), 1, "the version is cached");
    assert!(!engine.has_cached(KEYSPACE, &key(0)));

    assert_eq!(engine.get(KEYSPACE, &key(0)).unwrap().unwrap().value, "v");
    write(&engine, &key(0), &[3]);
    assert_eq!(engine.version(KEYSPACE, &key(0)).unwrap(), Some(Seq(3)));
    assert_eq!(misses.load(Ordering::Relaxed), 2, "only the value had to be read");
    assert!(engine.has_cached(KEYSPACE, &key(0)));
}

/// Guards against a cache that grows with the data.
#[test]
fn the_cache_keeps_its_size() {
    // The cache has 16 stripes, and one keyspace uses only one of them.
    let engine = CachedEngine::new(MemoryEngine::new(), 16 * 10_000);
    for number in 0..500 {
        write(&engine, &key(number), &[1]);
        read(&engine, &key(number));
    }
    assert!((5_000..11_000).contains(&engine.statistics().memory_bytes));
}
