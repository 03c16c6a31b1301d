//! The files that hold long values. [`long_values`](super::long_values) connects them to the tree.
//!
//! A file contains nothing but values, one after the other. Only the newest file grows, and no byte is ever overwritten. So
//! whatever a crash leaves at its end is just unused space.

use super::failure::sled_error;
use super::layout::{self, Place};
use crate::EngineError;
use crate::store_directory::{parent, sync_file};
use crate::uncached_file::{ALIGNMENT_BYTES, UncachedFile};
use ::sled::Db;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A file is full at this part of all values, within these bounds. Small files become empty sooner, but each one stays open.
const FILES_WANTED: u64 = 64;
const FILE_BYTES: (u64, u64) = (8 << 20, 1 << 30);
/// Less unused space is not worth moving any value.
const UNUSED_BYTES_MIN: u64 = 32 << 20;

/// The live values from this key on, in order, each with the key of its record.
pub(super) fn places<'a>(
    db: &Db,
    path: &'a Path,
    from: Vec<u8>,
) -> impl Iterator<Item = Result<(Place, Vec<u8>), EngineError>> + use<'a> {
    db.range(from..).map(move |item| {
        let (key, stored) = item.map_err(|error| sled_error("read", path, error))?;
        let damaged = |what| EngineError::corrupt(format!("{}: the list of long values: {what}", path.display()));
        layout::decode_place(&key, &stored).map_err(damaged)
    })
}

#[derive(Debug)]
pub(super) struct ValueFiles {
    folder: PathBuf,
    /// Never held during a call to the disk.
    files: Mutex<Files>,
}

#[derive(Debug, Default)]
struct Files {
    all: BTreeMap<u32, ValueFile>,
    /// The highest number that is in use. Only this file grows.
    newest: u32,
}

#[derive(Debug)]
struct ValueFile {
    handle: Arc<File>,
    bytes: u64,
    /// Of the values that records refer to.
    live_bytes: u64,
    /// There is damage in the file or in the list of its values. It stays as it is until the store is rebuilt.
    is_suspect: bool,
}

impl Files {
    /// Those that may be emptied and removed.
    fn closed(&self) -> impl Iterator<Item = (u32, &ValueFile)> {
        self.all.range(..self.newest).filter(|(_, file)| !file.is_suspect).map(|(number, file)| (*number, file))
    }

    fn live_bytes(&self) -> u64 {
        self.all.values().map(|file| file.live_bytes).sum()
    }
}

impl ValueFiles {
    /// `places` are those of all records. The folder need not exist.
    pub(super) fn open(
        folder: PathBuf,
        places: impl Iterator<Item = Result<Place, EngineError>>,
    ) -> Result<ValueFiles, EngineError> {
        let mut files = Files::default();
        let entries = match fs::read_dir(&folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries.and_then(Iterator::collect),
        };
        for path in entries.map_err(EngineError::io("list", &folder))?.iter().map(fs::DirEntry::path) {
            let Some(number) = path.file_name().and_then(|name| name.to_str()?.parse().ok()) else { continue };
            let handle = File::options().read(true).write(true).open(&path).map_err(EngineError::io("open", &path))?;
            let bytes = handle.metadata().map_err(EngineError::io("open", &path))?.len();
            files.all.insert(number, ValueFile { handle: Arc::new(handle), bytes, live_bytes: 0, is_suspect: false });
            files.newest = files.newest.max(number);
        }
        for place in places {
            let place = match place {
                Err(error) if error.is_damage() => {
                    files.all.values_mut().for_each(|file| file.is_suspect = true);
                    break;
                }
                place => place?,
            };
            // A file that is missing or too short must not get other values at the same places.
            files.newest = files.newest.max(place.file);
            if let Some(file) = files.all.get_mut(&place.file) {
                file.live_bytes += u64::from(place.bytes);
                file.is_suspect |= place.end() > file.bytes;
            }
        }
        if !files.all.is_empty() {
            // A killed process may have created the newest file without syncing its name.
            sync_file(&folder)?;
        }
        Ok(ValueFiles { folder, files: Mutex::new(files) })
    }

    fn lock(&self) -> MutexGuard<'_, Files> {
        // Nothing that runs under the lock leaves the counts half-changed.
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn path(&self, number: u32) -> PathBuf {
        self.folder.join(format!("{number:08}"))
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.lock().all.values().map(|file| file.bytes).sum()
    }

