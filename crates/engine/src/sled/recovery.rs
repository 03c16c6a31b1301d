//! Brings sled's files into a state that sled can open safely, also if the power fails again meanwhile.
//!
//! 1. What [`log_check`](super::log_check) has found to be useless is removed from the log.
//! 2. Sled replays the log and writes a snapshot.
//!
//! In step 2, sled would rename its new snapshot, delete the old one, and erase the segments that only the old one needs,
//! all without syncing the directory. So it replays in a scratch directory, where it stops before it erases them. Its real
//! start then finds a durable snapshot, and nothing to replay.

use super::directory::Directory;
use super::durable_marker::{DurableMarker, MarkerFile};
use super::failure::sled_error;
use super::log_check::{LogRepair, check_log};
use super::log_format::{SEGMENT_BYTES, SEGMENT_HEADER_BYTES, encode_header};
use crate::store_directory::sync_file;
use crate::{EngineError, EngineOptions};
use ::sled::Db;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;
use std::time::{Duration, Instant};

/// Recovers a store that has been open before. `file` is sled's file.
///
/// # Errors
/// [`EngineError::Corrupt`] with the place of the damage, [`EngineError::Io`].
pub(super) fn recover(directory: &Directory, file: &File, marker_file: &mut MarkerFile) -> Result<(), EngineError> {
    let repair = check_log(directory, file, marker_file.newest())?;
    repair_log(file, marker_file, &repair).map_err(EngineError::io("write", directory.sled_file()))?;
    replay(directory)
}

fn repair_log(file: &File, marker_file: &mut MarkerFile, repair: &LogRepair) -> io::Result<()> {
    if repair.durable_lsn < marker_file.newest().stable_lsn {
        marker_file.write(&DurableMarker { stable_lsn: repair.durable_lsn, ..*marker_file.newest() })?;
    }
    // Sled looks for the end of the log from the highest LSN that a header calls stable.
    if let Some((lsn, offset)) = repair.last_durable_segment {
        file.write_all_at(&encode_header(lsn, repair.durable_lsn), offset)?;
    }
    for offset in &repair.useless_segments {
        file.write_all_at(&[0; SEGMENT_HEADER_BYTES], *offset)?;
    }
    // This also covers what a killed process has left in the page cache. The new snapshot will refer to it.
    file.sync_data()
}

fn replay(directory: &Directory) -> Result<(), EngineError> {
    let scratch = directory.path().join("replay");
    let before = directory.snapshots()?;
    let prepare = || {
        if scratch.exists() {
            fs::remove_dir_all(&scratch)?;
        }
        fs::create_dir(&scratch)?;
        let snapshot = before.last_key_value().and_then(|(_, path)| path.file_name());
        for name in ["db".as_ref(), "conf".as_ref()].into_iter().chain(snapshot) {
            symlink(Path::new("../sled").join(name), scratch.join(name))?;
        }
        // Sled lists this directory right after it has written the snapshot. A file in its place stops it there.
        File::create(scratch.join("blobs")).map(drop)
    };
    prepare().map_err(EngineError::io("create", &scratch))?;
    match open_sled(&scratch, &EngineOptions::default()) {
        Err(::sled::Error::Io(error)) if error.kind() == ErrorKind::NotADirectory => {}
        Err(error) => return Err(sled_error("open", &directory.sled_file(), error)),
        Ok(_) => return Err(EngineError::corrupt(format!("{} has no log", directory.sled_file().display()))),
    }
    keep_snapshot(&scratch, &directory.sled()).map_err(EngineError::io("write a snapshot to", directory.sled()))?;
    sync_file(&directory.sled())?;
    for old in directory.snapshots()?.values().rev().skip(1) {
        fs::remove_file(old).map_err(EngineError::io("remove", old))?;
    }
    fs::remove_dir_all(&scratch).map_err(EngineError::io("remove", &scratch))
}

/// Copies the new snapshot, if there is one. A rename between two directories could be half lost.
fn keep_snapshot(scratch: &Path, sled: &Path) -> io::Result<()> {
    for entry in fs::read_dir(scratch)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with("snap.") && entry.file_type()?.is_file() {
            let unfinished = sled.join(format!("{name}.generating"));
            let mut copy = File::create(&unfinished)?;
            copy.write_all(&fs::read(entry.path())?)?;
            copy.sync_all()?;
            fs::rename(unfinished, sled.join(name))?;
        }
    }
    Ok(())
}

/// Opens sled itself. Sled's threads keep its own lock for a moment after an engine is dropped. We hold the directory's
/// lock, so it is safe to wait.
pub(super) fn open_sled(folder: &Path, options: &EngineOptions) -> ::sled::Result<Db> {
    let config = ::sled::Config::new()
        .path(folder)
        .segment_size(SEGMENT_BYTES)
        .cache_capacity(options.cache_bytes / MEMORY_PER_CACHED_BYTE)
        .flush_every_ms(None)
        .use_compression(false);
    // On a thread of its own: sled allocates 28 MiB of zeros when it opens, and uses little of them. A new thread gets
    // memory that is zero already, and what is never written takes no room.
    let open = || {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("sled-open".to_owned());
            let opened = thread.spawn_scoped(scope, || config.open())?.join();
            opened.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    };
    let begun = Instant::now();
    loop {
        match open() {
            Err(::sled::Error::Io(error))
                if error.to_string().contains("could not acquire lock") && begun.elapsed() < RELEASE_TIMEOUT =>
            {
                std::thread::sleep(Duration::from_millis(5));
            }
            result => return result,
        }
    }
}

/// Cached pages take more memory than sled counts: it evicts them late, and they are scattered over the heaps of several threads.
const MEMORY_PER_CACHED_BYTE: u64 = 2;
/// How long sled's threads may keep the file locked after an engine is dropped.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
