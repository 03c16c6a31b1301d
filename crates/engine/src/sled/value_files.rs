//! The files that hold long values. [`long_values`](super::long_values) connects them to the tree.
//!
//! A file contains nothing but values, one after the other. Only the newest file grows, and no byte is ever overwritten. So
//! whatever a crash leaves at its end is just unused space.

use super::failure::sled_error;
use super::layout::{self, Place};
use crate::store_directory::{parent, sync_file};
use crate::store_failure::UnreportedDamage;
use crate::uncached_file::{ALIGNMENT_BYTES, UncachedFile};
use crate::{Disk, EngineError};
use ::sled::Db;
use bytes::Bytes;
use rustix::process::{Resource, getrlimit};
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A file is full at this part of all values, within these bounds. Small files become empty sooner.
const FILES_WANTED: u64 = 64;
const FILE_BYTES: (u64, u64) = (8 << 20, 1 << 30);
/// Less unused space is not worth moving any value.
const UNUSED_BYTES_MIN: u64 = 32 << 20;
/// On a disk that is nearly full, a file is worth emptying if this part of it is unused.
const UNUSED_PART_MIN: u64 = 8;
/// The files that stay open are this part of what the process may open. An eighth is not for connections, and a copy needs as many.
const OPEN_FILES_PART: u64 = 64;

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

fn path_in(folder: &Path, number: u32) -> PathBuf {
    folder.join(format!("{number:08}"))
}

#[derive(Debug)]
pub(super) struct ValueFiles {
    folder: PathBuf,
    /// Never held during a call to the disk.
    files: Mutex<Files>,
    pub(super) damage: UnreportedDamage,
}

#[derive(Debug, Default)]
struct Files {
    all: BTreeMap<u32, ValueFile>,
    /// The highest number that is in use. Only this file grows.
    newest: u32,
    /// Those with a handle, in the order in which they were opened.
    open: VecDeque<u32>,
}

#[derive(Debug)]
struct ValueFile {
    handle: Option<Arc<File>>,
    bytes: u64,
    /// Of the values that records refer to.
    live_bytes: u64,
    /// There is damage in the file or in the list of its values. It stays as it is until the store is rebuilt.
    is_suspect: bool,
}

impl ValueFile {
    fn unused_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.live_bytes)
    }

    /// Whether emptying it is worth the work on a disk that is nearly full.
    fn is_sparse(&self) -> bool {
        self.unused_bytes() > self.bytes / UNUSED_PART_MIN
    }
}

impl Files {
    /// Those that may be emptied and removed.
    fn closed(&self) -> impl Iterator<Item = (u32, &ValueFile)> {
        self.all.range(..self.newest).filter(|(_, file)| !file.is_suspect).map(|(number, file)| (*number, file))
    }

    fn live_bytes(&self) -> u64 {
        self.all.values().map(|file| file.live_bytes).sum()
    }

    fn full_bytes(&self) -> u64 {
        (self.live_bytes() / FILES_WANTED).clamp(FILE_BYTES.0, FILE_BYTES.1)
    }

    /// Returns the handle that makes room for it, which the caller closes without the lock.
    fn keep_open(&mut self, number: u32, handle: Arc<File>, open_max: usize) -> Option<Arc<File>> {
        if self.all.get_mut(&number)?.handle.replace(handle).is_none() {
            self.open.push_back(number);
        }
        let oldest = if self.open.len() > open_max { self.open.pop_front() } else { None };
        self.all.get_mut(&oldest?)?.handle.take()
    }
}

impl ValueFiles {
    /// `places` are those of all records. The folder need not exist.
    pub(super) fn open(
        folder: PathBuf,
        places: impl Iterator<Item = Result<Place, EngineError>>,
    ) -> Result<ValueFiles, EngineError> {
        let (mut files, damage) = (Files::default(), UnreportedDamage::default());
        let entries = match fs::read_dir(&folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries.and_then(Iterator::collect),
        };
        for path in entries.map_err(EngineError::io("list", &folder))?.iter().map(fs::DirEntry::path) {
            let Some(number) = path.file_name().and_then(|name| name.to_str()?.parse().ok()) else { continue };
            let bytes = fs::metadata(&path).map_err(EngineError::io("open", &path))?.len();
            files.all.insert(number, ValueFile { handle: None, bytes, live_bytes: 0, is_suspect: false });
            files.newest = files.newest.max(number);
        }
        for place in places {
            let place = match place {
                Err(error) if error.is_damage() => {
                    files.all.values_mut().for_each(|file| file.is_suspect = true);
                    damage.note(error.damage().unwrap_or_default());
                    break;
                }
                place => place?,
            };
            // A file that is missing or too short must not get other values at the same places.
            files.newest = files.newest.max(place.file);
            let Some(file) = files.all.get_mut(&place.file) else {
                damage.note(format!("{} is missing", path_in(&folder, place.file).display()));
                continue;
            };
            file.live_bytes += u64::from(place.bytes);
            if place.end() > file.bytes {
                file.is_suspect = true;
                damage.note(format!("{} is too short", path_in(&folder, place.file).display()));
            }
        }
        if !files.all.is_empty() {
            // A killed process may have created the newest file without syncing its name.
            sync_file(&folder)?;
        }
        Ok(ValueFiles { folder, files: Mutex::new(files), damage })
    }

