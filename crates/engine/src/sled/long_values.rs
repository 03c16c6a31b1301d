//! Keeps long values outside the tree, where sled would write them again with each change of a neighbour.
//!
//! Such a value is appended to one of the [`value_files`](super::value_files). Its record names the place. A second item leads back
//! from the place to the record, so the tree also lists what is live in each file ([`layout`]).
//!
//! - Values are durable before the tree refers to them, because sled may make a batch durable at any time.
//! - A file is removed when a checkpoint has made it certain that no record refers to it.
//! - While more than half of the files' space is unused, each new byte pays for moving one old byte out of the sparsest file.
//!   The owner has the rest moved, also when nothing is written.

use super::SledEngine;
use super::failure::sled_error;
use super::layout::{self, Place, StoredRecord, StoredValue};
use super::log_check::corrupt;
use super::value_files::places;
use crate::store_failure::write_panicked;
use crate::{Disk, Engine, EngineError, VerifyStep};
use ::sled::Batch;
use bytes::Bytes;
use types::Seq;

/// About how much is moved in one batch, and verified in one step.
const MOVED_BYTES: u64 = 1 << 20;
const VERIFIED_BYTES: u64 = 2 << 20;

/// A batch for the tree, and what it does to long values.
#[derive(Default)]
pub(super) struct Writes {
    pub(super) batch: Batch,
    /// With the keys and versions of their records, which are not in the batch yet.
    pub(super) long_values: Vec<(Vec<u8>, Seq, Bytes)>,
    pub(super) released: Vec<Place>,
}

impl Writes {
    pub(super) fn release(&mut self, place: Place) {
        self.batch.remove(layout::place_key(place.file, place.offset));
        self.released.push(place);
    }

    pub(super) fn long_bytes(&self) -> u64 {
        self.long_values.iter().map(|(.., value)| value.len() as u64).sum()
    }
}

impl SledEngine {
    /// Stores the long values, and adds their records to the batch.
    pub(super) fn store_long_values(&self, writes: &mut Writes) -> Result<(), EngineError> {
        if writes.long_values.is_empty() {
            return Ok(());
        }
        self.directory.raise_format()?;
        let places = self.values.append(writes.long_values.iter().map(|(.., value)| value))?;
        for ((key, seq, _), place) in writes.long_values.drain(..).zip(places) {
            let (record, place_key) =
                (StoredRecord::encode_apart(&key, seq, place), layout::place_key(place.file, place.offset));
            writes.batch.insert(&place_key[..], layout::encode_place(&place_key, place, &key));
            writes.batch.insert(key, record);
        }
        Ok(())
    }

    /// Moves about as many old bytes as are `owed`, if that is worth it. The caller is the only writer.
    pub(super) fn move_long_values(&self, owed: &mut u64) -> Result<(), EngineError> {
        while *owed >= MOVED_BYTES {
            *owed = match self.values.sparsest(Disk { free_bytes: u64::MAX, is_nearly_full: false }) {
                Some(file) => owed.saturating_sub(self.move_first_values_of(file)?),
                None => 0,
            };
        }
        Ok(())
    }

    /// See [`Engine::reclaim`].
    pub(super) fn reclaim_value_files(&self, disk: Disk) -> Result<bool, EngineError> {
        self.usable()?;
        let has_moved = {
            let _writing = self.writer.lock().map_err(|_| write_panicked())?;
            self.values.close_if_full()?;
            self.values.sparsest(disk).map(|file| self.move_first_values_of(file)).transpose()?.is_some()
        };
        self.keyspaces.let_readers_in();
        if !self.values.empty().is_empty() {
            self.checkpoint()?;
        }
        Ok(has_moved)
    }

    /// Returns how many bytes it has moved. The caller is the only writer.
    fn move_first_values_of(&self, file: u32) -> Result<u64, EngineError> {
        match self.first_values_of(file) {
            Ok(writes) if !writes.released.is_empty() => {
                let bytes = writes.long_bytes();
                return self.write(writes, Default::default()).map(|()| bytes);
            }
            Ok(_) => {}
            Err(error) => self.values.damage.note(error.damage().ok_or(error)?),
        }
        self.values.suspect(file);
        Ok(0)
    }

    fn first_values_of(&self, file: u32) -> Result<Writes, EngineError> {
        let (mut writes, mut bytes) = (Writes::default(), 0);
        let damaged = || EngineError::corrupt(format!("a value in {} is damaged", self.values.path(file).display()));
        for item in places(&self.db, &self.path, layout::place_key(file, 0)) {
            let (place, key) = item?;
            if place.file != file || bytes >= MOVED_BYTES {
                break;
            }
            bytes += u64::from(place.bytes);
            writes.release(place);
            // A record that was too damaged to read has left its place behind when it was deleted.
            let Some(stored) = self.db.get(&key).map_err(|error| sled_error("read", &self.path, error))? else {
                continue;
            };
            let record = StoredRecord::decode(&key, &stored).map_err(|_| damaged())?;
            if record.content == StoredValue::Apart(place) {
                writes.long_values.push((key, record.seq, self.values.read(place)?.ok_or_else(damaged)?));
            }
        }
        Ok(writes)
    }

    /// See [`Engine::verify_step`](crate::Engine::verify_step). The position is the key of a place.
    pub(super) fn verify_long_values(&self, position: &[u8]) -> Result<VerifyStep, EngineError> {
        let (mut step, mut next) = (Vec::<Place>::new(), None);
        for item in places(&self.db, &self.path, position.to_vec()) {
            let (place, _) = item?;
            if step.first().is_some_and(|first| first.file != place.file || place.end() > first.end() + VERIFIED_BYTES)
            {
                next = Some(layout::place_key(place.file, place.offset));
                break;
            }
            step.push(place);
        }
        let (read_bytes, damaged) = self.values.verify(&step)?;
        for Place { file, offset, .. } in damaged {
            // Its file may have been emptied and removed meanwhile.
            let is_live = self.db.contains_key(layout::place_key(file, offset));
            if is_live.map_err(|error| sled_error("read", &self.path, error))? {
                return corrupt(&self.values.path(file), offset.into(), "the content doesn't match its checksum");
            }
        }
        Ok(VerifyStep { read_bytes, next })
    }
}
