//! The engine on sled 0.34.7.
//!
//! All keyspaces share one tree ([`layout`]), and [`long_values`] lie beside it. Per partition there is only a header in memory.
//! This version of sled has some pitfalls, found by reading its source:
//!
//! - On Linux, sled takes `sync_file_range` for an fsync, and reuses segments once it has returned. [`sync_hook`] replaces
//!   that call, and [`durability`] syncs before sled reuses anything, and at each checkpoint.
//! - Sled believes its segments' headers when it opens, and never syncs a directory. [`log_check`] and [`recovery`] do
//!   that part of its work.
//! - The background flusher only logs errors. It is switched off, and the server calls `checkpoint`. Segments are
//!   cleaned up during normal writes anyway.
//! - After a failed write in one of sled's threads, `flush()` may wait forever. Its threads can also deadlock.
//!   [`watchdog`] notices the error, and gives up after a while.
//! - Tree nodes longer than a quarter of a segment are written to separate files, which are never fsynced. With larger
//!   segments than the default, and short items, no node gets that long. [`layout`] proves it.
//! - A crash while opening can leave a `snap.*.generating` file that prevents every later start. It is removed before
//!   opening.
//! - `apply_batch` blocks all readers until it is done. A writer without pauses would get the lock again before they
//!   wake up. So each call ends by letting the waiting readers go first ([`fair_rwlock`]).
//! - Backward iteration panics on some keys. [`descending`] does without it.
//! - Closing a store syncs its file, and panics if that fails.
//! - `Config::mode` has no effect.
//!
//! A put first reads the record that it replaces. This tells which long value is free now, and keeps the counters exact.
//! It is free, because the insert needs the same page. And without reads between batches, sled doesn't free its
//! garbage: 400,000 puts left 500 MiB in memory instead of 50.
//!
//! Measured with `cargo run --release -p engine --example measure -- sled KEYS 256 500` on two cores, with 256-byte
//! values in 256 partitions. CPU time of all threads:
//!
//! | | 50,000 keys, all in the cache | 200,000 keys, twice the cache |
//! | --- | --- | --- |
//! | put | 16 µs, 55,000–70,000/s | 26–31 µs, 25,000–30,000/s |
//! | get | 2–3 µs | 13 µs |
//! | scan, per record | 1 µs | 2 µs |
//! | open again | 0.1 s for 69 MiB | 0.4 s for 336 MiB |
//! | resident memory | 33 MiB | 58 MiB |
//!
//! A call with 500 changes blocks readers for 7–20 ms, one with 50 changes for up to 2 ms. After rewriting 20,000 keys
//! two million times, the file has 45 MiB.

mod descending;
mod directory;
mod durability;
mod durable_marker;
mod failure;
mod fair_rwlock;
mod keyspace_headers;
mod layout;
mod log_check;
mod log_format;
mod long_values;
mod recovery;
#[cfg(target_os = "linux")]
mod sync_hook;
#[cfg(test)]
mod tests;
mod value_files;
mod verify;
mod watchdog;
mod write;

use crate::keyspace_header::KeyspaceHeader;
use crate::replacement::Original;
use crate::selection::Selection;
use crate::store_directory::Contents;
use crate::store_failure::{StoreFailure, write_panicked};
use crate::{ApplyBatch, Disk, Engine, EngineError, EngineOptions, Keyspace, Statistics, VerifyStep, rebuild};
use ::sled::{Db, IVec};
use bytes::Bytes;
use descending::Descending;
use directory::Directory;
use durability::Durability;
use durable_marker::MarkerFile;
use failure::{corrupt_record, sled_error};
use fair_rwlock::FairRwLock;
use keyspace_headers::{KeyspaceState, KeyspaceStates};
use layout::{StoredRecord, StoredValue};
use recovery::open_sled;
use std::fmt;
use std::fs::File;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLockReadGuard};
use types::{EntryId, Record, RecordKey, RecordKind, Seq};
use value_files::ValueFiles;
use watchdog::Watchdog;

/// Sled keeps something in memory for every page, and doesn't say how much. Measured: 500 MiB for a file of 3.9 GiB.
const DISK_BYTES_PER_INDEX_BYTE: u64 = 8;

