//! Wraps any engine and makes calls fail on demand. For tests.

use bytes::Bytes;
use engine::{ApplyBatch, Engine, EngineError, Keyspace, Selection, Statistics};
use parking_lot::{Condvar, Mutex};
use std::io;
use types::{EntryId, Record, RecordKey};

/// The calls that can be made to fail.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum EngineCall {
    /// [`Engine::get`].
    Get,
    /// [`Engine::applied`].
    Applied,
    /// [`Engine::apply`].
    Apply,
    /// [`Engine::scan`].
    Scan,
    /// [`Engine::keyspaces`].
    Keyspaces,
    /// [`Engine::delete`].
    Delete,
    /// [`Engine::checkpoint`].
    Checkpoint,
}

/// How a call fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EngineFault {
    /// With [`EngineError::Io`]. Nothing is done.
    Io(io::ErrorKind),
    /// With [`EngineError::Io`], although the call was carried out. After a failed write, the caller can't know.
    IoAfter(io::ErrorKind),
    /// With [`EngineError::Corrupt`] for the whole store. Nothing is done, now or later.
    Corrupt,
    /// The call does not return before [`FaultyEngine::end_hanging`]. Then it is done.
    Hang,
}

/// Passes all calls on to another engine, unless told to fail.
#[derive(Debug)]
pub struct FaultyEngine<E> {
    engine: E,
    faults: Mutex<FaultPlan>,
    /// Wakes the calls that hang.
    hanging_ends: Condvar,
}

#[derive(Debug, Default)]
struct FaultPlan {
    scheduled: Vec<ScheduledFault>,
    corrupt_keyspaces: Vec<Keyspace>,
    corrupt: bool,
    reads_slowly: bool,
    /// How often hanging calls were ended.
    hangs_ended: u64,
}

#[derive(Debug)]
struct ScheduledFault {
    operation: EngineCall,
    calls_before: u64,
    fault: EngineFault,
}

impl<E: Engine> FaultyEngine<E> {
    /// Wraps `engine`. Nothing fails yet.
    pub fn new(engine: E) -> FaultyEngine<E> {
        FaultyEngine { engine, faults: Mutex::default(), hanging_ends: Condvar::new() }
    }

    /// The wrapped engine.
    pub fn inner(&self) -> &E {
        &self.engine
    }

    /// Makes one call fail, after letting `calls_before` calls of the same kind pass.
    pub fn fail(&self, operation: EngineCall, calls_before: u64, fault: EngineFault) {
        self.faults.lock().scheduled.push(ScheduledFault { operation, calls_before, fault });
    }

    /// Damages a keyspace: reads and batches return [`EngineError::Corrupt`] until it is deleted.
    pub fn corrupt(&self, keyspace: Keyspace) {
        self.faults.lock().corrupt_keyspaces.push(keyspace);
    }

    /// From now on, [`Engine::reads_slowly`] is true.
    pub fn claim_slow_reads(&self) {
        self.faults.lock().reads_slowly = true;
    }

    /// Lets the calls that hang return.
    pub fn end_hanging(&self) {
        self.faults.lock().hangs_ended += 1;
        self.hanging_ends.notify_all();
    }

    fn call<T>(
        &self,
        operation: EngineCall,
        keyspaces: &[Keyspace],
        call: impl FnOnce(&E) -> Result<T, EngineError>,
    ) -> Result<T, EngineError> {
        let fault = self.faults.lock().next(operation, keyspaces)?;
        let error =
            |kind| EngineError::Io { action: "reach", path: "the faulty engine".into(), source: io::Error::from(kind) };
        match fault {
            None => call(&self.engine),
            Some(EngineFault::Io(kind)) => Err(error(kind)),
            Some(EngineFault::IoAfter(kind)) => call(&self.engine).and(Err(error(kind))),
            Some(EngineFault::Hang) => {
                let mut faults = self.faults.lock();
                let ended = faults.hangs_ended;
                while faults.hangs_ended == ended {
                    self.hanging_ends.wait(&mut faults);
                }
                drop(faults);
                call(&self.engine)
            }
            Some(EngineFault::Corrupt) => {
                self.faults.lock().corrupt = true;
                Err(whole_store())
            }
        }
    }
}

impl FaultPlan {
    fn next(&mut self, operation: EngineCall, keyspaces: &[Keyspace]) -> Result<Option<EngineFault>, EngineError> {
        if self.corrupt {
            return Err(whole_store());
        }
        if let Some(damaged) = keyspaces.iter().find(|keyspace| self.corrupt_keyspaces.contains(keyspace)) {
            return Err(EngineError::Corrupt { keyspace: Some(*damaged), what: "damaged on command".to_owned() });
        }
        let mut due = None;
        self.scheduled.retain_mut(|scheduled| {
            if scheduled.operation != operation || due.is_some() {
                return true;
            }
            if scheduled.calls_before == 0 {
                due = Some(scheduled.fault);
                return false;
            }
            scheduled.calls_before -= 1;
            true
        });
        Ok(due)
    }
}

