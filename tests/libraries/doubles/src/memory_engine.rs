//! An engine in memory: the model for the tests of other engines, and the storage of nodes in tests.
//!
//! It is deterministic. It remembers all steps since the last checkpoint, so that [`MemoryEngine::crash`] can lose any
//! number of the latest ones, as a disk may. A clone is independent and cheap, because records are shared until one of
//! the two changes them.

use bytes::Bytes;
use engine::{ApplyBatch, Engine, EngineError, Keyspace, KeyspaceStatistics, Selection, Statistics, VersionedChange};
use engine::{NAME_BYTES_MAX, VALUE_BYTES_MAX};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{EntryId, Record, RecordKey, RecordKind};

/// An engine that loses everything when it is dropped.
#[derive(Debug, Default)]
pub struct MemoryEngine {
    inner: Mutex<History>,
}

#[derive(Clone, Debug, Default)]
struct History {
    now: KeyspaceMap,
    durable: KeyspaceMap,
    /// The steps that lead from `durable` to `now`.
    since: Vec<EngineStep>,
}

type KeyspaceMap = BTreeMap<Keyspace, Arc<StoredKeyspace>>;

#[derive(Clone, Debug, Default, PartialEq)]
struct StoredKeyspace {
    applied: EntryId,
    deleting: bool,
    records: BTreeMap<RecordKey, Record>,
    counts: KeyspaceStatistics,
}

/// Something that a crash keeps or loses as a whole.
#[derive(Clone, Debug)]
enum EngineStep {
    Apply(Arc<[ApplyBatch]>),
    BeginDelete(Keyspace),
    FinishDelete(Keyspace),
}

impl MemoryEngine {
    /// An empty engine.
    pub fn new() -> MemoryEngine {
        MemoryEngine::default()
    }

    /// Simulates a crash. Everything up to the last checkpoint survives, and some of the steps after it: `choice`
    /// modulo (number of steps + 1). So every outcome can be reached, and 0 keeps only the checkpoint. Deleting a
    /// keyspace takes two steps, so a crash can happen in between.
    pub fn crash(&self, choice: u64) {
        let mut inner = self.inner.lock();
        let kept = (choice % (inner.since.len() as u64 + 1)) as usize;
        let mut state = std::mem::take(&mut inner.durable);
        for step in inner.since.drain(..).take(kept) {
            step.take(&mut state);
        }
        inner.durable = state.clone();
        inner.now = state;
    }

    /// How many steps a crash can lose.
    pub fn steps_since_checkpoint(&self) -> usize {
        self.inner.lock().since.len()
    }
}

impl Clone for MemoryEngine {
    fn clone(&self) -> MemoryEngine {
        MemoryEngine { inner: Mutex::new(self.inner.lock().clone()) }
    }
}

impl History {
    fn perform(&mut self, step: EngineStep) {
        step.take(&mut self.now);
        self.since.push(step);
    }

    /// The keyspace as readers see it.
    fn visible(&self, keyspace: Keyspace) -> Option<&StoredKeyspace> {
        self.now.get(&keyspace).map(Arc::as_ref).filter(|stored| !stored.deleting)
    }
}

impl EngineStep {
    fn take(&self, state: &mut KeyspaceMap) {
        match self {
            EngineStep::Apply(batches) => {
                for batch in batches.iter() {
                    let stored = Arc::make_mut(state.entry(batch.keyspace).or_default());
                    stored.applied = batch.through;
                    batch.changes.iter().for_each(|change| stored.change(change));
                }
            }
            EngineStep::BeginDelete(keyspace) => {
                state.insert(*keyspace, Arc::new(StoredKeyspace { deleting: true, ..StoredKeyspace::default() }));
            }
            EngineStep::FinishDelete(keyspace) => {
                state.remove(keyspace);
            }
        }
    }
}

impl StoredKeyspace {
    fn change(&mut self, change: &VersionedChange) {
        let old = match &change.value {
            Some(value) => self.records.insert(change.key.clone(), Record { seq: change.seq, value: value.clone() }),
            None => self.records.remove(&change.key),
        };
        if change.key.kind != RecordKind::User {
            return;
        }
        if let Some(old) = old {
            self.counts.user_records -= 1;
            self.counts.user_bytes -= (change.key.name.len() + old.value.len()) as u64;
        }
        if let Some(value) = &change.value {
            self.counts.user_records += 1;
            self.counts.user_bytes += (change.key.name.len() + value.len()) as u64;
        }
    }
}

fn check_sizes(batch: &ApplyBatch) -> Result<(), EngineError> {
    for change in &batch.changes {
        let name_bytes = change.key.name.len();
        let value_bytes = change.value.as_ref().map_or(0, Bytes::len);
        if name_bytes > NAME_BYTES_MAX || value_bytes > VALUE_BYTES_MAX {
            return Err(EngineError::TooLarge { keyspace: batch.keyspace, name_bytes, value_bytes });
        }
    }
    Ok(())
}

impl Engine for MemoryEngine {
    fn get(&self, keyspace: Keyspace, key: &RecordKey) -> Result<Option<Record>, EngineError> {
        Ok(self.inner.lock().visible(keyspace).and_then(|stored| stored.records.get(key).cloned()))
    }

    fn applied(&self, keyspace: Keyspace) -> Result<EntryId, EngineError> {
        Ok(self.inner.lock().visible(keyspace).map_or(EntryId::ZERO, |stored| stored.applied))
    }