/// An engine on disk. The top of `sled/mod.rs` describes what it has to watch out for.
pub struct SledEngine {
    db: Db,
    durability: Arc<Durability>,
    path: PathBuf,
    values: ValueFiles,
    /// Allows one writer at a time. Must be locked before `keyspaces`. It counts the bytes of long values that have not paid for
    /// moving old ones yet.
    writer: Mutex<u64>,
    /// Makes the calls that may hang.
    watchdog: Watchdog,
    /// Locked for writing while a batch is written. Readers hold it too, so a record and its value always match.
    keyspaces: FairRwLock<KeyspaceStates>,
    /// The first failed write. After that, every call returns the error.
    failure: StoreFailure,
    cache_bytes: u64,
    /// The last field, so that the directory's lock is released last.
    directory: Directory,
}

impl fmt::Debug for SledEngine {
    /// Only the path. Sled's own output would contain every record.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SledEngine").field("directory", &self.directory()).finish_non_exhaustive()
    }
}

impl Original for SledEngine {
    /// Sled keeps its one file open. Only long values are found by name.
    fn step_aside(&mut self, place: &Path) {
        self.directory.step_aside(place);
        self.values.moved_to(self.directory.values());
    }
}

impl SledEngine {
    /// Opens the store in `directory`, or creates one.
    ///
    /// # Errors
    /// [`EngineError::InUse`], [`EngineError::Version`], [`EngineError::Io`]. On [`EngineError::Corrupt`],
    /// [`quarantine`] the store and open an empty one.
    pub fn open(directory: &Path, options: &EngineOptions) -> Result<SledEngine, EngineError> {
        let directory = Directory::lock(directory)?;
        let contents = directory.prepare()?;
        directory.remove_unfinished_snapshots()?;
        let path = directory.sled_file();
        let file = File::options().create(true).truncate(false).read(true).write(true).open(&path);
        let file = file.map_err(EngineError::io("open", &path))?;
        let mut marker_file = match contents {
            Contents::Fresh => MarkerFile::create(&directory.marker_file())?,
            Contents::Store => MarkerFile::open(&directory.marker_file())?,
        };
        if contents == Contents::Store {
            recovery::recover(&directory, &file, &mut marker_file)?;
        }
        let durable_lsn = marker_file.newest().stable_lsn;
        let durability = Durability::begin(file, marker_file, log_check::newest_snapshot(&directory)?);
        let durability = durability.map_err(EngineError::io("open", &path))?;
        let db = open_sled(&directory.sled(), options).map_err(|error| sled_error("open", &path, error))?;
        if db.context.pagecache.log.stable_offset() < durable_lsn {
            return Err(EngineError::corrupt(format!("sled has lost durable data in {}", path.display())));
        }
        // Sled has erased its free segments. Their old messages must be gone before new ones get the same LSNs.
        durability.file().sync_data().map_err(EngineError::io("sync", &path))?;
        watchdog::flush(&db).map_err(|error| sled_error("write", &path, error))?;
        assert!(!durability::IS_HOOKED || durability.has_marker(), "the linker has ignored sync_hook.rs");
        directory.sync()?;
        let watchdog = Watchdog::start("sled-write").map_err(EngineError::io("start a thread for", &path))?;
        let places = value_files::places(&db, &path, layout::PLACES_BEGIN.to_vec());
        let engine = SledEngine {
            values: ValueFiles::open(directory.values(), places.map(|item| item.map(|(place, _)| place)))?,
            keyspaces: FairRwLock::new(keyspace_headers::read(&db, &path)?),
            db,
            durability,
            path,
            writer: Mutex::new(0),
            watchdog,
            failure: StoreFailure::default(),
            cache_bytes: options.cache_bytes,
            directory,
        };
        engine.checkpoint()?;
        if contents == Contents::Fresh {
            engine.directory.complete()?;
        }
        Ok(engine)
    }

    /// The directory of the store.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The header of a keyspace, and a lock under which nothing changes. `None` if the keyspace reads as empty.
    fn reading(&self, keyspace: Keyspace) -> Result<Option<(Reading<'_>, KeyspaceHeader)>, EngineError> {
        self.usable()?;
        let keyspaces = self.keyspaces.read().map_err(|_| write_panicked())?;
        match keyspaces.get(&keyspace) {
            None => Ok(None),
            Some(KeyspaceState::HeaderMissing) => Err(EngineError::corrupt_in(keyspace, "its header is missing")),
            Some(KeyspaceState::Sound(header)) if header.deleting => Ok(None),
            Some(KeyspaceState::Sound(header)) => {
                let header = *header;
                Ok(Some((keyspaces, header)))
            }
        }
    }

