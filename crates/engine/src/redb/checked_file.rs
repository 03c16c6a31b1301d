//! The file under redb, with a checksum for every page.
//!
//! redb compares checksums only when it repairs a file. At other times it trusts the pages that it reads, and damage
//! could hide records or end the process. So every page is checked here when it is read (P3, damage).
//!
//! ```text
//! pages       redb's pages. The first would hold redb's header, and stays empty
//! checksums   byte 0: crc32c u32, length of `pages` u64, redb's header
//!             from byte 4096 on: the crc32c u32 of each page
//! ```
//!
//! # Why checksums survive a crash
//!
//! They are in memory and go to disk when redb syncs, after the pages. In between:
//!
//! - redb doesn't overwrite pages that its last durable commit refers to. So a page with an old checksum is a free page,
//!   and nobody reads it.
//! - The header is the only thing that redb overwrites. It stays in memory too, and is written last. It fits into a
//!   sector of 512 bytes, which a disk writes completely or not at all.

use crate::EngineError;
use crate::uncached_file::UncachedFile;
use ::redb::{BackendError, StorageBackend};
use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

const PAGE_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;
/// Room for redb's header, which has 320 bytes.
const HEADER_BYTES: usize = SECTOR_BYTES - 4 - 8;
/// Checksums are written in blocks of this many.
const CHECKSUMS_PER_BLOCK: usize = PAGE_BYTES / 4;

/// A page doesn't have the content that was written. redb passes this on as it is.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Damage(String);

/// redb's pages and their checksums.
pub(super) struct CheckedFile {
    pages: File,
    checksums: File,
    path: PathBuf,
    state: Arc<RwLock<State>>,
}

/// What a [`CheckedFile`] has in memory, for use while redb owns the file.
#[derive(Clone, Debug)]
pub(super) struct Checksums {
    path: PathBuf,
    state: Arc<RwLock<State>>,
}

#[derive(Debug)]
struct State {
    header: [u8; HEADER_BYTES],
    pages_bytes: u64,
    /// Whether one of the above differs from what is on disk.
    header_changed: bool,
    /// By page.
    checksums: Vec<u32>,
    /// Blocks of checksums that differ from what is on disk.
    changed_blocks: BTreeSet<usize>,
}

impl fmt::Debug for CheckedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CheckedFile").field("path", &self.path).finish_non_exhaustive()
    }
}

impl CheckedFile {
    /// Opens the files in `folder`, or creates them.
    pub(super) fn open(folder: &Path) -> Result<CheckedFile, EngineError> {
        let open = |path: &Path| {
            let file = File::options().create(true).truncate(false).read(true).write(true).open(path);
            file.map_err(EngineError::io("open", path))
        };
        let (path, checksums_path) = (folder.join("pages"), folder.join("checksums"));
        let (pages, mut checksums) = (open(&path)?, open(&checksums_path)?);
        let pages_bytes = pages.metadata().map_err(EngineError::io("read", &path))?.len();
        // A killed process may have left its last header in the page cache. redb will overwrite what the one before needs.
        checksums.sync_data().map_err(EngineError::io("sync", &checksums_path))?;
        let mut content = Vec::new();
        checksums.read_to_end(&mut content).map_err(EngineError::io("read", &checksums_path))?;
        let mut state = State {
            header: [0; HEADER_BYTES],
            pages_bytes,
            header_changed: false,
            checksums: Vec::new(),
            changed_blocks: BTreeSet::new(),
        };
        if !(content.is_empty() && pages_bytes == 0) {
            let known = decode_sector(&content);
            let (synced_bytes, header) = known.ok_or_else(|| {
                EngineError::corrupt(format!("the header in {} doesn't match its checksum", checksums_path.display()))
            })?;
            if pages_bytes < synced_bytes {
                return Err(EngineError::corrupt(format!("the end of {} is missing", path.display())));
            }
            state.header = header;
            let stored = content.get(PAGE_BYTES..).unwrap_or_default().as_chunks::<4>().0;
            state.checksums = stored.iter().map(|checksum| u32::from_le_bytes(*checksum)).collect();
        }
        state.checksums.resize(pages_in(pages_bytes), 0);
        Ok(CheckedFile { pages, checksums, path, state: Arc::new(RwLock::new(state)) })
    }

    /// Another handle of the file with the pages.
    pub(super) fn pages(&self) -> Result<File, EngineError> {
        self.pages.try_clone().map_err(EngineError::io("open", &self.path))
    }

    pub(super) fn checksums(&self) -> Checksums {
        Checksums { path: self.path.clone(), state: self.state.clone() }
    }

