//! Keeps recently read records in front of another engine.
//!
//! A hit is cheaper than a search through the engine's pages, and never waits for a write. That matters to writes, too:
//! a primary reads the old version of every key that it changes.
//!
//! The cache never answers with anything that the engine wouldn't:
//!
//! - A write first takes its records out of the cache, and puts their new values in after the engine has them.
//! - A read adds what it has found only if no write to the same stripe ran at the same time.

use crate::read_speed::ReadSpeed;
use crate::{ApplyBatch, Engine, EngineError, Keyspace, Statistics};
use bytes::Bytes;
use rustc_hash::FxHashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use types::{EntryId, Record, RecordKey, RecordKind};

/// Partitions are spread over this many locks.
const STRIPES: usize = 16;
/// Longer values are not cached. Copying them takes longer than finding them.
const VALUE_BYTES_MAX: usize = 2 << 10;
/// What a record takes besides its name and value, about.
const RECORD_OVERHEAD_BYTES: usize = 192;

/// An engine with a cache of records.
pub struct CachedEngine<E> {
    inner: E,
    stripes: [Mutex<Stripe>; STRIPES],
    read_speed: ReadSpeed,
}

type Name = (Keyspace, RecordKey);
/// That a record doesn't exist is cached, too.
type Found = Option<Record>;

/// Records enter `recent`. When that is full, it replaces `earlier`, so records that were not used since then are gone.
#[derive(Default)]
struct Stripe {
    recent: Records,
    earlier: Records,
    recent_bytes_max: usize,
    writes_begun: u64,
    writes_ended: u64,
}

#[derive(Default)]
struct Records {
    by_name: FxHashMap<Name, Found>,
    bytes: usize,
}

fn weight((_, key): &Name, record: &Found) -> usize {
    RECORD_OVERHEAD_BYTES + key.name.len() + record.as_ref().map_or(0, |record| record.value.len())
}

impl Records {
    fn remove(&mut self, name: &Name) -> Option<(Name, Found)> {
        self.by_name.remove_entry(name).inspect(|(name, record)| self.bytes -= weight(name, record))
    }

    fn remove_all(&mut self, keyspace: Keyspace) {
        let removed = self.by_name.extract_if(|(of, _), _| *of == keyspace);
        self.bytes -= removed.map(|(name, record)| weight(&name, &record)).sum::<usize>();
    }
}

impl Stripe {
    fn get(&mut self, name: &Name) -> Option<Found> {
        if let Some(record) = self.recent.by_name.get(name) {
            return Some(record.clone());
        }
        let (name, record) = self.earlier.remove(name)?;
        self.insert(name, record.clone());
        Some(record)
    }

    fn remove(&mut self, name: &Name) -> bool {
        self.recent.remove(name).or_else(|| self.earlier.remove(name)).is_some()
    }

    /// Keeps a copy, because the originals may be small parts of large buffers.
    fn replace(&mut self, name: &Name, record: Option<&Record>) {
        self.remove(name);
        if record.is_none_or(|record| record.value.len() <= VALUE_BYTES_MAX) {
            let key = RecordKey { kind: name.1.kind, name: Bytes::copy_from_slice(&name.1.name) };
            let copy = record.map(|record| Record { seq: record.seq, value: Bytes::copy_from_slice(&record.value) });
            self.insert((name.0, key), copy);
        }
    }

    /// The record must not be here yet.
    fn insert(&mut self, name: Name, record: Found) {
        if self.recent.bytes >= self.recent_bytes_max {
            self.earlier = std::mem::take(&mut self.recent);
        }
        self.recent.bytes += weight(&name, &record);
        self.recent.by_name.insert(name, record);
    }
}

impl<E: Engine> CachedEngine<E> {
    /// The cache takes about `cache_bytes` of memory at most.
    pub fn new(inner: E, cache_bytes: usize) -> CachedEngine<E> {
        let stripe = |_| Mutex::new(Stripe { recent_bytes_max: cache_bytes / STRIPES / 2, ..Stripe::default() });
        CachedEngine { inner, stripes: std::array::from_fn(stripe), read_speed: ReadSpeed::default() }
    }

    fn stripe(&self, keyspace: Keyspace) -> MutexGuard<'_, Stripe> {
        lock(&self.stripes[keyspace.partition.0 as usize % STRIPES])
    }

    /// Looks in the cache, and calls `read` if the record is not there.
    fn get_or(
        &self,
        name: &Name,
        read: impl FnOnce() -> Result<Option<Record>, EngineError>,
    ) -> Result<Option<Record>, EngineError> {
        let writes_before = {
            let mut stripe = self.stripe(name.0);
            if let Some(record) = stripe.get(name) {
                self.read_speed.count_hit();
                return Ok(record);
            }
            stripe.writes_ended
        };
        let began = Instant::now();
        let record = read()?;
        self.read_speed.count(began.elapsed(), record.as_ref().map_or(0, |record| record.value.len()));
        let mut stripe = self.stripe(name.0);
        if stripe.writes_begun == writes_before {
            stripe.replace(name, record.as_ref());
        }
        Ok(record)
    }

    /// Runs a write that may change any record of the keyspace.
    fn rewrite<T>(&self, keyspace: Keyspace, write: impl FnOnce() -> T) -> T {
        {
            let mut stripe = self.stripe(keyspace);
            stripe.writes_begun += 1;
            stripe.recent.remove_all(keyspace);
            stripe.earlier.remove_all(keyspace);
        }
        let outcome = write();
        self.stripe(keyspace).writes_ended += 1;
        outcome
    }
}