    /// Finds a record, but not its long value. Nothing changes while `read` runs.
    fn find<T>(
        &self,
        keyspace: Keyspace,
        key: &RecordKey,
        read: impl FnOnce(&StoredRecord<'_>) -> Result<T, EngineError>,
    ) -> Result<Option<T>, EngineError> {
        let Some((_reading, _)) = self.reading(keyspace)? else { return Ok(None) };
        let stored_key = layout::record_key(keyspace, key);
        let Some(stored) = self.db.get(&stored_key).map_err(|error| self.read_error(keyspace, error))? else {
            return Ok(None);
        };
        let decoded = StoredRecord::decode(&stored_key, &stored)
            .map_err(|what| corrupt_record(keyspace, (key.kind, &key.name), what))?;
        read(&decoded).map(Some)
    }

    /// See [`Engine::select`]. Nothing may be written meanwhile.
    fn page(&self, keyspace: Keyspace, selection: &Selection) -> Result<Vec<(Bytes, Record)>, EngineError> {
        let kind = selection.kind;
        let Some(bounds) = selection.stored_bounds(&layout::records_prefix(keyspace, kind)) else {
            return Ok(Vec::new());
        };
        let decode = |item: ::sled::Result<(IVec, IVec)>| {
            let (stored_key, stored) = item.map_err(|error| self.read_error(keyspace, error))?;
            let name = layout::record_name(&stored_key);
            let decoded = StoredRecord::decode(&stored_key, &stored)
                .map_err(|what| corrupt_record(keyspace, (kind, name), what))?;
            let record = match selection.names_only {
                true => Record { seq: decoded.seq, value: Bytes::new() },
                false => self.record(keyspace, (kind, name), &decoded)?,
            };
            Ok((Bytes::copy_from_slice(name), record))
        };
        if !selection.descending {
            return selection.first_page(self.db.range(bounds), decode);
        }
        let (Bound::Included(start), Bound::Excluded(end)) = bounds else {
            unreachable!("the prefix of a record is not all 0xFF, so it has an end")
        };
        let read = |from: &[u8], end: &[u8], rows_max| self.db.range(from..end).take(rows_max).collect();
        selection.first_page(Descending::new(start, end, read), decode)
    }

    fn record(
        &self,
        keyspace: Keyspace,
        key: (RecordKind, &[u8]),
        stored: &StoredRecord<'_>,
    ) -> Result<Record, EngineError> {
        let seq = stored.seq;
        let value = match &stored.content {
            StoredValue::Inline(value) => Bytes::copy_from_slice(value),
            StoredValue::Chunked { value_bytes } => layout::join_chunks(keyspace, key, seq, *value_bytes, |chunk| {
                self.db.get(chunk).map_err(|error| self.read_error(keyspace, error))
            })?,
            StoredValue::Apart(place) => self.values.read(*place)?.ok_or_else(|| {
                let what = format!("its value in {} is damaged", self.values.path(place.file).display());
                corrupt_record(keyspace, key, &what)
            })?,
        };
        Ok(Record { seq, value })
    }
}

type Reading<'a> = RwLockReadGuard<'a, KeyspaceStates>;

impl Engine for SledEngine {
    fn get(&self, keyspace: Keyspace, key: &RecordKey) -> Result<Option<Record>, EngineError> {
        self.find(keyspace, key, |stored| self.record(keyspace, (key.kind, &key.name), stored))
    }

    fn version(&self, keyspace: Keyspace, key: &RecordKey) -> Result<Option<Seq>, EngineError> {
        self.find(keyspace, key, |stored| Ok(stored.seq))
    }

    fn applied(&self, keyspace: Keyspace) -> Result<EntryId, EngineError> {
        Ok(self.reading(keyspace)?.map_or(EntryId::ZERO, |(_, header)| header.applied))
    }

