//! Reads a log without changing anything, even on a disk that is mounted read-only.

use crate::files::{File, Files};
use crate::segment_pool::FileKind;
use crate::{RealFiles, SegmentNumber, WalError, replay};
use bytes::Bytes;
use std::io;
use std::path::Path;

/// Passes the same records to `replay` as [`Wal::open`](crate::Wal::open) would. No process may have the log open.
///
/// # Errors
/// As there, and if there is no directory.
pub fn read(
    directory: &Path,
    replay: &mut dyn FnMut(SegmentNumber, Bytes) -> Result<(), String>,
) -> Result<(), WalError> {
    let names = ReadOnlyFiles.list(directory).map_err(|error| WalError::io("list", directory, error))?;
    let files = names.iter().filter_map(|name| FileKind::parse(name));
    let mut segments: Vec<_> = files.filter(|(kind, _)| matches!(kind, FileKind::Segment)).map(|(_, it)| it).collect();
    segments.sort_unstable();
    if segments.is_empty() {
        return Ok(());
    }
    replay::replay(&ReadOnlyFiles, directory, &segments, replay).map(drop)
}

struct ReadOnlyFiles;

fn refused<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Files for ReadOnlyFiles {
    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        RealFiles.list(directory)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        Ok(Box::new(std::fs::File::open(path)?))
    }

    fn create_directory(&self, _: &Path) -> io::Result<()> {
        refused()
    }

    fn create(&self, _: &Path) -> io::Result<Box<dyn File>> {
        refused()
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        refused()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        refused()
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        refused()
    }
}
