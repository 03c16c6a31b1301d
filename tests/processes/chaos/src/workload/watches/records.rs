//! What the writers and watchers record for the check.

use bytes::Bytes;
use check::watches::{Watch, Write};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;

pub(super) const KEYS: usize = 6;

#[derive(Debug, Default)]
pub(super) struct WatchesWorkload {
    pub(super) prefix: String,
    pub(super) writes: Mutex<Vec<Write>>,
    /// The acknowledged write with the highest version for each key. In the end, the watchers wait for these.
    pub(super) newest: Mutex<BTreeMap<Bytes, Write>>,
    pub(super) heard: Mutex<WatchResults>,
    /// The number of clients that are still writing.
    pub(super) writing: AtomicUsize,
}

/// What all watchers have received.
#[derive(Debug, Default)]
pub(super) struct WatchResults {
    /// Changes of one key without a gap.
    pub(super) pieces: Vec<Watch>,
    /// How many watches were resumed from a cursor.
    pub(super) resumed: u64,
    /// How often a history was no longer available.
    pub(super) started_over: u64,
}