    fn apply(&self, batches: &[ApplyBatch]) -> Result<(), EngineError> {
        self.apply_batches(batches)?;
        self.keyspaces.let_readers_in();
        Ok(())
    }

    fn select(&self, keyspace: Keyspace, selection: &Selection) -> Result<Vec<(Bytes, Record)>, EngineError> {
        let Some((_reading, _)) = self.reading(keyspace)? else { return Ok(Vec::new()) };
        self.page(keyspace, selection)
    }

    fn keyspaces(&self) -> Result<Vec<Keyspace>, EngineError> {
        self.usable()?;
        Ok(self.keyspaces.read().map_err(|_| write_panicked())?.keys().copied().collect())
    }

    fn delete_step(&self, keyspace: Keyspace) -> Result<bool, EngineError> {
        let last = self.delete_some(keyspace)?;
        self.keyspaces.let_readers_in();
        Ok(last)
    }

    fn checkpoint(&self) -> Result<(), EngineError> {
        self.usable()?;
        let empty_files = self.values.empty();
        watchdog::flush(&self.db).map_err(|error| self.fail("write", error))?;
        let written_lsn = self.db.context.pagecache.log.stable_offset();
        self.durability.sync_through(written_lsn).map_err(|error| self.fail("sync", error.into()))?;
        empty_files.into_iter().try_for_each(|file| self.values.remove(file))
    }

    fn verify_step(&self, position: &[u8]) -> Result<VerifyStep, EngineError> {
        self.usable()?;
        match position.len() {
            // The index of a segment.
            0..=4 => self.verify_segment(position),
            _ => self.verify_long_values(position),
        }
    }

    fn rebuild(&self) -> Result<Vec<Keyspace>, EngineError> {
        self.usable().or_else(|error| if error.is_damage() { Ok(()) } else { Err(error) })?;
        let keyspaces = self.keyspaces.read().map_err(|_| write_panicked())?;
        let headers = keyspaces.iter().map(|(keyspace, state)| match state {
            KeyspaceState::Sound(header) => (*keyspace, Some(*header)),
            KeyspaceState::HeaderMissing => (*keyspace, None),
        });
        rebuild::rebuild(headers, self.directory(), SledEngine::open, |keyspace, kind, after| {
            self.page(keyspace, &Selection::after(kind, after, rebuild::PAGE_RECORDS, rebuild::PAGE_BYTES))
        })
    }

    fn reclaim(&self, disk: Disk) -> Result<bool, EngineError> {
        self.reclaim_value_files(disk)
    }

    fn take_damage(&self) -> Option<String> {
        self.values.damage.take()
    }

    fn statistics(&self) -> Statistics {
        let keyspaces = self.keyspaces.read().unwrap_or_else(PoisonError::into_inner);
        let keyspaces = keyspaces.iter().filter_map(|(keyspace, slot)| match slot {
            KeyspaceState::Sound(header) if !header.deleting => Some((*keyspace, header.counts)),
            _ => None,
        });
        let tree_bytes = self.durability.file().metadata().map_or(0, |metadata| metadata.len());
        let (disk_bytes, index_bytes) = (tree_bytes + self.values.disk_bytes(), tree_bytes / DISK_BYTES_PER_INDEX_BYTE);
        let memory_bytes = self.cache_bytes.min(tree_bytes) + index_bytes;
        Statistics {
            keyspaces: keyspaces.collect(),
            disk_bytes,
            long_value_bytes: self.values.live_bytes(),
            reclaimable_bytes: self.values.reclaimable_bytes(),
            memory_bytes,
            index_bytes,
        }
    }
}

impl SledEngine {
    /// Returns the error again if a write has failed before.
    pub(super) fn usable(&self) -> Result<(), EngineError> {
        self.failure.check()
    }

    /// The error of a read. It affects only this keyspace.
    pub(super) fn read_error(&self, keyspace: Keyspace, error: ::sled::Error) -> EngineError {
        match sled_error("read", &self.path, error) {
            EngineError::Corrupt { what, .. } => EngineError::corrupt_in(keyspace, what),
            other => other,
        }
    }

    /// The error of a write. It affects the whole store, and every later call.
    pub(super) fn fail(&self, action: &'static str, error: ::sled::Error) -> EngineError {
        self.failure.remember(sled_error(action, &self.path, error))
    }
}
