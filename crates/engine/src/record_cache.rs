//! Recently used records, in a bounded amount of memory.
//!
//! A record's name and value are copied into one allocation. So a hit reads few places in memory, and no record keeps a large
//! buffer alive of which it was a part.
//!
//! Of a record that is only written, the version is enough. Several times as many of those fit.

use crate::Keyspace;
use bytes::Bytes;
use hashbrown::HashTable;
use rustc_hash::FxBuildHasher;
use std::hash::BuildHasher;
use types::{Record, RecordKey, RecordKind, Seq};

/// Of longer values, only the version is cached. Copying them takes longer than finding them.
const VALUE_BYTES_MAX: usize = 2 << 10;
/// What a record takes besides its name and value, about.
const RECORD_OVERHEAD_BYTES: usize = 128;

pub(crate) type Name<'a> = (Keyspace, &'a RecordKey);

/// What is known about a record.
#[derive(Clone, Copy)]
pub(crate) enum Known<'a> {
    /// Its version and value, or that it doesn't exist.
    Whole(Option<(Seq, &'a [u8])>),
    /// Its version, or that it doesn't exist.
    Version(Option<Seq>),
}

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
    is_whole: bool,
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

    pub(crate) fn version(&self) -> Option<Seq> {
        self.seq
    }

    /// Whether [`CachedRecord::to_record`] has an answer.
    pub(crate) fn is_whole(&self) -> bool {
        self.is_whole
    }

    /// The outer `None` means that only the version is here.
    pub(crate) fn to_record(&self) -> Option<Option<Record>> {
        let value = &self.name_and_value[self.name_bytes as usize..];
        self.is_whole.then(|| self.seq.map(|seq| Record { seq, value: Bytes::copy_from_slice(value) }))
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

    pub(crate) fn remove(&mut self, name: Name<'_>) -> Option<CachedRecord> {
        self.recent.remove(name).or_else(|| self.earlier.remove(name))
    }

    pub(crate) fn remove_all(&mut self, keyspace: Keyspace) {
        for records in [&mut self.recent, &mut self.earlier] {
            let removed = records.table.extract_if(|record| record.keyspace == keyspace);
            records.bytes -= removed.map(|record| record.weight()).sum::<usize>();
        }
    }

    pub(crate) fn replace(&mut self, name: Name<'_>, known: Known<'_>) {
        self.remove(name);
        let (seq, value) = match known {
            Known::Whole(Some((seq, value))) => (Some(seq), Some(value).filter(|value| value.len() <= VALUE_BYTES_MAX)),
            Known::Whole(None) => (None, Some(&[][..])),
            Known::Version(seq) => (seq, None),
        };
        let (keyspace, key) = name;
        if let Ok(name_bytes) = u32::try_from(key.name.len()) {
            let (is_whole, name_and_value) = (value.is_some(), [&key.name, value.unwrap_or_default()].concat().into());
            self.insert(CachedRecord { keyspace, kind: key.kind, seq, is_whole, name_bytes, name_and_value });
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
