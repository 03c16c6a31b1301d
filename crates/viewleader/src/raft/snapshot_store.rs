//! The last snapshot: a small file, and its content in memory, ready to be sent to other members.
//!
//! # Invariants
//!
//! - The file is replaced atomically. After a crash, there is either the old snapshot or the new one.
//! - An older snapshot never replaces a newer one.
//! - A damaged file is an error. It must not count as a missing snapshot, because the log before it is purged.

use super::codec;
use super::group_types::{Meta, Snapshot};
use super::messages::SnapshotLabel;
use crate::Error;
use daemon::DataDirectory;
use daemon::data_directory::sync_directory;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};
use types::ProtocolLevel;

const FILE: &str = "snapshot";
/// The name of the file while it is being written.
const NEW_FILE: &str = "snapshot.new";

/// The content of the file.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Stored {
    pub(super) label: SnapshotLabel,
    /// An encoded [`viewcore::Snapshot`]. The same bytes are sent to other members.
    pub(super) data: Vec<u8>,
}

impl Stored {
    fn index(&self) -> Option<u64> {
        self.label.last_log.map(|id| id.index)
    }
}

/// The index of the last entry in the snapshot on disk, or why a newer one could not be written.
#[derive(Clone)]
pub(super) struct DurableSnapshot(pub(super) watch::Receiver<Result<Option<u64>, String>>);

impl DurableSnapshot {
    pub(super) fn index(&self) -> Option<u64> {
        self.0.borrow().clone().unwrap_or_default()
    }

    /// Waits until the snapshot on disk contains the entry at `index`.
    pub(super) async fn wait_for(&mut self, index: u64) -> io::Result<()> {
        match self.0.wait_for(|stored| !stored.as_ref().is_ok_and(|stored| *stored < Some(index))).await {
            Ok(stored) => stored.clone().map(drop).map_err(io::Error::other),
            Err(stopped) => Err(io::Error::other(stopped)),
        }
    }
}

/// The last snapshot of one member. Clones share it.
#[derive(Clone)]
pub(super) struct SnapshotStore {
    directory: Arc<DataDirectory>,
    /// Locked while writing, because openraft may build a snapshot and install another one at the same time.
    last: Arc<Mutex<Option<Stored>>>,
    durable: watch::Sender<Result<Option<u64>, String>>,
}

impl SnapshotStore {
    /// Reads the last snapshot.
    pub(super) fn open(
        directory: Arc<DataDirectory>,
    ) -> Result<(SnapshotStore, Option<(Meta, viewcore::Snapshot)>), Error> {
        finish_writing(&directory)?;
        let damaged = |reason: String| Error::Snapshot { path: directory.path().join(FILE), reason };
        let stored: Option<Stored> = match directory.read_small(FILE) {
            Ok(None) => None,
            Ok(Some(bytes)) => Some(codec::decode(&bytes).map_err(|error| damaged(error.to_string()))?),
            Err(daemon::Error::Corrupt { path, reason }) => {
                return Err(Error::Snapshot { path, reason: reason.into() });
            }
            Err(error) => return Err(error.into()),
        };
        let content = match &stored {
            None => None,
            Some(stored) => {
                let content = viewcore::Snapshot::decode(&stored.data).map_err(|error| damaged(error.to_string()))?;
                Some((stored.label.clone().into(), content))
            }
        };
        let durable = watch::Sender::new(Ok(stored.as_ref().and_then(Stored::index)));
        Ok((SnapshotStore { directory, last: Arc::new(Mutex::new(stored)), durable }, content))
    }

    /// Returns a handle that follows which snapshot is on disk.
    pub(super) fn durable(&self) -> DurableSnapshot {
        DurableSnapshot(self.durable.subscribe())
    }

    /// The error for a snapshot that is missing or too old.
    pub(super) fn unusable(&self, reason: String) -> Error {
        Error::Snapshot { path: self.directory.path().join(FILE), reason }
    }

    /// Stores a snapshot durably, unless there is a newer one. P83 (protocol level): first marks the directory with its `level`.
    pub(super) async fn store(&self, meta: Meta, level: ProtocolLevel, data: Vec<u8>) -> io::Result<()> {
        let failed = |why: String| {
            self.durable.send_modify(|durable| *durable = Err(why.clone()));
            io::Error::other(why)
        };
        let mut last = self.last.lock().await;
        if last.as_ref().is_some_and(|last| last.label.last_log > meta.last_log_id) {
            return Ok(());
        }
        let stored = Stored { label: meta.into(), data };
        let bytes = match codec::encode(&stored) {
            Ok(bytes) => bytes,
            Err(error) => return Err(failed(error.to_string())),
        };
        let directory = self.directory.clone();
        let write = move || directory.raise_level(level).and_then(|()| directory.write_small(FILE, &bytes));
        match tokio::task::spawn_blocking(write).await {
            Ok(Ok(())) => {
                self.durable.send_modify(|durable| *durable = Ok(stored.index()));
                *last = Some(stored);
                Ok(())
            }
            Ok(Err(error)) => Err(failed(error.to_string())),
            Err(error) => Err(failed(error.to_string())),
        }
    }

    /// The last snapshot in openraft's format.
    pub(super) async fn last(&self) -> Option<Snapshot> {
        let last = self.last.lock().await;
        last.as_ref().map(|last| Snapshot { meta: last.label.clone().into(), snapshot: last.data.clone() })
    }
}

/// Puts a snapshot in place that was written completely before a crash: version 0.2 may have purged the log for it.
///
/// Also syncs the directory. A killed process may have renamed a file without syncing, and a power cut must not bring the older
/// file back once this process relies on the newer one.
fn finish_writing(directory: &DataDirectory) -> Result<(), daemon::Error> {
    // An incomplete file has a wrong checksum.
    if let Ok(Some(_)) = directory.read_small(NEW_FILE) {
        let (new, path) = (directory.path().join(NEW_FILE), directory.path().join(FILE));
        let replaced =
            std::fs::File::open(&new).and_then(|file| file.sync_all()).and_then(|()| std::fs::rename(&new, &path));
        replaced.map_err(|source| daemon::Error::Io { action: "replace", path, source })?;
    }
    sync_directory(directory.path())
}
