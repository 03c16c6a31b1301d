//! Storage for committed data, behind one trait, [`Engine`].
//!
//! - [`SledEngine`] and [`RedbEngine`] store on disk. `sled/mod.rs` and `redb/mod.rs` explain how. [`open`] opens the
//!   one that a directory belongs to.
//! - [`CachedEngine`] keeps recently read records in front of either.
//!
//! `tests/libraries/doubles/src/conformance.rs` tests that an engine keeps the rules below. Start there to add an engine.
//!
//! An engine only receives committed entries, so nothing is ever undone. The write-ahead log is the source of truth.
//! Changes after the last [`checkpoint`](Engine::checkpoint) may be lost in a crash and are replayed from the log.
//! Damaged data is rebuilt from other replicas.
//!
//! # Invariants
//!
//! - P1 (committed state only): `applied`, the position in the partition's log, is saved atomically with the changes
//!   that it counts. It never moves backwards.
//! - P3 (damage): damaged data is reported as [`EngineError::Corrupt`] and never returned.
//! - P4 (removed replicas): a keyspace is one generation of one partition. Deleting it touches no other.
//!
//! # What is left out
//!
//! - Conditions, request IDs, logs and views. An engine stores what it is told to.
//! - Transactions. A keyspace has one writer, which applies changes in the order of the log.
//! - Clocks and random numbers.

mod aside;
mod cached_engine;
mod compactable;
mod engine_kind;
mod engine_options;
mod error;
mod keyspace;
mod keyspace_header;
mod open;
mod own_volume;
mod prefix_range;
mod read_speed;
mod rebuild;
mod record_cache;
mod redb;
mod replacement;
mod selection;
mod sled;
mod store_directory;
mod store_failure;
mod uncached_file;

pub use crate::cached_engine::CachedEngine;
pub use crate::engine_kind::EngineKind;
pub use crate::engine_options::EngineOptions;
pub use crate::error::EngineError;
pub use crate::open::{open, stored_engine};
pub use crate::own_volume::StoreVolumes;
pub use crate::redb::RedbEngine;
pub use crate::replacement::{copy_files, quarantine, was_rebuilt};
pub use crate::selection::Selection;
pub use crate::sled::SledEngine;
pub use crate::store_directory::is_given_up;
pub use keyspace::{Keyspace, NAME_BYTES_MAX, VALUE_BYTES_MAX};

use bytes::Bytes;
use std::collections::BTreeMap;
use std::fmt;
use types::{EntryId, Record, RecordKey, RecordKind, Seq};

/// A call of [`Engine::apply`] should not have many more changes than this, because readers may have to wait for it.
pub const CHANGES_PER_CALL: usize = 128;
/// Nor many more bytes of values, counted by [`call_bytes`]. Sled takes a millisecond or two for so many.
pub const BYTES_PER_CALL: usize = 128 << 10;
/// From this length on, sled's engine keeps a value outside its tree.
const LONG_VALUE_BYTES: usize = 2 << 10;

/// What a value counts towards [`BYTES_PER_CALL`]. Readers don't wait while long ones are written, and each call may need a sync
/// for them.
pub fn call_bytes(value: &[u8]) -> usize {
    if value.len() < LONG_VALUE_BYTES { value.len() } else { value.len() / 16 }
}

/// Changes to one keyspace, as part of an [`Engine::apply`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ApplyBatch {
    /// The keyspace. Its first batch creates it.
    pub keyspace: Keyspace,
    /// The last entry of the log that is included. It becomes `applied` (P1, committed state only), and is never lower
    /// than that.
    pub through: EntryId,
    /// In the order of the log. If a record occurs several times, the last change wins.
    pub changes: Vec<VersionedChange>,
}

/// A change, with the entry that made it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VersionedChange {
    /// The record's name.
    pub key: RecordKey,
    /// The new value. `None` deletes the record.
    pub value: Option<Bytes>,
    /// The entry that made the change: the record's version.
    pub seq: Seq,
}

/// Storage for committed data. All calls block, and any thread may make them.
///
/// An error leaves the data unchanged, except where [`EngineError`] says otherwise.
pub trait Engine: Send + Sync {
    /// Reads a record.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if the stored data can't be trusted.
    fn get(&self, keyspace: Keyspace, key: &RecordKey) -> Result<Option<Record>, EngineError>;

    /// The version of a record, which is all that most writes need to know. It can be much cheaper than [`Engine::get`].
    ///
    /// # Errors
    /// As [`Engine::get`], but damage to the value may go unnoticed.
    fn version(&self, keyspace: Keyspace, key: &RecordKey) -> Result<Option<Seq>, EngineError> {
        Ok(self.get(keyspace, key)?.map(|record| record.seq))
    }

    /// Whether recent calls of [`Engine::get`] had to wait for the disk. This is only a hint.
    fn reads_slowly(&self) -> bool {
        false
    }

