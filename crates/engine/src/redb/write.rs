//! Everything that changes the store.

use super::RedbEngine;
use super::checkpoint_reader::Checkpoint;
use super::failure::unknown_row;
use super::layout::{self, StoredRecord};
use super::store::{KEYSPACES, PARTS, RECORDS};
use crate::keyspace_header::{self, KeyspaceHeader};
use crate::prefix_range::end_of;
use crate::store_failure::write_panicked;
use crate::{ApplyBatch, EngineError, Keyspace, VersionedChange, check_size, check_sizes};
use ::redb::{CursorError, Database, Durability, Error, Table, WriteTransaction};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, MutexGuard};
use types::{EntryId, Record, RecordKey, Seq};

/// How many rows one step of a deletion removes, which takes a few milliseconds. Readers don't wait for it.
const DELETE_STEP_ROWS: usize = 1000;

/// Changed headers. `None` removes one.
type HeaderChanges = BTreeMap<Keyspace, Option<KeyspaceHeader>>;

/// Creates the tables of a new store, durably.
pub(super) fn create_tables(database: &Database) -> Result<(), Error> {
    let transaction = database.begin_write()?;
    Tables::open(&transaction)?;
    commit_durably(transaction)
}

fn commit_durably(mut transaction: WriteTransaction) -> Result<(), Error> {
    // Saves which pages are free, so that redb need not read the whole file after a crash.
    transaction.set_quick_repair(true);
    Ok(transaction.commit()?)
}

impl RedbEngine {
    /// See [`Engine::apply`](crate::Engine::apply).
    pub(super) fn apply_batches(&self, batches: &[ApplyBatch]) -> Result<(), EngineError> {
        check_sizes(batches)?;
        let _writing = self.begin_to_write()?;
        let mut headers = BTreeMap::new();
        let mut changes = Vec::with_capacity(batches.iter().map(|batch| batch.changes.len()).sum());
        for ApplyBatch { keyspace, through, changes: of_batch } in batches {
            let before = match headers.get(keyspace) {
                Some(header) => *header,
                None => self.header_to_write(*keyspace)?,
            };
            headers.insert(*keyspace, moved(*keyspace, before, *through)?);
            changes.extend(of_batch.iter().map(|change| {
                let VersionedChange { key, value, seq } = change;
                (layout::record_key(*keyspace, key.kind, &key.name), *keyspace, key, value.as_deref(), *seq)
            }));
        }
        // Sorted as in the tree, so that neighbouring records share pages. Of several changes to a record, the last one
        // stays.
        changes.sort_by(|a, b| a.0.cmp(&b.0));
        self.commit(|tables| {
            let mut changes = changes.into_iter().peekable();
            while let Some((record_key, keyspace, key, value, seq)) = changes.next() {
                if changes.peek().is_some_and(|next| next.0 == record_key) {
                    continue;
                }
                let old_bytes = tables.change(&record_key, value, seq)?;
                if let Some(header) = headers.get_mut(&keyspace) {
                    header.counts.count(key, old_bytes, value.map(<[u8]>::len));
                }
            }
            Ok(headers.into_iter().map(|(keyspace, header)| (keyspace, Some(header))).collect())
        })
    }