fn whole_store() -> EngineError {
    EngineError::Corrupt { keyspace: None, what: "damaged on command".to_owned() }
}

impl<E: Engine> Engine for FaultyEngine<E> {
    fn get(&self, keyspace: Keyspace, key: &RecordKey) -> Result<Option<Record>, EngineError> {
        self.call(EngineCall::Get, &[keyspace], |engine| engine.get(keyspace, key))
    }

    fn reads_slowly(&self) -> bool {
        self.faults.lock().reads_slowly
    }

    fn applied(&self, keyspace: Keyspace) -> Result<EntryId, EngineError> {
        self.call(EngineCall::Applied, &[keyspace], |engine| engine.applied(keyspace))
    }

    fn apply(&self, batches: &[ApplyBatch]) -> Result<(), EngineError> {
        let keyspaces: Vec<_> = batches.iter().map(|batch| batch.keyspace).collect();
        self.call(EngineCall::Apply, &keyspaces, |engine| engine.apply(batches))
    }

    fn select(&self, keyspace: Keyspace, selection: &Selection) -> Result<Vec<(Bytes, Record)>, EngineError> {
        self.call(EngineCall::Scan, &[keyspace], |engine| engine.select(keyspace, selection))
    }

    fn keyspaces(&self) -> Result<Vec<Keyspace>, EngineError> {
        self.call(EngineCall::Keyspaces, &[], |engine| engine.keyspaces())
    }

    fn delete_step(&self, keyspace: Keyspace) -> Result<bool, EngineError> {
        let last = self.call(EngineCall::Delete, &[], |engine| engine.delete_step(keyspace))?;
        if last {
            self.faults.lock().corrupt_keyspaces.retain(|damaged| *damaged != keyspace);
        }
        Ok(last)
    }

    fn checkpoint(&self) -> Result<(), EngineError> {
        self.call(EngineCall::Checkpoint, &[], |engine| engine.checkpoint())
    }

    fn statistics(&self) -> Statistics {
        self.engine.statistics()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryEngine;
    use types::{Generation, PartitionId, Seq, Term};

    const GOOD: Keyspace = Keyspace { partition: PartitionId(1), generation: Generation(1) };
    const BAD: Keyspace = Keyspace { partition: PartitionId(1), generation: Generation(2) };

    fn batch(keyspace: Keyspace) -> [ApplyBatch; 1] {
        [ApplyBatch { keyspace, through: EntryId { term: Term(1), seq: Seq(1) }, changes: Vec::new() }]
    }

    /// Guards against a fault that comes too early, too late or twice.
    #[test]
    fn a_scheduled_fault_comes_once_and_on_time() {
        let engine = FaultyEngine::new(MemoryEngine::new());
        engine.fail(EngineCall::Apply, 1, EngineFault::Io(io::ErrorKind::StorageFull));
        engine.apply(&batch(GOOD)).unwrap();
        engine.checkpoint().unwrap();
        assert!(matches!(engine.apply(&batch(BAD)), Err(EngineError::Io { .. })));
        assert_eq!(engine.keyspaces().unwrap(), [GOOD], "nothing is done");
        engine.fail(EngineCall::Apply, 0, EngineFault::IoAfter(io::ErrorKind::StorageFull));
        assert!(matches!(engine.apply(&batch(BAD)), Err(EngineError::Io { .. })));
        assert_eq!(engine.keyspaces().unwrap(), [GOOD, BAD], "done all the same");
        engine.apply(&batch(GOOD)).unwrap();
    }

    /// Guards against damage that spreads to other keyspaces or disappears by itself (P3, damage).
    #[test]
    fn damage_stays_where_it_is() {
        let engine = FaultyEngine::new(MemoryEngine::new());
        engine.apply(&batch(BAD)).unwrap();
        engine.corrupt(BAD);
        for _ in 0..2 {
            assert!(matches!(engine.applied(BAD), Err(EngineError::Corrupt { keyspace: Some(BAD), .. })));
            engine.apply(&batch(GOOD)).unwrap();
        }
        engine.delete(BAD).unwrap();
        assert_eq!(engine.applied(BAD).unwrap(), EntryId::ZERO);
        engine.fail(EngineCall::Get, 0, EngineFault::Corrupt);
        let key = RecordKey::user(Bytes::new());
        assert!(matches!(engine.get(GOOD, &key), Err(EngineError::Corrupt { keyspace: None, .. })));
        assert!(matches!(engine.checkpoint(), Err(EngineError::Corrupt { keyspace: None, .. })));
    }
}