    // A panic can't leave a change half done, so a poisoned lock does no harm.

    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Checksums {
    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// redb's header.
    pub(super) fn header(&self) -> Vec<u8> {
        self.state().header.to_vec()
    }

    /// Checks pages that were read at `offset`. `content` is shorter than `bytes` if the file has ended.
    pub(super) fn check(&self, offset: u64, bytes: usize, content: &[u8]) -> Result<(), BackendError> {
        let first = first_page(offset, bytes)?;
        if content.len() < bytes {
            return Err(damage(&self.path, first));
        }
        self.state().check(&self.path, first, content)
    }

    /// Compares the file `checksums` on the disk with the memory. Nothing may be written meanwhile.
    pub(super) fn verify_file(&self) -> Result<u64, EngineError> {
        let path = self.path.with_file_name("checksums");
        let state = self.state();
        let bytes = PAGE_BYTES + (state.checksums.len() * 4).next_multiple_of(PAGE_BYTES);
        let content = UncachedFile::open(&path).and_then(|file| file.read(0, bytes));
        let content = content.map_err(EngineError::io("read", &path))?;
        let stored = content.get(PAGE_BYTES..).unwrap_or_default().as_chunks::<4>().0;
        // A page that was never written has the checksum 0, and anything on the disk.
        let is_stored = |(page, checksum): (usize, &u32)| {
            *checksum == 0
                || stored.get(page) == Some(&checksum.to_le_bytes())
                || state.changed_blocks.contains(&(page / CHECKSUMS_PER_BLOCK))
        };
        if decode_sector(&content).is_none() || !state.checksums.iter().enumerate().all(is_stored) {
            return Err(EngineError::corrupt(format!("{} isn't as it was written", path.display())));
        }
        Ok(content.len() as u64)
    }
}

impl State {
    fn check(&self, path: &Path, first: usize, pages: &[u8]) -> Result<(), BackendError> {
        for (number, page) in (first..).zip(pages.chunks(PAGE_BYTES)) {
            if self.checksums.get(number) != Some(&checksum(number, page)) {
                return Err(damage(path, number));
            }
        }
        Ok(())
    }
}

fn damage(path: &Path, page: usize) -> BackendError {
    let what = format!("page {page} of {} doesn't match its checksum", path.display());
    BackendError::Other(Box::new(Damage(what)))
}

impl StorageBackend for CheckedFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.state().pages_bytes)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset == 0 {
            let state = self.state();
            let header = state.header.get(..out.len()).ok_or(BackendError::Unsupported)?;
            out.copy_from_slice(header);
            return Ok(());
        }
        let first = first_page(offset, out.len())?;
        match self.pages.read_exact_at(out, offset) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Err(damage(&self.path, first)),
            result => result?,
        }
        self.state().check(&self.path, first, out)
    }

    fn set_len(&self, bytes: u64) -> Result<(), BackendError> {
        let mut state = self.change();
        let shrinks = bytes < state.pages_bytes;
        (state.pages_bytes, state.header_changed) = (bytes, true);
        state.checksums.resize(pages_in(bytes), 0);
        drop(state);
        if shrinks {
            // Otherwise the end would seem to be missing after a crash.
            self.sync_data()?;
        }
        Ok(self.pages.set_len(bytes)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut state = self.change();
        let blocks: Vec<(usize, Vec<u8>)> = std::mem::take(&mut state.changed_blocks)
            .into_iter()
            .map(|block| {
                let checksums = state.checksums.iter().skip(block * CHECKSUMS_PER_BLOCK).take(CHECKSUMS_PER_BLOCK);
                (block, checksums.flat_map(|checksum| checksum.to_le_bytes()).collect())
            })
            .collect();
        let sector = std::mem::take(&mut state.header_changed).then(|| encode_sector(state.pages_bytes, &state.header));
        drop(state);
        for (block, checksums) in &blocks {
            self.checksums.write_all_at(checksums, ((1 + block) * PAGE_BYTES) as u64)?;
        }
        self.pages.sync_data()?;
        if !blocks.is_empty() {
            self.checksums.sync_data()?;
        }
        if let Some(sector) = sector {
            self.checksums.write_all_at(&sector, 0)?;
            self.checksums.sync_data()?;
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if offset == 0 {
            let mut state = self.change();
            state.header.get_mut(..data.len()).ok_or(BackendError::Unsupported)?.copy_from_slice(data);
            state.header_changed = true;
            return Ok(());
        }
        let first = first_page(offset, data.len())?;
        self.pages.write_all_at(data, offset)?;
        let checksums: Vec<_> =
            (first..).zip(data.chunks(PAGE_BYTES)).map(|(n, page)| (n, checksum(n, page))).collect();
        let mut state = self.change();
        for (number, checksum) in checksums {
            *state.checksums.get_mut(number).ok_or(BackendError::Unsupported)? = checksum;
            state.changed_blocks.insert(number / CHECKSUMS_PER_BLOCK);
        }
        Ok(())
    }
}

fn pages_in(bytes: u64) -> usize {
    bytes.div_ceil(PAGE_BYTES as u64) as usize
}

/// redb reads and writes whole pages.
fn first_page(offset: u64, length: usize) -> Result<usize, BackendError> {
    let is_whole = offset.is_multiple_of(PAGE_BYTES as u64) && length.is_multiple_of(PAGE_BYTES);
    is_whole.then_some(offset as usize / PAGE_BYTES).ok_or(BackendError::Unsupported)
}

/// The page's number is included, so that a page in the wrong place is noticed.
fn checksum(number: usize, page: &[u8]) -> u32 {
    crc32c::crc32c_append(number as u32, page)
}

fn encode_sector(pages_bytes: u64, header: &[u8; HEADER_BYTES]) -> [u8; SECTOR_BYTES] {
    let mut sector = [0; SECTOR_BYTES];
    sector[4..12].copy_from_slice(&pages_bytes.to_le_bytes());
    sector[12..].copy_from_slice(header);
    let crc = crc32c::crc32c(&sector[4..]);
    sector[..4].copy_from_slice(&crc.to_le_bytes());
    sector
}

/// The length of the pages, and redb's header. `None` if they don't match their checksum.
fn decode_sector(content: &[u8]) -> Option<(u64, [u8; HEADER_BYTES])> {
    let sector: &[u8; SECTOR_BYTES] = content.first_chunk()?;
    let pages_bytes = u64::from_le_bytes(*sector[4..].first_chunk()?);
    let header = *sector[12..].first_chunk()?;
    (encode_sector(pages_bytes, &header) == *sector).then_some((pages_bytes, header))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(fill: u8) -> Vec<u8> {
        vec![fill; PAGE_BYTES]
    }

    fn read(file: &CheckedFile, number: u64) -> Result<Vec<u8>, BackendError> {
        let mut out = page(0);
        file.read(number * PAGE_BYTES as u64, &mut out).map(|()| out)
    }

    fn is_damage<T>(result: Result<T, BackendError>) -> bool {
        matches!(result, Err(BackendError::Other(error)) if error.is::<Damage>())
    }

    /// Guards P3 (damage): a changed bit, a page in another's place and a missing end must not be read as data.
    #[test]
    fn damaged_pages_are_not_returned() {
        let directory = tempfile::tempdir().unwrap();
        let file = CheckedFile::open(directory.path()).unwrap();
        file.set_len(4 * PAGE_BYTES as u64).unwrap();
        for number in 1..4u8 {
            file.write(u64::from(number) * PAGE_BYTES as u64, &page(number)).unwrap();
        }
        file.write(0, b"header").unwrap();
        file.sync_data().unwrap();
        drop(file);
        let file = CheckedFile::open(directory.path()).unwrap();
        assert_eq!(read(&file, 2).unwrap(), page(2));
        let pages = file.pages().unwrap();
        pages.write_all_at(&[2 ^ 64], 2 * PAGE_BYTES as u64 + 1000).unwrap();
        pages.write_all_at(&page(3), PAGE_BYTES as u64).unwrap();
        assert!(is_damage(read(&file, 1)) && is_damage(read(&file, 2)));
        assert_eq!(read(&file, 3).unwrap(), page(3));
        pages.set_len(3 * PAGE_BYTES as u64).unwrap();
        assert!(is_damage(read(&file, 3)));
        assert!(matches!(CheckedFile::open(directory.path()), Err(EngineError::Corrupt { .. })));
    }

    /// Guards against a crash after which redb's header refers to pages or checksums that are not on disk.
    #[test]
    fn the_header_is_written_at_a_sync() {
        let directory = tempfile::tempdir().unwrap();
        let header = |file: &CheckedFile| {
            let mut out = [0; 5];
            file.read(0, &mut out).unwrap();
            out
        };
        let file = CheckedFile::open(directory.path()).unwrap();
        file.set_len(2 * PAGE_BYTES as u64).unwrap();
        file.write(0, b"first").unwrap();
        file.sync_data().unwrap();
        file.write(PAGE_BYTES as u64, &page(7)).unwrap();
        file.write(0, b"other").unwrap();
        assert_eq!(header(&file), *b"other");
        drop(file);
        assert_eq!(header(&CheckedFile::open(directory.path()).unwrap()), *b"first");
    }
}