    /// See [`Engine::load`](crate::Engine::load). Sorted rows that are new go into the tree without a search for each.
    pub(super) fn load_records(
        &self,
        keyspace: Keyspace,
        records: &[(RecordKey, Record)],
        through: EntryId,
    ) -> Result<(), EngineError> {
        for (key, record) in records {
            check_size(keyspace, key, Some(&record.value))?;
        }
        let _writing = self.begin_to_write()?;
        let mut header = moved(keyspace, self.header_to_write(keyspace)?, through)?;
        let mut records: Vec<(Vec<u8>, &RecordKey, &Record)> = records
            .iter()
            .map(|(key, record)| (layout::record_key(keyspace, key.kind, &key.name), key, record))
            .collect();
        records.sort_by(|a, b| a.0.cmp(&b.0));
        // Of several records with the same name, the last one stays.
        records.dedup_by(|later, earlier| {
            let is_same = later.0 == earlier.0;
            if is_same {
                std::mem::swap(later, earlier);
            }
            is_same
        });
        self.commit(|tables| {
            let rows = records.iter().map(|(record_key, _, record)| {
                (record_key.as_slice(), layout::split(record_key, &record.value).record(record.seq))
            });
            let is_new = insert_new(&mut tables.records, &rows.collect::<Vec<_>>())?;
            let mut parts = Vec::new();
            for ((record_key, key, record), is_new) in records.iter().zip(is_new) {
                let old_bytes = if is_new {
                    let split = layout::split(record_key, &record.value);
                    parts.extend(
                        (0..).zip(split.parts).map(|(index, part)| (layout::part_key(record_key, index), part)),
                    );
                    None
                } else {
                    tables.change(record_key, Some(&record.value), record.seq)?
                };
                header.counts.count(key, old_bytes, Some(record.value.len()));
            }
            parts.sort_by(|a, b| a.0.cmp(&b.0));
            insert_new(&mut tables.parts, &parts)?;
            Ok([(keyspace, Some(header))].into())
        })
    }

    /// Carries out one step of a deletion. Returns whether it was the last.
    pub(super) fn delete_some(&self, keyspace: Keyspace) -> Result<bool, EngineError> {
        let _writing = self.begin_to_write()?;
        let header = match self.keyspaces.write().map_err(|_| write_panicked())?.get_mut(&keyspace) {
            None => return Ok(true),
            Some(header) => {
                // From now on, readers find nothing.
                header.deleting = true;
                *header
            }
        };
        self.commit(|tables| {
            let mut left = DELETE_STEP_ROWS;
            let prefix = layout::keyspace_key(keyspace);
            let end = end_of(&prefix);
            for table in [&mut tables.records, &mut tables.parts] {
                let range = (Bound::Included(prefix.as_slice()), end.as_ref().map(Vec::as_slice));
                for row in table.extract_if(range, |_, _| true)?.take(left) {
                    row?;
                    left -= 1;
                }
            }
            // The header is removed together with the last rows. Until then the keyspace is listed, so a deletion
            // continues after a crash.
            Ok([(keyspace, (left == 0).then_some(header))].into())
        })?;
        Ok(!self.keyspaces.read().map_err(|_| write_panicked())?.contains_key(&keyspace))
    }

    /// Makes everything durable that was committed before.
    pub(super) fn commit_durably(&self) -> Result<Arc<Checkpoint>, EngineError> {
        let mut last = self.begin_to_write()?;
        if let Some(last) = last.take() {
            last.outdate();
        }
        let done = self.database.begin_write().map_err(Error::from).and_then(commit_durably);
        done.map_err(|error| self.fail("sync", error))?;
        Ok(last.insert(Arc::new(Checkpoint::take(&self.checksums))).clone())
    }

