//! The files of a store on sled.
//!
//! ```text
//! checkpoint   how far sled's log is durable
//! replay/      only while the store is being opened
//! sled/        sled's own files
//! values/      long values, in format 2
//! ```
//!
//! [`store_directory`](crate::store_directory) explains the others.

use crate::store_directory::{Contents, StoreDirectory, StoreFormat, sync_file};
use crate::{EngineError, EngineKind};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

static FORMAT: StoreFormat = StoreFormat {
    engine: EngineKind::Sled,
    names: &["ringleader engine sled 1", "ringleader engine sled 2"],
    files: &["db", "conf"],
};

/// A store's directory. It stays locked as long as this value lives.
#[derive(Debug)]
pub(super) struct Directory(StoreDirectory);

impl Directory {
    /// Locks `path`. Creates it if it doesn't exist.
    pub(super) fn lock(path: &Path) -> Result<Directory, EngineError> {
        StoreDirectory::lock(path, &FORMAT).map(Directory)
    }

    /// See [`StoreDirectory::step_aside`].
    pub(super) fn step_aside(&mut self, place: &Path) {
        self.0.step_aside(place);
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    /// The directory with sled's files.
    pub(super) fn sled(&self) -> PathBuf {
        self.0.folder()
    }

    /// Sled's only data file.
    pub(super) fn sled_file(&self) -> PathBuf {
        self.sled().join("db")
    }

    pub(super) fn values(&self) -> PathBuf {
        self.path().join("values")
    }

    /// See [`StoreDirectory::raise_format`].
    pub(super) fn raise_format(&self) -> Result<(), EngineError> {
        self.0.raise_format()
    }

    /// The file that remembers the last checkpoint.
    pub(super) fn marker_file(&self) -> PathBuf {
        self.path().join("checkpoint")
    }

    /// See [`StoreDirectory::prepare`].
    pub(super) fn prepare(&self) -> Result<Contents, EngineError> {
        self.0.prepare()
    }

    /// See [`StoreDirectory::complete`].
    pub(super) fn complete(&self) -> Result<(), EngineError> {
        self.0.complete()
    }

    /// Makes the names of sled's files durable, and the file that sled writes without an fsync.
    pub(super) fn sync(&self) -> Result<(), EngineError> {
        sync_file(&self.sled().join("conf"))?;
        self.0.sync()
    }

    /// See [`StoreDirectory::verify_format`].
    pub(super) fn verify_format(&self) -> Result<(), EngineError> {
        self.0.verify_format()
    }

    /// Sled's snapshots, by the LSN up to which they reach.
    pub(super) fn snapshots(&self) -> Result<BTreeMap<i64, PathBuf>, EngineError> {
        let sled = self.sled();
        let mut snapshots = BTreeMap::new();
        for entry in fs::read_dir(&sled).map_err(EngineError::io("list", &sled))? {
            let path = entry.map_err(EngineError::io("list", &sled))?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if let Some(lsn) = name.strip_prefix("snap.") {
                let lsn = i64::from_str_radix(lsn, 16).map_err(|_| {
                    EngineError::corrupt(format!("{} isn't a valid name of a snapshot", path.display()))
                })?;
                snapshots.insert(lsn, path);
            }
        }
        Ok(snapshots)
    }

    /// Removes what remains of a snapshot that sled was writing when it crashed. Sled would mistake it for the newest
    /// snapshot and refuse to open.
    pub(super) fn remove_unfinished_snapshots(&self) -> Result<(), EngineError> {
        let sled = self.sled();
        for file in fs::read_dir(&sled).map_err(EngineError::io("list", &sled))? {
            let path = file.map_err(EngineError::io("list", &sled))?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if name.starts_with("snap.") && name.ends_with(".generating") {
                tracing::info!(file = %path.display(), "removing a snapshot that a crash left unfinished");
                fs::remove_file(&path).map_err(EngineError::io("remove", &path))?;
            }
        }
        sync_file(&sled)
    }
}
