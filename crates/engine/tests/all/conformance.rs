//! Runs [`doubles::conformance`] on every engine.

use crate::support::one_busy_store;
use doubles::{FaultyEngine, MemoryEngine};
use engine::{CachedEngine, EngineKind, EngineOptions, RedbEngine, SledEngine};
use std::path::PathBuf;

/// Less than a few pages, so that mistakes show which only happen when pages are read back from disk.
const ALMOST_NO_CACHE: EngineOptions = EngineOptions { cache_bytes: 64 << 10 };

/// Gives a new path each time.
fn paths(directory: &tempfile::TempDir) -> impl FnMut() -> PathBuf {
    let mut numbers = 0..;
    move || directory.path().join(numbers.next().unwrap().to_string())
}

#[test]
fn memory() {
    doubles::conformance::check(MemoryEngine::new);
}

#[test]
fn faulty_while_it_does_not_fail() {
    doubles::conformance::check(|| FaultyEngine::new(MemoryEngine::new()));
}

#[test]
fn cached() {
    doubles::conformance::check(|| CachedEngine::new(MemoryEngine::new(), 64 << 10));
}

#[test]
fn sled() {
    let _alone = one_busy_store(EngineKind::Sled);
    let directory = tempfile::tempdir().unwrap();
    let mut path = paths(&directory);
    doubles::conformance::check(|| SledEngine::open(&path(), &EngineOptions::default()).unwrap());
}

#[test]
fn sled_almost_without_a_cache() {
    let _alone = one_busy_store(EngineKind::Sled);
    let directory = tempfile::tempdir().unwrap();
    let mut path = paths(&directory);
    doubles::conformance::check(|| SledEngine::open(&path(), &ALMOST_NO_CACHE).unwrap());
}

#[test]
fn redb() {
    let directory = tempfile::tempdir().unwrap();
    let mut path = paths(&directory);
    doubles::conformance::check(|| RedbEngine::open(&path(), &EngineOptions::default()).unwrap());
}

#[test]
fn redb_almost_without_a_cache() {
    let directory = tempfile::tempdir().unwrap();
    let mut path = paths(&directory);
    doubles::conformance::check(|| RedbEngine::open(&path(), &ALMOST_NO_CACHE).unwrap());
}