    pub(super) fn begin_to_write(&self) -> Result<MutexGuard<'_, Option<Arc<Checkpoint>>>, EngineError> {
        let writing = self.writer.lock().map_err(|_| write_panicked())?;
        self.failure.check()?;
        Ok(writing)
    }

    /// The keyspace's present header, to which a batch adds its changes.
    fn header_to_write(&self, keyspace: Keyspace) -> Result<KeyspaceHeader, EngineError> {
        match self.keyspaces.read().map_err(|_| write_panicked())?.get(&keyspace) {
            Some(header) if header.deleting => Err(EngineError::Deleting { keyspace }),
            header => Ok(header.copied().unwrap_or_default()),
        }
    }

    /// Commits what `work` does, together with the headers that it returns. It is not durable yet.
    fn commit(&self, work: impl FnOnce(&mut Tables<'_>) -> Result<HeaderChanges, Error>) -> Result<(), EngineError> {
        let commit = || -> Result<HeaderChanges, Error> {
            let mut transaction = self.database.begin_write()?;
            transaction.set_durability(Durability::None)?;
            let mut tables = Tables::open(&transaction)?;
            let headers = work(&mut tables)?;
            for (keyspace, header) in &headers {
                let key = layout::keyspace_key(*keyspace);
                match header {
                    Some(header) => {
                        let row = keyspace_header::encode(*keyspace, header);
                        tables.keyspaces.insert(key.as_slice(), row.as_slice())?;
                    }
                    None => {
                        tables.keyspaces.remove(key.as_slice())?;
                    }
                }
            }
            drop(tables);
            transaction.commit()?;
            Ok(headers)
        };
        let headers = commit().map_err(|error| self.fail("write", error))?;
        let mut keyspaces = self.keyspaces.write().map_err(|_| write_panicked())?;
        for (keyspace, header) in headers {
            match header {
                Some(header) => keyspaces.insert(keyspace, header),
                None => keyspaces.remove(&keyspace),
            };
        }
        Ok(())
    }
}

/// The header after a batch through this entry. P1 (committed state only): it never moves backwards.
fn moved(keyspace: Keyspace, header: KeyspaceHeader, through: EntryId) -> Result<KeyspaceHeader, EngineError> {
    if through < header.applied {
        return Err(EngineError::Backwards { keyspace, applied: header.applied, through });
    }
    Ok(KeyspaceHeader { applied: through, ..header })
}

type RowTable<'a> = Table<'a, &'static [u8], &'static [u8]>;

/// The tables within a transaction.
struct Tables<'a> {
    keyspaces: RowTable<'a>,
    records: RowTable<'a>,
    parts: RowTable<'a>,
}

impl<'a> Tables<'a> {
    fn open(transaction: &'a WriteTransaction) -> Result<Tables<'a>, Error> {
        Ok(Tables {
            keyspaces: transaction.open_table(KEYSPACES)?,
            records: transaction.open_table(RECORDS)?,
            parts: transaction.open_table(PARTS)?,
        })
    }

    /// Puts or deletes a record. Returns the length of the value that was there before.
    fn change(&mut self, record_key: &[u8], value: Option<&[u8]>, seq: Seq) -> Result<Option<usize>, Error> {
        let mut parts = 0;
        let old = match value {
            Some(value) => {
                let split = layout::split(record_key, value);
                let row = split.record(seq);
                for part in split.parts {
                    self.parts.insert(layout::part_key(record_key, parts).as_slice(), part)?;
                    parts += 1;
                }
                self.records.insert(record_key, row.as_slice())?
            }
            None => self.records.remove(record_key)?,
        };
        let Some(old) = old else { return Ok(None) };
        let old = StoredRecord::decode(old.value()).ok_or_else(|| unknown_row(record_key))?;
        for surplus in parts..old.parts(record_key) {
            self.parts.remove(layout::part_key(record_key, surplus).as_slice())?;
        }
        Ok(Some(old.value_bytes))
    }
}

/// Inserts sorted rows whose keys are new. Says for each row whether it was; the others stay as they were.
fn insert_new<K: AsRef<[u8]>, V: AsRef<[u8]>>(table: &mut RowTable<'_>, rows: &[(K, V)]) -> Result<Vec<bool>, Error> {
    let mut is_new = Vec::with_capacity(rows.len());
    while let Some((first, _)) = rows.get(is_new.len()) {
        // All rows up to the next key in the table go into the gap before it.
        let mut gap = table.lower_bound_mut(Bound::Included(first.as_ref()))?;
        let before = is_new.len();
        for (key, value) in &rows[before..] {
            match gap.insert_before(key.as_ref(), value.as_ref()) {
                Ok(()) => is_new.push(true),
                Err(CursorError::UnorderedKey) => break,
                Err(error) => return Err(error.into()),
            }
        }
        gap.close()?;
        if is_new.len() == before {
            is_new.push(false);
        }
    }
    Ok(is_new)
}
