//! The engine on redb.
//!
//! redb is a B+tree that never overwrites a page in use. All keyspaces share its tables ([`layout`]).
//!
//! - **Durability.** A batch is a transaction without an fsync, which later calls see at once. A
//!   [`checkpoint`](RedbEngine::checkpoint) is a durable one. After a crash, redb continues from the last checkpoint, and
//!   the write-ahead log has the rest.
//! - **Readers don't wait for batches**, because each reads the pages of the last batch before it. They do wait while redb
//!   extends its file, because it syncs the file then.
//! - **Restarts are quick.** Each checkpoint also saves which pages are free. Without that, redb would read the whole file
//!   after a crash.
//! - **Damage.** [`checked_file`] compares the checksum of each page that is read. redb can't continue after an error, so
//!   [`verify`] rebuilds the store from the last checkpoint. If there was none since the start, the whole store is lost.
//!
//! A put finds the record that it replaces on its way, so exact counters cost nothing.

mod checked_file;
mod checkpoint_reader;
mod failure;
mod layout;
mod store;
#[cfg(test)]
mod tests;
mod verify;
mod write;

pub use store::RedbEngine;

use crate::keyspace_header::{self, KeyspaceHeader};
use crate::replacement::Original;
use crate::selection::Selection;
use crate::store_directory::{Contents, StoreDirectory, StoreFormat};
use crate::store_failure::{StoreFailure, write_panicked};
use crate::{ApplyBatch, Engine, EngineError, EngineKind, EngineOptions, Keyspace, Statistics, VerifyStep};
use ::redb::{Builder, Error, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable};
use bytes::Bytes;
use checked_file::CheckedFile;
use failure::{redb_error, unknown_row};
use layout::StoredRecord;
use std::collections::BTreeMap;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError, RwLock};
use store::{KEYSPACES, PARTS, RECORDS};
use types::{EntryId, Record, RecordKey, Seq};

static FORMAT: StoreFormat =
    StoreFormat { engine: EngineKind::Redb, names: &["ringleader engine redb 1"], files: &["pages", "checksums"] };

/// A store up to this size is checked completely when it is opened, which takes about a second. In a larger one, damage
/// is found when a page is read.
const CHECKED_AT_OPEN_BYTES_MAX: u64 = 1 << 30;
/// For each byte of checksums in memory, there are so many in the file.
const FILE_BYTES_PER_CHECKSUM_BYTE: u64 = 1024;

impl fmt::Debug for RedbEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedbEngine").field("directory", &self.directory.path()).finish_non_exhaustive()
    }
}

impl Original for RedbEngine {
    fn step_aside(&mut self, place: &Path) {
        self.directory.step_aside(place);
    }
}

impl RedbEngine {
    /// Opens the store in `directory`, or creates one.
    ///
    /// # Errors
    /// [`EngineError::InUse`], [`EngineError::OtherEngine`], [`EngineError::Version`], [`EngineError::Io`]. On
    /// [`EngineError::Corrupt`], [`quarantine`](crate::quarantine) the store and open an empty one.
    pub fn open(directory: &Path, options: &EngineOptions) -> Result<RedbEngine, EngineError> {
        let directory = StoreDirectory::lock(directory, &FORMAT)?;
        let contents = directory.prepare()?;
        let path = directory.folder().join("pages");
        let file = CheckedFile::open(&directory.folder())?;
        let (pages, checksums) = (file.pages()?, file.checksums());
        let bytes = pages.metadata().map_err(EngineError::io("read", &path))?.len();
        if contents == Contents::Store && bytes == 0 {
            // redb would create a new store.
            return Err(EngineError::corrupt(format!("{} is empty", path.display())));
        }
        directory.sync()?;
        let opened = Builder::new()
            .set_cache_size(options.cache_bytes as usize)
            .set_check_integrity_on_open(contents == Contents::Store && bytes <= CHECKED_AT_OPEN_BYTES_MAX)
            .create_with_backend(file);
        let database = opened.map_err(|error| redb_error("open", &path, error.into()))?;
        if contents == Contents::Fresh {
            write::create_tables(&database).map_err(|error| redb_error("write", &path, error))?;
            directory.complete()?;
        }
        // From here on, pages are read at random. Reading ahead would push more useful ones out of the page cache.
        #[cfg(target_os = "linux")]
        let _only_advice = rustix::fs::fadvise(&pages, 0, None, rustix::fs::Advice::Random);
        let keyspaces = read_headers(&database).map_err(|error| redb_error("read", &path, error))?;
        Ok(RedbEngine {
            database,
            pages,
            path,
            checksums,
            writer: Mutex::new(None),
            verifying: Mutex::new(None),
            keyspaces: RwLock::new(keyspaces),
            failure: StoreFailure::default(),
            directory,
        })
    }