    /// Whether [`Engine::get`] is known to find the answer in memory. This is only a hint.
    fn has_cached(&self, _keyspace: Keyspace, _key: &RecordKey) -> bool {
        false
    }

    /// Reads the pages that a change of this record will need. Errors are left to that change.
    fn warm(&self, keyspace: Keyspace, key: &RecordKey) {
        let _failed = self.get(keyspace, key);
    }

    /// The last entry whose changes the keyspace contains. [`EntryId::ZERO`] if the keyspace doesn't exist.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if the stored data can't be trusted.
    fn applied(&self, keyspace: Keyspace) -> Result<EntryId, EngineError>;

    /// Applies all batches atomically: readers see all changes or none, and a crash keeps all or none (P1, committed
    /// state only). The next checkpoint makes them durable. Readers wait while a call runs, so a call should have at
    /// most a few hundred changes.
    ///
    /// # Errors
    /// [`EngineError::Backwards`], [`EngineError::Deleting`] and [`EngineError::TooLarge`] for invalid batches,
    /// [`EngineError::Corrupt`], [`EngineError::Io`].
    fn apply(&self, batches: &[ApplyBatch]) -> Result<(), EngineError>;

    /// P23 (snapshots): adds a part of a snapshot to a keyspace that is not in use yet. It is fastest if the records are
    /// in the order of a scan. `through` becomes `applied` once all of them are there; it is [`EntryId::ZERO`] for all
    /// parts but the last.
    ///
    /// This is not atomic: after an error or a crash, some of the records may be there. Adding them again does no harm.
    ///
    /// # Errors
    /// As [`Engine::apply`].
    fn load(&self, keyspace: Keyspace, records: Vec<(RecordKey, Record)>, through: EntryId) -> Result<(), EngineError> {
        let mut records = records.into_iter().peekable();
        loop {
            let (mut changes, mut bytes) = (Vec::new(), 0);
            while changes.len() < CHANGES_PER_CALL
                && bytes < BYTES_PER_CALL
                && let Some((key, record)) = records.next()
            {
                bytes += call_bytes(&record.value);
                changes.push(VersionedChange { key, value: Some(record.value), seq: record.seq });
            }
            let is_last = records.peek().is_none();
            let through = if is_last { through } else { EntryId::ZERO };
            self.apply(&[ApplyBatch { keyspace, through, changes }])?;
            if is_last {
                return Ok(());
            }
        }
    }

    /// Reads a page of records, by the byte order of their names. If it has room for another record, there are no more.
    /// Each page is a consistent snapshot; writes may happen between two pages (P23, snapshots).
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if the stored data can't be trusted.
    fn select(&self, keyspace: Keyspace, selection: &Selection) -> Result<Vec<(Bytes, Record)>, EngineError>;

    /// [`Engine::select`] for [the records after a name](Selection::after).
    ///
    /// # Errors
    /// As there.
    fn scan(
        &self,
        keyspace: Keyspace,
        kind: RecordKind,
        after: Option<&[u8]>,
        limit_records: usize,
        limit_bytes: usize,
    ) -> Result<Vec<(Bytes, Record)>, EngineError> {
        self.select(keyspace, &Selection::after(kind, after, limit_records, limit_bytes))
    }

    /// All existing keyspaces, in order, including damaged and partly deleted ones.
    ///
    /// # Errors
    /// [`EngineError::Io`].
    fn keyspaces(&self) -> Result<Vec<Keyspace>, EngineError>;

    /// Deletes a limited part of a keyspace, and nothing else (P4, removed replicas). Returns true once nothing is
    /// left.
    ///
    /// From the first step on, the keyspace reads as empty and rejects batches. If a crash interrupts the deletion,
    /// [`Engine::keyspaces`] still lists the keyspace, and the caller must continue. Deleting a keyspace that doesn't
    /// exist does nothing.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`], [`EngineError::Io`].
    fn delete_step(&self, keyspace: Keyspace) -> Result<bool, EngineError>;

    /// Deletes a keyspace completely, with [`Engine::delete_step`].
    ///
    /// # Errors
    /// As [`Engine::delete_step`].
    fn delete(&self, keyspace: Keyspace) -> Result<(), EngineError> {
        while !self.delete_step(keyspace)? {}
        Ok(())
    }

    /// Makes everything durable that was applied before this call. The log may then be trimmed up to there (P23,
    /// snapshots).
    ///
    /// # Errors
    /// [`EngineError::Io`]. The process must exit, because nothing may be retried (P2, durable before answered).
    fn checkpoint(&self) -> Result<(), EngineError>;

    /// Reads the next few megabytes of the store from the disk, past all caches, and compares their checksums. `position`
    /// is empty at first, and then [`VerifyStep::next`]. It stays valid across restarts.
    ///
    /// # Errors
    /// One that [is damage](EngineError::is_damage), after which the store can still be used. [`EngineError::Io`].
    fn verify_step(&self, _position: &[u8]) -> Result<VerifyStep, EngineError> {
        Ok(VerifyStep { read_bytes: 0, next: None })
    }

