//! Shared by the tests of engines on disk.

use engine::{Engine, EngineError, EngineKind, EngineOptions};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Makes a test for each engine on disk of functions that take an [`EngineKind`].
macro_rules! test_each_engine {
    ($($(#[$attribute:meta])* $test:ident),* $(,)?) => {
        mod sled {
            $(#[test] $(#[$attribute])* fn $test() { super::$test(engine::EngineKind::Sled); })*
        }
        mod redb {
            $(#[test] $(#[$attribute])* fn $test() { super::$test(engine::EngineKind::Redb); })*
        }
    };
}

pub(crate) fn open(kind: EngineKind, directory: &Path, cache_bytes: u64) -> Result<Arc<dyn Engine>, EngineError> {
    engine::open(directory, Some(kind), &EngineOptions { cache_bytes })
}

/// The files in which an engine keeps its data, below the store's directory.
pub(crate) fn data_files(kind: EngineKind) -> &'static [&'static str] {
    match kind {
        EngineKind::Sled => &["sled/db"],
        EngineKind::Redb => &["redb/pages", "redb/checksums"],
    }
}

/// Held by tests that write a lot. All stores of a process share sled's threads, which can deadlock when several stores
/// write at once. A server has only one store.
pub(crate) fn one_busy_store(kind: EngineKind) -> Option<MutexGuard<'static, ()>> {
    static BUSY: Mutex<()> = Mutex::new(());
    (kind == EngineKind::Sled).then(|| BUSY.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Copies a directory, even if its files are open. Replaces `to`.
pub(crate) fn copy(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    fs::create_dir_all(to).unwrap();
    for file in files(from) {
        let target = to.join(file.strip_prefix(from).unwrap());
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::copy(file, target).unwrap();
    }
    if from.join("sled").exists() {
        // Sled needs this directory, even if it is empty.
        fs::create_dir_all(to.join("sled/blobs")).unwrap();
    }
}

/// All files below a directory, sorted.
pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.extend(files(&path));
        } else {
            all.push(path);
        }
    }
    all.sort();
    all
}