    /// The header of a keyspace. `None` if the keyspace reads as empty.
    fn header(&self, keyspace: Keyspace) -> Result<Option<KeyspaceHeader>, EngineError> {
        self.failure.check()?;
        let keyspaces = self.keyspaces.read().map_err(|_| write_panicked())?;
        Ok(keyspaces.get(&keyspace).copied().filter(|header| !header.deleting))
    }

    /// Finds a record without its parts. `read` gets the key and the value of its row.
    fn find<T>(
        &self,
        keyspace: Keyspace,
        key: &RecordKey,
        read: impl FnOnce(&Snapshot, &[u8], &[u8]) -> Result<T, Error>,
    ) -> Result<Option<T>, EngineError> {
        if self.header(keyspace)?.is_none() {
            return Ok(None);
        }
        let record_key = layout::record_key(keyspace, key.kind, &key.name);
        self.read(|snapshot| {
            let row = snapshot.records.get(record_key.as_slice())?;
            row.map(|row| read(snapshot, &record_key, row.value())).transpose()
        })
    }

    fn read<T>(&self, read: impl FnOnce(&Snapshot) -> Result<T, Error>) -> Result<T, EngineError> {
        let done = Snapshot::take(&self.database).and_then(|snapshot| read(&snapshot));
        done.map_err(|error| self.fail("read", error))
    }
}

/// The tables as the last batch left them.
struct Snapshot {
    records: ReadOnlyTable<&'static [u8], &'static [u8]>,
    /// Only long values need the other table.
    transaction: ReadTransaction,
}

impl Snapshot {
    fn take(database: &impl ReadableDatabase) -> Result<Snapshot, Error> {
        let transaction = database.begin_read()?;
        Ok(Snapshot { records: transaction.open_table(RECORDS)?, transaction })
    }

    /// See [`Engine::select`].
    fn select(&self, keyspace: Keyspace, selection: &Selection) -> Result<Vec<(Bytes, Record)>, Error> {
        let prefix = layout::record_key(keyspace, selection.kind, &[]);
        let Some((start, end)) = selection.stored_bounds(&prefix) else { return Ok(Vec::new()) };
        let rows = self.records.range((start.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice)))?;
        selection.page(rows, |row| {
            let (record_key, row) = row?;
            let (record_key, row) = (record_key.value(), row.value());
            let record = match StoredRecord::decode(row) {
                Some(stored) if selection.names_only => Record { seq: stored.seq, value: Bytes::new() },
                _ => self.record(record_key, row)?,
            };
            Ok((Bytes::copy_from_slice(layout::record_name(record_key)), record))
        })
    }

    fn record(&self, record_key: &[u8], row: &[u8]) -> Result<Record, Error> {
        let stored = StoredRecord::decode(row).ok_or_else(|| unknown_row(record_key))?;
        // Grows with each part, so that a wrong length can't allocate a lot of memory.
        let mut value = Vec::new();
        if stored.parts(record_key) > 0 {
            let parts = self.transaction.open_table(PARTS)?;
            for index in 0..stored.parts(record_key) {
                let part = parts.get(layout::part_key(record_key, index).as_slice())?;
                value.extend_from_slice(part.ok_or_else(|| unknown_row(record_key))?.value());
            }
        }
        value.extend_from_slice(stored.tail);
        if value.len() != stored.value_bytes {
            return Err(unknown_row(record_key));
        }
        Ok(Record { seq: stored.seq, value: value.into() })
    }
}