    /// Copies all keyspaces that can be read into a new store, which the next [`open`] puts in this one's place. Returns
    /// the other keyspaces. Nothing may be written during or after this call. It also works once damage has made all other
    /// calls fail.
    ///
    /// # Errors
    /// [`EngineError::Io`], or [`EngineError::Corrupt`] if nothing can be read. The store then stays in its place.
    fn rebuild(&self) -> Result<Vec<Keyspace>, EngineError> {
        Ok(Vec::new())
    }

    /// Whether a [compaction](Engine::compact) is in its last step. Writes and checkpoints wait for it, the longer the larger the store.
    fn is_being_replaced(&self) -> bool {
        false
    }

    /// Why [`open`] has kept this store, although a copy was complete.
    fn setback(&self) -> Option<String> {
        None
    }

    /// Deletes the damaged store that the last [rebuild](Engine::rebuild) has left for inspection. The next one would do that too.
    ///
    /// # Errors
    /// [`EngineError::Io`], after which the store can still be used.
    fn remove_replaced(&self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Gives the disk space of deleted records back, while all other calls go on. It needs room for a copy of the rest. Only the
    /// engines of [`open`] can do that. `go_on` is asked many times a second.
    ///
    /// # Errors
    /// One line that says why it was given up. The store is then as before.
    fn compact(&self, _go_on: &dyn Fn() -> Result<(), String>) -> Result<(), String> {
        Err("this engine has no files to compact".to_owned())
    }

    /// Gives a few megabytes of disk space back without a copy of the store, if the engine can, and if that is worth it. Returns
    /// whether another call may give more.
    ///
    /// # Errors
    /// As [`Engine::checkpoint`].
    fn reclaim(&self, _disk: Disk) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// Damage that the engine has come across in its own work, so that no call has reported it. Each finding is returned once.
    /// It takes a [rebuild](Engine::rebuild) to get rid of it.
    fn take_damage(&self) -> Option<String> {
        None
    }

    /// Counters. Cheap to read.
    fn statistics(&self) -> Statistics;
}

/// What [`Engine::reclaim`] needs to know of the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Disk {
    /// What may be written before the disk is completely full.
    pub free_bytes: u64,
    /// Even a small gain is worth the work.
    pub is_nearly_full: bool,
}

/// The result of [`Engine::verify_step`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifyStep {
    /// Bytes read from the disk.
    pub read_bytes: u64,
    /// Where to continue. `None` after the last step.
    pub next: Option<Vec<u8>>,
}

impl fmt::Debug for dyn Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Engine")
    }
}

/// Counters of an engine.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Statistics {
    /// Counters by keyspace. Damaged keyspaces and those being deleted are left out.
    pub keyspaces: BTreeMap<Keyspace, KeyspaceStatistics>,
    /// Disk space used. 0 for an engine in memory.
    pub disk_bytes: u64,
    /// The size of the present values that are stored outside the engine's tree.
    pub long_value_bytes: u64,
    /// The space that [`Engine::reclaim`] would free on a disk that is nearly full.
    pub reclaimable_bytes: u64,
    /// About how much memory the engine uses. 0 for an engine in memory.
    pub memory_bytes: u64,
    /// The part of that which grows with the data, whatever the size of the cache.
    pub index_bytes: u64,
}

/// Counters of one keyspace, exact as of the last batch. Hidden records are not counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KeyspaceStatistics {
    /// The number of users' keys.
    pub user_records: u64,
    /// The total length of users' keys and values.
    pub user_bytes: u64,
}

impl KeyspaceStatistics {
    /// Counts a change of one record. `old` and `new` are the lengths of its values.
    fn count(&mut self, key: &RecordKey, old: Option<usize>, new: Option<usize>) {
        if key.kind != RecordKind::User {
            return;
        }
        if let Some(value_bytes) = old {
            // A wrong count must not become a panic.
            self.user_records = self.user_records.saturating_sub(1);
            self.user_bytes = self.user_bytes.saturating_sub((key.name.len() + value_bytes) as u64);
        }
        if let Some(value_bytes) = new {
            self.user_records += 1;
            self.user_bytes += (key.name.len() + value_bytes) as u64;
        }
    }
}

/// Rejects records that are too long, before anything of the call is done.
fn check_sizes(batches: &[ApplyBatch]) -> Result<(), EngineError> {
    for batch in batches {
        for change in &batch.changes {
            check_size(batch.keyspace, &change.key, change.value.as_ref())?;
        }
    }
    Ok(())
}

fn check_size(keyspace: Keyspace, key: &RecordKey, value: Option<&Bytes>) -> Result<(), EngineError> {
    let (name_bytes, value_bytes) = (key.name.len(), value.map_or(0, Bytes::len));
    if name_bytes > NAME_BYTES_MAX || value_bytes > VALUE_BYTES_MAX {
        return Err(EngineError::TooLarge { keyspace, name_bytes, value_bytes });
    }
    Ok(())
}
