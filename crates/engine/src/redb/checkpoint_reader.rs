//! Reads the last checkpoint from the disk, with a second instance of redb.
//!
//! The first instance would answer from its cache, and could never be used again after it has met damage. Reading the file
//! from end to end doesn't work either: a crash leaves free pages that don't match their checksums.
//!
//! redb keeps a checkpoint's pages until the next one is written. From then on, a reader is *outdated* and its reads fail.

use super::checked_file::Checksums;
use crate::uncached_file::UncachedFile;
use ::redb::{BackendError, Builder, DatabaseError, Error, ReadOnlyDatabase, StorageBackend};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Where redb's header says that a writer has the file open. redb refuses to read such a file.
const FLAGS_OFFSET: usize = 9;
const FLAG_RECOVERY_REQUIRED: u8 = 2;
/// Where redb's header describes the file, with five numbers of 32 bits.
const LAYOUT_OFFSET: usize = 12;

/// redb's header as a durable commit has left it.
#[derive(Debug)]
pub(super) struct Checkpoint {
    header: Vec<u8>,
    is_outdated: AtomicBool,
    read_bytes: AtomicU64,
}

impl Checkpoint {
    /// Must be called right after a durable commit.
    pub(super) fn take(checksums: &Checksums) -> Checkpoint {
        let mut header = checksums.header();
        header[FLAGS_OFFSET] &= !FLAG_RECOVERY_REQUIRED;
        Checkpoint { header, is_outdated: AtomicBool::new(false), read_bytes: AtomicU64::new(0) }
    }

    /// Must be called before the next durable commit.
    pub(super) fn outdate(&self) {
        self.is_outdated.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::SeqCst)
    }

    /// What all readers of this checkpoint have read.
    pub(super) fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }

    /// A database without a cache. `path` is the file with the pages.
    pub(super) fn open(self: &Arc<Self>, path: &Path, checksums: &Checksums) -> Result<ReadOnlyDatabase, Error> {
        let file =
            CheckpointFile { checkpoint: self.clone(), pages: UncachedFile::open(path)?, checksums: checksums.clone() };
        Builder::new().set_cache_size(0).open_read_only_with_backend(file).map_err(|error| match error {
            // This says nothing about the disk: the header comes from memory, and a damaged page has an error of its own.
            DatabaseError::RepairAborted => Error::Io(io::Error::other("redb refuses to open the last checkpoint")),
            other => other.into(),
        })
    }
}

/// The length of the file according to redb's header. redb refuses to read a file of any other length.
///
/// The real file may be longer even right after a durable commit. redb then updates its lists of free pages, which can extend the file.
pub(super) fn file_bytes(header: &[u8]) -> u64 {
    let numbers = header[LAYOUT_OFFSET..].as_chunks::<4>().0;
    let [page_bytes, region_header_pages, region_data_pages, full_regions, last_data_pages] =
        std::array::from_fn(|index| u64::from(u32::from_le_bytes(numbers[index])));
    let partial_region_pages = if last_data_pages > 0 { region_header_pages + last_data_pages } else { 0 };
    // The first page is the header's.
    page_bytes * (1 + full_regions * (region_header_pages + region_data_pages) + partial_region_pages)
}

#[derive(Debug)]
struct CheckpointFile {
    checkpoint: Arc<Checkpoint>,
    pages: UncachedFile,
    checksums: Checksums,
}

impl StorageBackend for CheckpointFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(file_bytes(&self.checkpoint.header))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset == 0 {
            out.copy_from_slice(self.checkpoint.header.get(..out.len()).ok_or(BackendError::Unsupported)?);
            return Ok(());
        }
        let content = self.pages.read(offset, out.len())?;
        self.checkpoint.read_bytes.fetch_add(content.len() as u64, Ordering::Relaxed);
        self.checksums.check(offset, out.len(), &content)?;
        // After the read, because a reused page matches its new checksum.
        if self.checkpoint.is_outdated() {
            return Err(BackendError::Unsupported);
        }
        out.copy_from_slice(&content);
        Ok(())
    }

    fn set_len(&self, _: u64) -> Result<(), BackendError> {
        Err(BackendError::Unsupported)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, _: u64, _: &[u8]) -> Result<(), BackendError> {
        Err(BackendError::Unsupported)
    }
}