fn read_headers(database: &impl ReadableDatabase) -> Result<BTreeMap<Keyspace, KeyspaceHeader>, Error> {
    let mut keyspaces = BTreeMap::new();
    for row in database.begin_read()?.open_table(KEYSPACES)?.iter()? {
        let (key, header) = row?;
        let decoded = keyspace_header::decode(header.value());
        let (keyspace, header) = decoded.map_err(|_| unknown_row(key.value()))?;
        keyspaces.insert(keyspace, header);
    }
    Ok(keyspaces)
}

impl Engine for RedbEngine {
    fn get(&self, keyspace: Keyspace, key: &RecordKey) -> Result<Option<Record>, EngineError> {
        self.find(keyspace, key, Snapshot::record)
    }

    fn version(&self, keyspace: Keyspace, key: &RecordKey) -> Result<Option<Seq>, EngineError> {
        self.find(keyspace, key, |_, record_key, row| {
            Ok(StoredRecord::decode(row).ok_or_else(|| unknown_row(record_key))?.seq)
        })
    }

    fn applied(&self, keyspace: Keyspace) -> Result<EntryId, EngineError> {
        Ok(self.header(keyspace)?.map_or(EntryId::ZERO, |header| header.applied))
    }

    fn apply(&self, batches: &[ApplyBatch]) -> Result<(), EngineError> {
        self.apply_batches(batches)
    }

    fn load(&self, keyspace: Keyspace, records: Vec<(RecordKey, Record)>, through: EntryId) -> Result<(), EngineError> {
        self.load_records(keyspace, &records, through)
    }

    fn select(&self, keyspace: Keyspace, selection: &Selection) -> Result<Vec<(Bytes, Record)>, EngineError> {
        if self.header(keyspace)?.is_none() {
            return Ok(Vec::new());
        }
        self.read(|snapshot| snapshot.select(keyspace, selection))
    }

    fn keyspaces(&self) -> Result<Vec<Keyspace>, EngineError> {
        self.failure.check()?;
        Ok(self.keyspaces.read().map_err(|_| write_panicked())?.keys().copied().collect())
    }

    fn delete_step(&self, keyspace: Keyspace) -> Result<bool, EngineError> {
        self.delete_some(keyspace)
    }

    fn checkpoint(&self) -> Result<(), EngineError> {
        self.commit_durably().map(drop)
    }

    fn verify_step(&self, position: &[u8]) -> Result<VerifyStep, EngineError> {
        self.verify_rows(position)
    }

    fn rebuild(&self) -> Result<Vec<Keyspace>, EngineError> {
        self.rebuild_from_checkpoint()
    }

    fn statistics(&self) -> Statistics {
        let keyspaces = self.keyspaces.read().unwrap_or_else(PoisonError::into_inner);
        let existing = keyspaces.iter().filter(|(_, header)| !header.deleting);
        // redb extends its file long before it needs the space, so the length says little.
        let (length, disk_bytes) = self.pages.metadata().map_or((0, 0), |file| (file.len(), file.blocks() * 512));
        let index_bytes = length / FILE_BYTES_PER_CHECKSUM_BYTE;
        Statistics {
            keyspaces: existing.map(|(keyspace, header)| (*keyspace, header.counts)).collect(),
            disk_bytes,
            long_value_bytes: 0,
            reclaimable_bytes: 0,
            memory_bytes: self.database.cache_stats().used_bytes() as u64 + index_bytes,
            index_bytes,
        }
    }
}
