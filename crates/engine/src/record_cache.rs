//! Recently used records, in a bounded amount of memory.
//!
//! A record's name and value are copied into one allocation. So a hit reads few places in memory, and no record keeps a large
//! buffer alive of which it was a part.

use crate::Keyspace;
use bytes::Bytes;
use hashbrown::HashTable;
use rustc_hash::FxBuildHasher;
use std::hash::BuildHasher;
use types::{Record, RecordKey, RecordKind, Seq};

/// Longer values are not cached. Copying them takes longer than finding them.
const VALUE_BYTES_MAX: usize = 2 << 10;
/// What a record takes besides its name and value, about.
const RECORD_OVERHEAD_BYTES: usize = 128;

pub(crate) type Name<'a> = (Keyspace, &'a RecordKey);

/// Records enter `recent`. When that is full, it replaces `earlier`, so records that were not used since then are gone.
pub(crate) struct RecordCache {
    recent: Records,
    earlier: Records,
    recent_bytes_max: usize,
}

#[derive(Default)]
struct Records {
    table: HashTable<CachedRecord>,
    bytes: usize,
}

pub(crate) struct CachedRecord {
    keyspace: Keyspace,
    kind: RecordKind,
    /// `None` if the record doesn't exist. That is cached, too.
    seq: Option<Seq>,
    name_bytes: u32,
    name_and_value: Box<[u8]>,
}

fn hash_of(keyspace: Keyspace, name: &[u8]) -> u64 {
    FxBuildHasher.hash_one((keyspace, name))
}

impl CachedRecord {
    fn name(&self) -> &[u8] {
        &self.name_and_value[..self.name_bytes as usize]
    }

    fn is(&self, (keyspace, key): Name<'_>) -> bool {
        self.keyspace == keyspace && self.kind == key.kind && self.name() == key.name
    }

    fn hash(&self) -> u64 {
        hash_of(self.keyspace, self.name())
    }

    fn weight(&self) -> usize {
        RECORD_OVERHEAD_BYTES + self.name_and_value.len()
    }

    pub(crate) fn to_record(&self) -> Option<Record> {
        let value = &self.name_and_value[self.name_bytes as usize..];
        self.seq.map(|seq| Record { seq, value: Bytes::copy_from_slice(value) })
    }
}

impl Records {
    fn remove(&mut self, name: Name<'_>) -> Option<CachedRecord> {
        let (record, _) = self.table.find_entry(hash_of(name.0, &name.1.name), |record| record.is(name)).ok()?.remove();
        self.bytes -= record.weight();
        Some(record)
    }
}

impl RecordCache {
    pub(crate) fn new(bytes_max: usize) -> RecordCache {
        RecordCache { recent: Records::default(), earlier: Records::default(), recent_bytes_max: bytes_max / 2 }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.recent.bytes + self.earlier.bytes
    }

    pub(crate) fn get(&mut self, name: Name<'_>) -> Option<&CachedRecord> {
        match self.recent.table.find_bucket_index(hash_of(name.0, &name.1.name), |record| record.is(name)) {
            Some(index) => self.recent.table.get_bucket(index),
            None => self.earlier.remove(name).map(|record| self.insert(record)),
        }
    }

    /// Returns whether the record was here.
    pub(crate) fn remove(&mut self, name: Name<'_>) -> bool {
        self.recent.remove(name).or_else(|| self.earlier.remove(name)).is_some()
    }

    pub(crate) fn remove_all(&mut self, keyspace: Keyspace) {
        for records in [&mut self.recent, &mut self.earlier] {
            let removed = records.table.extract_if(|record| record.keyspace == keyspace);
            records.bytes -= removed.map(|record| record.weight()).sum::<usize>();
        }
    }

    /// `found` is the record's seq and value, or `None` if it doesn't exist.
    pub(crate) fn replace(&mut self, name: Name<'_>, found: Option<(Seq, &[u8])>) {
        self.remove(name);
        let ((keyspace, key), (seq, value)) = (name, found.unzip());
        let value = value.unwrap_or_default();
        if value.len() <= VALUE_BYTES_MAX
            && let Ok(name_bytes) = u32::try_from(key.name.len())
        {
            let name_and_value = [&key.name, value].concat().into();
            self.insert(CachedRecord { keyspace, kind: key.kind, seq, name_bytes, name_and_value });
        }
    }

    /// The record must not be here yet.
    fn insert(&mut self, record: CachedRecord) -> &CachedRecord {
        if self.recent.bytes >= self.recent_bytes_max {
            self.earlier = std::mem::take(&mut self.recent);
        }
        self.recent.bytes += record.weight();
        self.recent.table.insert_unique(record.hash(), record, CachedRecord::hash).into_mut()
    }
}
