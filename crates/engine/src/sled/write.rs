//! Everything that changes the store.

use super::failure::corrupt_record;
use super::keyspace_headers::{self, HeaderChanges, KeyspaceState};
use super::layout::{self, StoredRecord, StoredValue};
use super::long_values::Writes;
use super::{SledEngine, watchdog};
use crate::keyspace_header::KeyspaceHeader;
use crate::store_failure::write_panicked;
use crate::{ApplyBatch, EngineError, Keyspace, LONG_VALUE_BYTES, VersionedChange, check_sizes};
use std::collections::BTreeMap;

/// How many items one step of a deletion removes. Readers have to wait for a step.
const DELETE_STEP_ITEMS: usize = 128;

impl SledEngine {
    /// See [`Engine::apply`](crate::Engine::apply).
    pub(super) fn apply_batches(&self, batches: &[ApplyBatch]) -> Result<(), EngineError> {
        check_sizes(batches)?;
        self.usable()?;
        let mut owed = self.writer.lock().map_err(|_| write_panicked())?;
        self.move_long_values(&mut owed)?;
        let mut headers = BTreeMap::new();
        let mut changes = Vec::with_capacity(batches.iter().map(|batch| batch.changes.len()).sum());
        for ApplyBatch { keyspace, through, changes: of_batch } in batches {
            let header = match headers.get(keyspace) {
                Some(header) => *header,
                None => self.header_to_write(*keyspace)?,
            };
            if *through < header.applied {
                return Err(EngineError::Backwards { keyspace: *keyspace, applied: header.applied, through: *through });
            }
            headers.insert(*keyspace, KeyspaceHeader { applied: *through, ..header });
            changes
                .extend(of_batch.iter().map(|change| (layout::record_key(*keyspace, &change.key), *keyspace, change)));
        }
        // Sorted as in the tree, so that neighbouring records share a page. Of several changes to a record, the last
        // one stays.
        changes.sort_by(|a, b| a.0.cmp(&b.0));
        let mut writes = Writes::default();
        let mut changes = changes.into_iter().peekable();
        while let Some((stored_key, keyspace, change)) = changes.next() {
            if changes.peek().is_some_and(|next| next.0 == stored_key) {
                continue;
            }
            if let Some(header) = headers.get_mut(&keyspace) {
                self.add_change(&mut writes, header, keyspace, stored_key, change)?;
            }
        }
        *owed += writes.long_bytes();
        self.write(writes, headers.into_iter().map(|(keyspace, header)| (keyspace, Some(header))).collect())
    }

    /// Carries out one step of a deletion. Returns whether it was the last.
    pub(super) fn delete_some(&self, keyspace: Keyspace) -> Result<bool, EngineError> {
        self.usable()?;
        let _writing = self.writer.lock().map_err(|_| write_panicked())?;
        let header = match self.keyspaces.read().map_err(|_| write_panicked())?.get(&keyspace) {
            None => return Ok(true),
            Some(KeyspaceState::Sound(header)) => *header,
            // A damaged keyspace can be deleted.
            Some(KeyspaceState::HeaderMissing) => KeyspaceHeader::default(),
        };
        let mut writes = Writes::default();
        let mut items = 0;
        for item in self.db.scan_prefix(layout::keyspace_prefix(keyspace)).take(DELETE_STEP_ITEMS) {
            let (key, stored) = item.map_err(|error| self.read_error(keyspace, error))?;
            if layout::is_record(&key)
                && let Ok(StoredRecord { content: StoredValue::Apart(place), .. }) = StoredRecord::decode(&key, &stored)
            {
                writes.release(place);
            }
            writes.batch.remove(key);
            items += 1;
        }
        let last = items == 0;
        // The header is removed last. Until then the keyspace is listed, so a deletion continues after a crash.
        let header = (!last).then_some(KeyspaceHeader { deleting: true, ..header });
        self.write(writes, [(keyspace, header)].into())?;
        Ok(last)
    }

    /// The keyspace's present header, to which a batch adds its changes.
    fn header_to_write(&self, keyspace: Keyspace) -> Result<KeyspaceHeader, EngineError> {
        match self.keyspaces.read().map_err(|_| write_panicked())?.get(&keyspace) {
            None => Ok(KeyspaceHeader::default()),
            Some(KeyspaceState::HeaderMissing) => Err(EngineError::corrupt_in(keyspace, "its header is missing")),
            Some(KeyspaceState::Sound(header)) if header.deleting => Err(EngineError::Deleting { keyspace }),
            Some(KeyspaceState::Sound(header)) => Ok(*header),
        }
    }

    /// Adds one change to `writes` and to the counters. Reads the old record to know its length and its place.
    fn add_change(
        &self,
        writes: &mut Writes,
        header: &mut KeyspaceHeader,
        keyspace: Keyspace,
        stored_key: Vec<u8>,
        change: &VersionedChange,
    ) -> Result<(), EngineError> {
        let old = self.db.get(&stored_key).map_err(|error| self.read_error(keyspace, error))?;
        let old = old.as_ref().map(|stored| StoredRecord::decode(&stored_key, stored)).transpose();
        let old = old.map_err(|what| corrupt_record(keyspace, (change.key.kind, &change.key.name), what))?;
        let old = old.map(|record| record.content);
        let value = change.value.as_ref();
        header.counts.count(&change.key, old.as_ref().map(StoredValue::value_bytes), value.map(|value| value.len()));
        match old {
            Some(StoredValue::Apart(place)) => writes.release(place),
            Some(StoredValue::Chunked { value_bytes }) => {
                for index in 0..layout::chunks_of(value_bytes) {
                    writes.batch.remove(layout::chunk_key(keyspace, change.key.kind, &change.key.name, index));
                }
            }
            Some(StoredValue::Inline(_)) | None => {}
        }
        match value {
            Some(value) if value.len() >= LONG_VALUE_BYTES => {
                writes.long_values.push((stored_key, change.seq, value.clone()));
            }
            Some(value) => {
                let stored = StoredRecord::encode(&stored_key, change.seq, value);
                writes.batch.insert(stored_key, stored);
            }
            None if old.is_some() => writes.batch.remove(stored_key),
            None => {}
        }
        Ok(())
    }

    /// Writes a batch together with its headers. Readers see both at the same moment.
    pub(super) fn write(&self, mut writes: Writes, changes: HeaderChanges) -> Result<(), EngineError> {
        self.store_long_values(&mut writes).map_err(|error| self.failure.remember(error))?;
        let Writes { mut batch, released, .. } = writes;
        // Checked here, because a reader may wait forever for the failed write, and this function then for the reader.
        self.db.context.global_error().map_err(|error| self.fail("write", error))?;
        let mut keyspaces = self.keyspaces.write().map_err(|_| write_panicked())?;
        keyspace_headers::add(&mut batch, &keyspaces, &changes);
        // Sled can't undo a half-finished batch. It also moves other pages meanwhile, and fails if one is damaged.
        let applied = self.watchdog.wait_for(&self.db, watchdog::LOOKS_MAX, |db| db.apply_batch(batch));
        if let Err(error) = applied {
            // A rebuild must not copy them.
            keyspaces.extend(changes.into_keys().map(|keyspace| (keyspace, KeyspaceState::HeaderMissing)));
            return Err(self.fail("write", error));
        }
        self.values.release(&released);
        for (keyspace, header) in changes {
            match header {
                Some(header) => keyspaces.insert(keyspace, KeyspaceState::Sound(header)),
                None => keyspaces.remove(&keyspace),
            };
        }
        Ok(())
    }
}
