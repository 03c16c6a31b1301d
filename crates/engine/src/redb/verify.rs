//! Verifies and rebuilds the store. Both read the last checkpoint through [`checkpoint_reader`](super::checkpoint_reader).

use super::checkpoint_reader::Checkpoint;
use super::failure::redb_error;
use super::store::{KEYSPACES, PARTS, RECORDS, Rows};
use super::{RedbEngine, Snapshot, read_headers};
use crate::rebuild::{PAGE_BYTES, PAGE_RECORDS, rebuild};
use crate::selection::Selection;
use crate::store_failure::write_panicked;
use crate::{EngineError, Keyspace, VerifyStep};
use ::redb::{Error, ReadOnlyDatabase, ReadableDatabase, ReadableTable};
use std::ops::Bound;
use std::sync::Arc;

const TABLES: [Rows; 3] = [KEYSPACES, RECORDS, PARTS];
const STEP_BYTES: u64 = 1 << 20;

impl RedbEngine {
    /// See [`Engine::verify_step`](crate::Engine::verify_step). The position is a table's index, followed by the last key
    /// that was read in it.
    pub(super) fn verify_rows(&self, position: &[u8]) -> Result<VerifyStep, EngineError> {
        let Some((&table, after)) = position.split_first() else {
            self.directory.verify_format()?;
            let _writing = self.begin_to_write()?;
            return Ok(VerifyStep { read_bytes: self.checksums.verify_file()?, next: Some(vec![0]) });
        };
        let Some(rows) = TABLES.get(usize::from(table)) else { return Ok(VerifyStep { read_bytes: 0, next: None }) };
        let checkpoint = self.last_checkpoint()?;
        let read_before = checkpoint.read_bytes();
        let mut after = after.to_vec();
        let mut open = self.verifying.lock().map_err(|_| write_panicked())?;
        let mut read = || {
            let database = match open.take() {
                Some((of, database)) if Arc::ptr_eq(&of, &checkpoint) => database,
                _ => checkpoint.open(&self.path, &self.checksums)?,
            };
            let has_ended = read_rows(&database, *rows, &mut after, &checkpoint)?;
            *open = (!has_ended).then(|| (checkpoint.clone(), database));
            Ok(has_ended)
        };
        let next = match read() {
            Ok(true) => vec![table + 1],
            Err(error) if !checkpoint.is_outdated() => return Err(redb_error("read", &self.path, error)),
            _ => [&[table], &after[..]].concat(),
        };
        Ok(VerifyStep { read_bytes: checkpoint.read_bytes() - read_before, next: Some(next) })
    }

    /// See [`Engine::rebuild`](crate::Engine::rebuild).
    pub(super) fn rebuild_from_checkpoint(&self) -> Result<Vec<Keyspace>, EngineError> {
        let committed = self.commit_durably();
        // Held to the end. Another checkpoint would make the reads fail, and healthy keyspaces would be left out.
        let last = self.writer.lock().map_err(|_| write_panicked())?;
        let checkpoint = match committed {
            Ok(checkpoint) => last.clone().unwrap_or(checkpoint),
            // As after a crash, the write-ahead log has what came after the last one.
            Err(error) if error.is_damage() => last.clone().ok_or(error)?,
            Err(error) => return Err(error),
        };
        let open = || checkpoint.open(&self.path, &self.checksums);
        // If this fails, the error isn't about one keyspace.
        let headers = open().and_then(|database| read_headers(&database));
        let headers = headers.map_err(|error| redb_error("open", &self.path, error))?;
        let headers = headers.into_iter().map(|(keyspace, header)| (keyspace, Some(header)));
        let mut working = None;
        rebuild(headers, self.directory.path(), RedbEngine::open, |keyspace, kind, after| {
            let mut scan = || {
                let database = working.take().map_or_else(open, Ok)?;
                let page = Snapshot::take(&database)?
                    .select(keyspace, &Selection::after(kind, after, PAGE_RECORDS, PAGE_BYTES))?;
                working = Some(database);
                Ok(page)
            };
            scan().map_err(|error| redb_error("read", &self.path, error))
        })
    }

    fn last_checkpoint(&self) -> Result<Arc<Checkpoint>, EngineError> {
        let last = self.begin_to_write()?.clone();
        last.map_or_else(|| self.commit_durably(), Ok)
    }
}

/// Reads the rows of one step, and moves `after` along. Returns whether the table has ended.
fn read_rows(
    database: &ReadOnlyDatabase,
    rows: Rows,
    after: &mut Vec<u8>,
    checkpoint: &Checkpoint,
) -> Result<bool, Error> {
    let enough_bytes = checkpoint.read_bytes() + STEP_BYTES;
    let table = database.begin_read()?.open_table(rows)?;
    let start = after.clone();
    for row in table.range((Bound::Excluded(start.as_slice()), Bound::Unbounded))? {
        row?.0.value().clone_into(after);
        if checkpoint.read_bytes() >= enough_bytes {
            return Ok(false);
        }
    }
    Ok(true)
}
