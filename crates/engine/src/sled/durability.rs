//! Syncs sled's log, and moves the [marker](super::durable_marker) that says how far it is durable.
//!
//! Each segment's header names an LSN that sled believes to be stable. Once the header is written, sled overwrites or cuts
//! off the segments that the log up to this LSN has made useless. So the write of a header doesn't return to sled before
//! the file is synced and the marker has reached that LSN.
//!
//! # Invariant
//!
//! Sled only gives up segments from before the marker's. So after a power cut, the log is valid up to its first gap after
//! the marker, whatever the headers say.

use super::durable_marker::{DurableMarker, MarkerFile};
use super::log_format::{LogSegmentHeader, SEGMENT_BYTES, read_header};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// Whether sled's writes reach [`after_write`]. On other systems, sled syncs each write itself.
pub(super) const IS_HOOKED: bool = cfg!(target_os = "linux");

/// The open stores of this process.
static STORES: Mutex<Vec<(FileId, Weak<Durability>)>> = Mutex::new(Vec::new());

/// Device and inode.
type FileId = (u64, u64);

/// Makes one store's log durable.
#[derive(Debug)]
pub(super) struct Durability {
    /// Opened before the first write, so that no write error is missed.
    file: File,
    /// The LSN up to which the newest snapshot reaches. The next start replays the log from there.
    snapshot_lsn: Option<i64>,
    /// Allows one sync at a time. After a failure it holds the error's code, because a sync is never retried.
    marker_file: Mutex<Result<MarkerFile, i32>>,
}

impl Durability {
    /// From now on, sled's writes to `file` move the marker.
    pub(super) fn begin(file: File, marker_file: MarkerFile, snapshot_lsn: Option<i64>) -> io::Result<Arc<Durability>> {
        let id = file_id(&file)?;
        let durability = Arc::new(Durability { file, snapshot_lsn, marker_file: Mutex::new(Ok(marker_file)) });
        let mut stores = STORES.lock().unwrap_or_else(PoisonError::into_inner);
        stores.retain(|(other, store)| *other != id && store.strong_count() > 0);
        stores.push((id, Arc::downgrade(&durability)));
        Ok(durability)
    }

    /// Sled's file.
    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Whether the store has ever had a marker.
    pub(super) fn has_marker(&self) -> bool {
        self.marker_file.lock().is_ok_and(|file| file.as_ref().is_ok_and(|file| !file.is_empty()))
    }

    /// Calls `read` with the newest marker, which doesn't change meanwhile. `None` after a failure.
    pub(super) fn with_marker<T>(&self, read: impl FnOnce(&DurableMarker) -> T) -> Option<T> {
        let state = self.marker_file.lock().unwrap_or_else(PoisonError::into_inner);
        state.as_ref().ok().map(|marker_file| read(marker_file.newest()))
    }

    /// Makes the log durable up to `written_lsn`, which sled must have written before this call.
    pub(super) fn sync_through(&self, written_lsn: i64) -> io::Result<()> {
        let mut state = self.marker_file.lock().unwrap_or_else(PoisonError::into_inner);
        let marker_file = state.as_mut().map_err(|code| io::Error::from_raw_os_error(*code))?;
        let stable_lsn = written_lsn.max(marker_file.newest().stable_lsn);
        let marker = DurableMarker { stable_lsn, snapshot_lsn: self.snapshot_lsn, limits_reuse: IS_HOOKED };
        let synced = self.file.sync_data().and_then(|()| marker_file.write(&marker));
        if let Err(error) = &synced {
            *state = Err(error.raw_os_error().unwrap_or(rustix::io::Errno::IO.raw_os_error()));
        }
        synced
    }
}

/// Sled has written to `file` at `offset`, and waits. Only a segment's header needs a sync.
#[cfg_attr(not(target_os = "linux"), allow(dead_code))]
pub(super) fn after_write(file: &File, offset: u64) -> io::Result<()> {
    let id = file_id(file)?;
    let stores = STORES.lock().unwrap_or_else(PoisonError::into_inner);
    let store = stores.iter().find(|(other, _)| *other == id).and_then(|(_, store)| store.upgrade());
    drop(stores);
    // A caller that isn't one of our stores gets more than it asked for.
    let Some(store) = store else { return file.sync_data() };
    if !offset.is_multiple_of(SEGMENT_BYTES as u64) {
        return Ok(());
    }
    match read_header(file, offset)? {
        LogSegmentHeader::Used { stable_lsn, .. } => store.sync_through(stable_lsn),
        LogSegmentHeader::Free | LogSegmentHeader::Damaged => Err(io::ErrorKind::InvalidData.into()),
    }
}

fn file_id(file: &File) -> io::Result<FileId> {
    file.metadata().map(|metadata| (metadata.dev(), metadata.ino()))
}
