//! Keeps recently read records in front of another engine.
//!
//! A hit is cheaper than a search through the engine's pages, and never waits for a write. That matters to writes, too:
//! a primary reads the old version of every key that it changes.
//!
//! The cache never answers with anything that the engine wouldn't:
//!
//! - A write first takes its records out of the cache, and puts their new values in after the engine has them.
//! - A read adds what it has found only if no write to the same stripe ran at the same time.

use crate::read_speed::{ReadSpeed, disk_bytes};
use crate::record_cache::{CachedRecord, Known, Name, RecordCache};
use crate::selection::Selection;
use crate::{ApplyBatch, Engine, EngineError, Keyspace, Statistics, VerifyStep};
use bytes::Bytes;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use types::{EntryId, Record, RecordKey, Seq};

/// Partitions are spread over this many locks.
const STRIPES: usize = 16;

/// An engine with a cache of records.
pub struct CachedEngine<E> {
    inner: E,
    stripes: [Mutex<Stripe>; STRIPES],
    read_speed: ReadSpeed,
}

struct Stripe {
    records: RecordCache,
    writes_begun: u64,
    writes_ended: u64,
}

impl<E: Engine> CachedEngine<E> {
    /// The cache takes about `cache_bytes` of memory at most.
    pub fn new(inner: E, cache_bytes: usize) -> CachedEngine<E> {
        let stripe = |_| {
            Mutex::new(Stripe { records: RecordCache::new(cache_bytes / STRIPES), writes_begun: 0, writes_ended: 0 })
        };
        CachedEngine { inner, stripes: std::array::from_fn(stripe), read_speed: ReadSpeed::default() }
    }

    fn stripe(&self, keyspace: Keyspace) -> MutexGuard<'_, Stripe> {
        lock(&self.stripes[keyspace.partition.0 as usize % STRIPES])
    }

    /// Looks in the cache, and calls `read` if the record is not there.
    fn get_or(
        &self,
        name: Name<'_>,
        read: impl FnOnce() -> Result<Option<Record>, EngineError>,
    ) -> Result<Option<Record>, EngineError> {
        self.look_up(name, CachedRecord::to_record, read, |record| {
            Known::Whole(record.as_ref().map(|record| (record.seq, &record.value[..])))
        })
    }

    /// Asks `cached` for an answer. Without one, calls `read`, and remembers what `known` learns from its result.
    fn look_up<T>(
        &self,
        name: Name<'_>,
        cached: impl FnOnce(&CachedRecord) -> Option<T>,
        read: impl FnOnce() -> Result<T, EngineError>,
        known: impl FnOnce(&T) -> Known<'_>,
    ) -> Result<T, EngineError> {
        let writes_before = {
            let mut stripe = self.stripe(name.0);
            if let Some(answer) = stripe.records.get(name).and_then(cached) {
                self.read_speed.count_hit();
                return Ok(answer);
            }
            stripe.writes_ended
        };
        let began = Instant::now();
        let answer = read()?;
        let known = known(&answer);
        let value_bytes = if let Known::Whole(Some((_, value))) = known { value.len() } else { 0 };
        self.read_speed.count(began.elapsed(), value_bytes, disk_bytes);
        let mut stripe = self.stripe(name.0);
        if stripe.writes_begun == writes_before {
            stripe.records.replace(name, known);
        }
        Ok(answer)
    }

    /// Runs a write that may change any record of the keyspace.
    fn rewrite<T>(&self, keyspace: Keyspace, write: impl FnOnce() -> T) -> T {
        {
            let mut stripe = self.stripe(keyspace);
            stripe.writes_begun += 1;
            stripe.records.remove_all(keyspace);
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
        self.get_or((keyspace, key), || self.inner.get(keyspace, key))
    }

    fn version(&self, keyspace: Keyspace, key: &RecordKey) -> Result<Option<Seq>, EngineError> {
        let read = || self.inner.version(keyspace, key);
        self.look_up((keyspace, key), |record| Some(record.version()), read, |version| Known::Version(*version))
    }

    fn reads_slowly(&self) -> bool {
        self.read_speed.is_slow()
    }

    fn has_cached(&self, keyspace: Keyspace, key: &RecordKey) -> bool {
        self.stripe(keyspace).records.get((keyspace, key)).is_some_and(CachedRecord::is_whole)
    }

    fn warm(&self, keyspace: Keyspace, key: &RecordKey) {
        // Past the cache: a cached record says nothing about its pages, and most of these records are never read here.
        self.inner.warm(keyspace, key);
    }

    fn apply(&self, batches: &[ApplyBatch]) -> Result<(), EngineError> {
        // Backwards, so that a record that changes several times is taken out for its last change.
        let mut taken_out = Vec::new();
        for batch in batches.iter().rev() {
            let mut stripe = self.stripe(batch.keyspace);
            stripe.writes_begun += 1;
            for change in batch.changes.iter().rev() {
                let name = (batch.keyspace, &change.key);
                let record = change.value.as_deref().map(|value| (change.seq, value));
                taken_out.extend(stripe.records.remove(name).map(|cached| match cached.is_whole() {
                    true => (name, Known::Whole(record)),
                    false => (name, Known::Version(record.map(|(seq, _)| seq))),
                }));
            }
        }
        let outcome = self.inner.apply(batches);
        if outcome.is_ok() {
            for (name, known) in taken_out {
                self.stripe(name.0).records.replace(name, known);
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

    fn select(&self, keyspace: Keyspace, selection: &Selection) -> Result<Vec<(Bytes, Record)>, EngineError> {
        self.inner.select(keyspace, selection)
    }

    fn keyspaces(&self) -> Result<Vec<Keyspace>, EngineError> {
        self.inner.keyspaces()
    }

    fn checkpoint(&self) -> Result<(), EngineError> {
        self.inner.checkpoint()
    }

    fn verify_step(&self, position: &[u8]) -> Result<VerifyStep, EngineError> {
        self.inner.verify_step(position)
    }

    fn rebuild(&self) -> Result<Vec<Keyspace>, EngineError> {
        self.inner.rebuild()
    }

    fn compact(&self, go_on: &dyn Fn() -> Result<(), String>) -> Result<(), String> {
        self.inner.compact(go_on)
    }

    fn reclaim(&self, disk: crate::Disk) -> Result<bool, EngineError> {
        self.inner.reclaim(disk)
    }

    fn is_being_replaced(&self) -> bool {
        self.inner.is_being_replaced()
    }

    fn setback(&self) -> Option<String> {
        self.inner.setback()
    }

    fn remove_replaced(&self) -> Result<(), EngineError> {
        self.inner.remove_replaced()
    }

    fn take_damage(&self) -> Option<String> {
        self.inner.take_damage()
    }

    fn statistics(&self) -> Statistics {
        let cached: usize = self.stripes.iter().map(lock).map(|stripe| stripe.records.bytes()).sum();
        let inner = self.inner.statistics();
        Statistics { memory_bytes: inner.memory_bytes + cached as u64, ..inner }
    }
}
