//! Keeps the applier from waiting for one read after the other when the data is larger than memory.
//!
//! An engine has to read the pages that a change replaces, and it has only one writer. On a disk that needs half a millisecond
//! per read, that would allow about a thousand changes per second. So several threads read these pages first.

use engine::{ApplyBatch, Engine};
use parking_lot::Mutex;
use std::thread;

const THREADS_MAX: usize = 16;
/// Fewer changes are not worth starting a thread.
const CHANGES_PER_THREAD_MIN: usize = 8;

/// Returns when the records that these batches replace are in memory.
pub(super) fn read_ahead(engine: &dyn Engine, batches: &[ApplyBatch]) {
    let keys = batches.iter().flat_map(|batch| batch.changes.iter().map(|change| (batch.keyspace, &change.key)));
    let threads = (keys.clone().count() / CHANGES_PER_THREAD_MIN).min(THREADS_MAX);
    let keys = Mutex::new(keys);
    // Only `next` runs under the lock.
    let next = || keys.lock().next();
    thread::scope(|scope| {
        for _ in 0..threads {
            let read = || std::iter::from_fn(next).for_each(|(keyspace, key)| engine.warm(keyspace, key));
            // If a thread can't be started, the other threads do its share, or else the applier does.
            let _not_started = thread::Builder::new().name("read-ahead".to_owned()).spawn_scoped(scope, read);
        }
    });
}
