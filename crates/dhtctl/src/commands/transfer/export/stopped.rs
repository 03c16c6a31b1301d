//! `export --from-dir`: the keys in the data directories of stopped storage nodes.

use crate::terminal::output::{self, counted};
use bytes::Bytes;
use daemon::{Exit, Failure};
use restore::key_lines::KeyLine;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};
use storaged::{StoppedNode, StoredKey, StoredKeys};
use tempfile::TempDir;
use types::Lifetime;

pub(super) struct StoppedCluster {
    keys: StoredKeys,
    /// Has the copies that `keys` reads, so it is dropped later.
    _scratch: TempDir,
    prefix: Bytes,
    pub(super) after: Bytes,
    expired: usize,
}

impl StoppedCluster {
    pub(super) fn open(directories: &[PathBuf], prefix: Bytes) -> Result<StoppedCluster, Failure> {
        let nodes = directories.iter().map(|path| StoppedNode::open(path)).collect::<Result<_, _>>()?;
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let scratch = tempfile::Builder::new().prefix("ringleader-export-").permissions(private).tempdir();
        let scratch =
            scratch.map_err(|error| Failure::unavailable(format!("no temporary directory: {error}; set TMPDIR")))?;
        let keys = StoredKeys::read(nodes, scratch.path())?;
        Ok(StoppedCluster { keys, _scratch: scratch, prefix, after: Bytes::new(), expired: 0 })
    }

    pub(super) fn cluster(&self) -> types::ClusterId {
        self.keys.cluster
    }

    pub(super) fn next(&mut self) -> Result<Option<KeyLine>, Failure> {
        while let Some(StoredKey { key, value, lifetime }) = self.keys.next_key()? {
            if key <= self.after || !key.starts_with(&self.prefix) {
                continue;
            }
            let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
            if matches!(lifetime, Some(Lifetime::Until(end_ms)) if end_ms <= now_ms) {
                self.expired += 1;
                continue;
            }
            let lifetime = lifetime.map(|lifetime| lifetime.left_at(now_ms));
            return Ok(Some(KeyLine { key, value: Some(value), lifetime, version: None }));
        }
        Ok(None)
    }

    /// After the last key.
    ///
    /// # Errors
    /// If the export may lack acknowledged writes.
    pub(super) fn finish(&self) -> Result<(), Failure> {
        if self.expired > 0 {
            output::note(&format!(
                "left out {} whose TTL is over by this machine's clock",
                counted(self.expired, "key")
            ));
        }
        let doubtful = &self.keys.without_majority;
        if doubtful.is_empty() {
            return Ok(());
        }
        let names: Vec<String> = doubtful.iter().map(ToString::to_string).collect();
        let why = format!(
            "the export has all that these directories have, but may lack writes to {} without a majority of their replicas \
             here; add more directories with --from-dir if you can: {}",
            counted(names.len(), "partition"),
            names.join(", ")
        );
        Err(Failure::new(Exit::Unknown, why))
    }
}