    fn apply(&self, batches: &[ApplyBatch]) -> Result<(), EngineError> {
        batches.iter().try_for_each(check_sizes)?;
        let mut inner = self.inner.lock();
        let mut ends = BTreeMap::new();
        for ApplyBatch { keyspace, through, .. } in batches {
            let stored = inner.now.get(keyspace);
            if stored.is_some_and(|stored| stored.deleting) {
                return Err(EngineError::Deleting { keyspace: *keyspace });
            }
            let end = ends.entry(*keyspace).or_insert(stored.map_or(EntryId::ZERO, |stored| stored.applied));
            if *through < *end {
                return Err(EngineError::Backwards { keyspace: *keyspace, applied: *end, through: *through });
            }
            *end = *through;
        }
        inner.perform(EngineStep::Apply(batches.into()));
        Ok(())
    }

    fn select(&self, keyspace: Keyspace, selection: &Selection) -> Result<Vec<(Bytes, Record)>, EngineError> {
        let inner = self.inner.lock();
        let Some(stored) = inner.visible(keyspace) else { return Ok(Vec::new()) };
        let Selection { kind, start, end, .. } = selection;
        let rest = stored.records.range(RecordKey { kind: *kind, name: start.clone() }..);
        let rows = rest.filter(|(key, _)| key.kind == *kind && end.as_ref().is_none_or(|end| key.name < end));
        selection.page(rows, |(key, Record { seq, value })| {
            let value = if selection.names_only { Bytes::new() } else { value.clone() };
            Ok((key.name.clone(), Record { seq: *seq, value }))
        })
    }

    fn keyspaces(&self) -> Result<Vec<Keyspace>, EngineError> {
        Ok(self.inner.lock().now.keys().copied().collect())
    }

    fn delete_step(&self, keyspace: Keyspace) -> Result<bool, EngineError> {
        let mut inner = self.inner.lock();
        if inner.now.contains_key(&keyspace) {
            inner.perform(EngineStep::BeginDelete(keyspace));
            inner.perform(EngineStep::FinishDelete(keyspace));
        }
        Ok(true)
    }

    fn checkpoint(&self) -> Result<(), EngineError> {
        let mut inner = self.inner.lock();
        inner.durable = inner.now.clone();
        inner.since.clear();
        Ok(())
    }

    fn statistics(&self) -> Statistics {
        let inner = self.inner.lock();
        let visible = inner.now.iter().filter(|(_, stored)| !stored.deleting);
        let keyspaces = visible.map(|(keyspace, stored)| (*keyspace, stored.counts)).collect();
        Statistics { keyspaces, ..Statistics::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{Generation, PartitionId, Seq, Term};

    const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(3), generation: Generation(1) };

    fn put(engine: &MemoryEngine, seq: u64) {
        let key = RecordKey::user(Bytes::from(seq.to_string()));
        let change = VersionedChange { key, value: Some(Bytes::from_static(b"v")), seq: Seq(seq) };
        let through = EntryId { term: Term(1), seq: Seq(seq) };
        engine.apply(&[ApplyBatch { keyspace: KEYSPACE, through, changes: vec![change] }]).unwrap();
    }

    /// Guards against a crash that loses the checkpoint, keeps later steps without earlier ones, or can't reach some
    /// outcome.
    #[test]
    fn a_crash_keeps_the_checkpoint_and_a_prefix() {
        let engine = MemoryEngine::new();
        put(&engine, 1);
        engine.checkpoint().unwrap();
        put(&engine, 2);
        put(&engine, 3);
        assert_eq!(engine.steps_since_checkpoint(), 2);
        for choice in 0..6 {
            let crashed = engine.clone();
            crashed.crash(choice);
            let applied = crashed.applied(KEYSPACE).unwrap().seq;
            assert_eq!(applied, Seq(1 + choice % 3));
            let names = crashed.scan(KEYSPACE, RecordKind::User, None, 10, 1000).unwrap();
            assert_eq!(names.len() as u64, applied.0, "P1: data and applied agree");
            crashed.crash(u64::MAX);
            assert_eq!(crashed.applied(KEYSPACE).unwrap().seq, applied, "what is left is durable");
        }
    }

    /// Guards against clones that share changes.
    #[test]
    fn a_clone_is_independent() {
        let engine = MemoryEngine::new();
        put(&engine, 1);
        let saved = engine.clone();
        put(&engine, 2);
        assert_eq!(saved.applied(KEYSPACE).unwrap().seq, Seq(1));
        assert_eq!(engine.applied(KEYSPACE).unwrap().seq, Seq(2));
    }

    /// Guards against a half-finished deletion that is forgotten or still returns data.
    #[test]
    fn a_crash_in_the_middle_of_a_deletion_leaves_it_listed_and_empty() {
        let engine = MemoryEngine::new();
        put(&engine, 1);
        engine.checkpoint().unwrap();
        engine.delete(KEYSPACE).unwrap();
        engine.crash(1);
        assert_eq!(engine.keyspaces().unwrap(), [KEYSPACE]);
        assert_eq!(engine.applied(KEYSPACE).unwrap(), EntryId::ZERO);
        assert_eq!(engine.scan(KEYSPACE, RecordKind::User, None, 10, 1000).unwrap(), []);
        engine.delete(KEYSPACE).unwrap();
        assert_eq!(engine.keyspaces().unwrap(), []);
    }
}