    fn lock(&self) -> MutexGuard<'_, Files> {
        // Nothing that runs under the lock leaves the counts half-changed.
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The files are in another folder from now on.
    pub(super) fn moved_to(&mut self, folder: PathBuf) {
        self.folder = folder;
    }

    pub(super) fn path(&self, number: u32) -> PathBuf {
        path_in(&self.folder, number)
    }

    /// `None` if the file is missing.
    fn handle(&self, number: u32) -> Result<Option<Arc<File>>, EngineError> {
        match self.lock().all.get(&number) {
            Some(ValueFile { handle: None, .. }) => {}
            known => return Ok(known.and_then(|file| file.handle.clone())),
        }
        let handle = match File::options().read(true).write(true).open(self.path(number)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => Arc::new(opened.map_err(EngineError::io("open", self.path(number)))?),
        };
        let open_max = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |max| (max / OPEN_FILES_PART) as usize);
        let _closed_last = self.lock().keep_open(number, handle.clone(), open_max.max(2));
        Ok(Some(handle))
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.lock().all.values().map(|file| file.bytes).sum()
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.lock().live_bytes()
    }

    /// The unused space of the files that are emptied once the disk is nearly full.
    pub(super) fn reclaimable_bytes(&self) -> u64 {
        self.lock().closed().filter(|(_, file)| file.is_sparse()).map(|(_, file)| file.unused_bytes()).sum()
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
        loop {
            let (newest, length) = {
                let files = self.lock();
                let has_room = |file: &&ValueFile| file.bytes < files.full_bytes() && !file.is_suspect;
                (files.newest, files.all.get(&files.newest).filter(has_room).map(|file| file.bytes))
            };
            if let Some(length) = length
                && let Some(handle) = self.handle(newest)?
            {
                return Ok((newest, handle, length));
            }
            self.begin_file()?;
        }
    }

    /// Only a file that has ceased to grow can be emptied. Only the thread that appends may call this.
    pub(super) fn close_if_full(&self) -> Result<(), EngineError> {
        let is_full = {
            let files = self.lock();
            files.all.get(&files.newest).is_some_and(|file| file.bytes >= files.full_bytes())
        };
        if is_full { self.begin_file() } else { Ok(()) }
    }

    fn begin_file(&self) -> Result<(), EngineError> {
        if self.lock().all.is_empty() {
            fs::create_dir_all(&self.folder).map_err(EngineError::io("create", &self.folder))?;
            sync_file(parent(&self.folder))?;
        }
        let number = self.lock().newest + 1;
        File::create_new(self.path(number)).map_err(EngineError::io("create", self.path(number)))?;
        sync_file(&self.folder)?;
        let mut files = self.lock();
        files.all.insert(number, ValueFile { handle: None, bytes: 0, live_bytes: 0, is_suspect: false });
        files.newest = number;
        Ok(())
    }

    /// `None` if the value is damaged or missing.
    pub(super) fn read(&self, place: Place) -> Result<Option<Bytes>, EngineError> {
        let Some(handle) = self.handle(place.file)? else { return Ok(None) };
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

    /// The file that is cheapest to empty, if the files that are partly in use waste more space than the values take, or if the disk
    /// needs the space.
    pub(super) fn sparsest(&self, disk: Disk) -> Option<u32> {
        let files = self.lock();
        let in_use = || files.closed().filter(|(_, file)| file.live_bytes > 0);
        let (number, file) = in_use().min_by_key(|(_, file)| 1024 * file.live_bytes / file.bytes.max(1))?;
        let is_wasteful =
            in_use().map(|(_, file)| file.unused_bytes()).sum::<u64>() > files.live_bytes().max(UNUSED_BYTES_MIN);
        let is_needed = disk.is_nearly_full && file.is_sparse();
        ((is_wasteful || is_needed) && file.live_bytes < disk.free_bytes / 2).then_some(number)
    }

    /// The files without a live value. They can go once the present tree is durable.
    pub(super) fn empty(&self) -> Vec<u32> {
        self.lock().closed().filter(|(_, file)| file.live_bytes == 0).map(|(number, _)| number).collect()
    }

    /// A file that a power cut brings back is empty again, so the folder needs no sync.
    pub(super) fn remove(&self, number: u32) -> Result<(), EngineError> {
        let _closed_last = {
            let mut files = self.lock();
            files.open.retain(|open| *open != number);
            files.all.remove(&number)
        };
        match fs::remove_file(self.path(number)) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(EngineError::io("remove", self.path(number))(error))
            }
            _ => Ok(()),
        }
    }
}