fn lock(stripe: &Mutex<Stripe>) -> MutexGuard<'_, Stripe> {
    // Nothing that runs under the lock leaves a wrong record behind.
    stripe.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<E: Engine> Engine for CachedEngine<E> {
    fn get(&self, keyspace: Keyspace, key: &RecordKey) -> Result<Option<Record>, EngineError> {
        self.get_or(&(keyspace, key.clone()), || self.inner.get(keyspace, key))
    }

    fn reads_slowly(&self) -> bool {
        self.read_speed.is_slow()
    }

    fn has_cached(&self, keyspace: Keyspace, key: &RecordKey) -> bool {
        self.stripe(keyspace).get(&(keyspace, key.clone())).is_some()
    }

    fn apply(&self, batches: &[ApplyBatch]) -> Result<(), EngineError> {
        // Backwards, so that a record that changes several times is taken out for its last change.
        let mut taken_out = Vec::new();
        for batch in batches.iter().rev() {
            let mut stripe = self.stripe(batch.keyspace);
            stripe.writes_begun += 1;
            let changes = batch.changes.iter().rev().map(|change| ((batch.keyspace, change.key.clone()), change));
            taken_out.extend(changes.filter(|(name, _)| stripe.remove(name)));
        }
        let outcome = self.inner.apply(batches);
        if outcome.is_ok() {
            for (name, change) in taken_out {
                let record = change.value.clone().map(|value| Record { seq: change.seq, value });
                self.stripe(name.0).replace(&name, record.as_ref());
            }
        }
        batches.iter().for_each(|batch| self.stripe(batch.keyspace).writes_ended += 1);
        outcome
    }

    fn load(&self, keyspace: Keyspace, records: Vec<(RecordKey, Record)>, through: EntryId) -> Result<(), EngineError> {
        self.rewrite(keyspace, || self.inner.load(keyspace, records, through))
    }

    fn delete_step(&self, keyspace: Keyspace) -> Result<bool, EngineError> {
        self.rewrite(keyspace, || self.inner.delete_step(keyspace))
    }

    fn applied(&self, keyspace: Keyspace) -> Result<EntryId, EngineError> {
        self.inner.applied(keyspace)
    }

    fn scan(
        &self,
        keyspace: Keyspace,
        kind: RecordKind,
        after: Option<&[u8]>,
        limit_records: usize,
        limit_bytes: usize,
    ) -> Result<Vec<(Bytes, Record)>, EngineError> {
        self.inner.scan(keyspace, kind, after, limit_records, limit_bytes)
    }

    fn keyspaces(&self) -> Result<Vec<Keyspace>, EngineError> {
        self.inner.keyspaces()
    }

    fn checkpoint(&self) -> Result<(), EngineError> {
        self.inner.checkpoint()
    }

    fn statistics(&self) -> Statistics {
        let cached: usize =
            self.stripes.iter().map(lock).map(|stripe| stripe.recent.bytes + stripe.earlier.bytes).sum();
        let inner = self.inner.statistics();
        Statistics { memory_bytes: inner.memory_bytes + cached as u64, ..inner }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemoryEngine, VersionedChange};
    use types::{Generation, PartitionId, Seq, Term};

    const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(1), generation: Generation(1) };

    fn key(number: u32) -> RecordKey {
        RecordKey::user(number.to_string().into())
    }

    /// Writes these versions of a key in one call.
    fn write(engine: &impl Engine, key: &RecordKey, versions: &[u64]) {
        let change = |seq: &u64| VersionedChange { key: key.clone(), value: Some("v".into()), seq: Seq(*seq) };
        let through = EntryId { term: Term(1), seq: Seq(*versions.last().unwrap()) };
        let changes = versions.iter().map(change).collect();
        engine.apply(&[ApplyBatch { keyspace: KEYSPACE, through, changes }]).unwrap();
    }

    fn version(engine: &impl Engine, key: &RecordKey) -> Option<u64> {
        engine.get(KEYSPACE, key).unwrap().map(|record| record.seq.0)
    }

    /// Guards against a slow read that puts an old value into the cache, where every later read would find it.
    #[test]
    fn a_read_that_a_write_overtakes_is_not_cached() {
        let engine = CachedEngine::new(MemoryEngine::new(), 1 << 20);
        write(&engine, &key(0), &[1]);
        let overtaken = || engine.inner.get(KEYSPACE, &key(0)).inspect(|_| write(&engine, &key(0), &[2]));
        engine.get_or(&(KEYSPACE, key(0)), overtaken).unwrap();
        assert_eq!(version(&engine, &key(0)), Some(2));
    }

    /// Guards against stale records after each kind of write.
    #[test]
    fn the_cache_follows_every_write() {
        let engine = CachedEngine::new(MemoryEngine::new(), 1 << 20);
        assert_eq!(version(&engine, &key(0)), None);
        write(&engine, &key(0), &[1]);
        assert_eq!(version(&engine, &key(0)), Some(1));
        write(&engine, &key(0), &[2, 3]);
        let cached = engine.get_or(&(KEYSPACE, key(0)), || panic!("the record was in use, so it stays cached"));
        assert_eq!(cached.unwrap().unwrap().seq, Seq(3));
        let loaded = vec![(key(0), Record { seq: Seq(4), value: "v".into() })];
        engine.load(KEYSPACE, loaded, EntryId { term: Term(1), seq: Seq(4) }).unwrap();
        assert_eq!(version(&engine, &key(0)), Some(4));
        engine.delete(KEYSPACE).unwrap();
        assert_eq!(version(&engine, &key(0)), None);
    }

    /// Guards against a cache that grows with the data.
    #[test]
    fn the_cache_keeps_its_size() {
        let engine = CachedEngine::new(MemoryEngine::new(), STRIPES * 10_000);
        for number in 0..500 {
            write(&engine, &key(number), &[1]);
            version(&engine, &key(number));
        }
        assert!((5_000..11_000).contains(&engine.statistics().memory_bytes));
    }
}