    /// Stores values durably. They count as live from now on. Only one thread may call this at a time.
    pub(super) fn append<'a>(&self, values: impl Iterator<Item = &'a Bytes>) -> Result<Vec<Place>, EngineError> {
        let (file, handle, begin) = self.file_with_room()?;
        let (mut places, mut end) = (Vec::new(), begin);
        let write = || {
            for value in values {
                let (offset, bytes) = (u32::try_from(end).map_err(io::Error::other)?, value.len() as u32);
                handle.write_all_at(value, end)?;
                places.push(Place { file, offset, bytes, checksum: crc32c::crc32c(value) });
                end += u64::from(bytes);
            }
            handle.sync_data()
        };
        write().map_err(EngineError::io("write", self.path(file)))?;
        if let Some(file) = self.lock().all.get_mut(&file) {
            (file.bytes, file.live_bytes) = (end, file.live_bytes + end - begin);
        }
        Ok(places)
    }

    /// Its number, its handle and its length.
    fn file_with_room(&self) -> Result<(u32, Arc<File>, u64), EngineError> {
        let number = {
            let files = self.lock();
            let full_bytes = (files.live_bytes() / FILES_WANTED).clamp(FILE_BYTES.0, FILE_BYTES.1);
            match files.all.get(&files.newest).filter(|file| file.bytes < full_bytes && !file.is_suspect) {
                Some(file) => return Ok((files.newest, file.handle.clone(), file.bytes)),
                None => files.newest + 1,
            }
        };
        if self.lock().all.is_empty() {
            fs::create_dir_all(&self.folder).map_err(EngineError::io("create", &self.folder))?;
            sync_file(parent(&self.folder))?;
        }
        let path = self.path(number);
        let handle = Arc::new(File::create_new(&path).map_err(EngineError::io("create", &path))?);
        sync_file(&self.folder)?;
        let mut files = self.lock();
        files.all.insert(number, ValueFile { handle: handle.clone(), bytes: 0, live_bytes: 0, is_suspect: false });
        files.newest = number;
        Ok((number, handle, 0))
    }

    /// `None` if the value is damaged or missing.
    pub(super) fn read(&self, place: Place) -> Result<Option<Bytes>, EngineError> {
        let Some(handle) = self.lock().all.get(&place.file).map(|file| file.handle.clone()) else { return Ok(None) };
        let mut value = vec![0; place.bytes as usize];
        match handle.read_exact_at(&mut value, place.offset.into()) {
            Ok(()) => Ok(place.holds(&value).then(|| value.into())),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(None),
            Err(error) => Err(EngineError::io("read", self.path(place.file))(error)),
        }
    }

    /// Reads neighbouring values of one file past all caches. Returns the bytes read, and the places that are damaged or missing.
    pub(super) fn verify(&self, places: &[Place]) -> Result<(u64, Vec<Place>), EngineError> {
        let Some((first, last)) = places.first().zip(places.last()) else { return Ok((0, Vec::new())) };
        let (path, begin) = (self.path(first.file), first.offset as usize / ALIGNMENT_BYTES * ALIGNMENT_BYTES);
        let bytes = (last.end() as usize).next_multiple_of(ALIGNMENT_BYTES) - begin;
        let content = match UncachedFile::open(&path).and_then(|file| file.read(begin as u64, bytes)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            content => content.map_err(EngineError::io("read", &path))?,
        };
        let value = |place: &Place| content.get(place.offset as usize - begin..place.end() as usize - begin);
        let damaged = places.iter().filter(|place| value(place).is_none_or(|value| !place.holds(value)));
        Ok((content.len() as u64, damaged.copied().collect()))
    }

    /// The tree no longer refers to these values.
    pub(super) fn release(&self, places: &[Place]) {
        let mut files = self.lock();
        for place in places {
            if let Some(file) = files.all.get_mut(&place.file) {
                file.live_bytes = file.live_bytes.saturating_sub(place.bytes.into());
            }
        }
    }

    pub(super) fn suspect(&self, number: u32) {
        self.lock().all.entry(number).and_modify(|file| file.is_suspect = true);
    }

    /// The file that is cheapest to empty, if the files that are partly in use waste more space than the values take.
    pub(super) fn sparsest(&self) -> Option<u32> {
        let files = self.lock();
        let in_use = || files.closed().filter(|(_, file)| file.live_bytes > 0);
        let unused_bytes: u64 = in_use().map(|(_, file)| file.bytes.saturating_sub(file.live_bytes)).sum();
        let (number, _) = in_use().min_by_key(|(_, file)| 1024 * file.live_bytes / file.bytes.max(1))?;
        (unused_bytes > files.live_bytes().max(UNUSED_BYTES_MIN)).then_some(number)
    }

    /// The files without a live value. They can go once the present tree is durable.
    pub(super) fn empty(&self) -> Vec<u32> {
        self.lock().closed().filter(|(_, file)| file.live_bytes == 0).map(|(number, _)| number).collect()
    }

    /// A file that a power cut brings back is empty again, so the folder needs no sync.
    pub(super) fn remove(&self, number: u32) -> Result<(), EngineError> {
        let _closed_last = self.lock().all.remove(&number);
        match fs::remove_file(self.path(number)) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(EngineError::io("remove", self.path(number))(error))
            }
            _ => Ok(()),
        }
    }
}
