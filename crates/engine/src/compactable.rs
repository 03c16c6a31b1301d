//! Gives the disk space of deleted records back, while the store is in use.
//!
//! Neither engine shrinks its file. So the records are copied into a new store, page by page, and all changes go to both stores
//! meanwhile. Then the copy takes the place of the original. The copy has to be opened again under its final name, which takes
//! longer the larger it is. Meanwhile the original answers reads, and writes wait.
//!
//! [`replacement`] explains why a failure or a crash at any step leaves one whole store.

use crate::replacement::{self, Opened, Original};
use crate::selection::Selection;
use crate::store_failure::UnreportedDamage;
use crate::{ApplyBatch, Disk, Engine, EngineError, EngineOptions, Keyspace, Statistics, VerifyStep};
use bytes::Bytes;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, TryLockError};
use std::time::{Duration, Instant};
use types::{EntryId, Record, RecordKey, RecordKind, Seq};

const PAGE_RECORDS: usize = 512;
const PAGE_BYTES: usize = 256 << 10;
const TURN_MAX: Duration = Duration::from_millis(20);
/// Lets writers in between two turns.
const PAUSE: Duration = Duration::from_micros(500);
const COPY_CACHE_BYTES: u64 = 8 << 20;

type Open<E> = fn(&Path, &EngineOptions) -> Result<E, EngineError>;

/// An engine whose store can be replaced. Its locks are taken in the order of the fields.
pub(crate) struct Compactable<E> {
    /// Held during a compaction or a rebuild.
    upkeep: Mutex<()>,
    /// Writers share this lock. A compaction has it alone during each of its turns.
    copy: RwLock<Option<StoreCopy<E>>>,
    /// Calls that need the store's files in their place share this lock. A compaction has it alone while it exchanges them.
    files: RwLock<()>,
    /// `None` if the store could not be opened again.
    store: RwLock<Option<E>>,
    directory: PathBuf,
    options: EngineOptions,
    open: Open<E>,
    damage: UnreportedDamage,
    /// See [`Engine::setback`].
    setback: Option<String>,
}

struct StoreCopy<E> {
    store: E,
    /// Why it lacks a change.
    spoiled: OnceLock<String>,
}

/// Writers wait for as long as this lives.
struct Pause<'a, E> {
    copy: RwLockWriteGuard<'a, Option<StoreCopy<E>>>,
    began: Instant,
}

/// The compaction copies pages, and writers wait.
struct Turn<'a, E> {
    copy: RwLockWriteGuard<'a, Option<StoreCopy<E>>>,
    began: Instant,
    records: usize,
    bytes: usize,
}

impl<'a, E> Turn<'a, E> {
    fn begin(lock: &'a RwLock<Option<StoreCopy<E>>>) -> Turn<'a, E> {
        Turn { copy: exclusive(lock), began: Instant::now(), records: 0, bytes: 0 }
    }

    /// A full page ends it.
    fn is_over(&self) -> bool {
        self.records >= PAGE_RECORDS || self.bytes >= PAGE_BYTES / 2 || self.began.elapsed() >= TURN_MAX
    }
}

impl<E: Engine + Original> Compactable<E> {
    pub(crate) fn open(directory: &Path, options: EngineOptions, open: Open<E>) -> Result<Compactable<E>, EngineError> {
        let Opened { store, setback } = replacement::open(directory, || open(directory, &options))?;
        replacement::clean_up(directory);
        Ok(Compactable {
            upkeep: Mutex::default(),
            copy: RwLock::default(),
            files: RwLock::default(),
            store: RwLock::new(Some(store)),
            setback: setback.map(|error| error.to_string()),
            directory: directory.to_owned(),
            options,
            open,
            damage: UnreportedDamage::default(),
        })
    }

    fn with<T>(&self, call: impl FnOnce(&E) -> Result<T, EngineError>) -> Result<T, EngineError> {
        let closed =
            || EngineError::io("use", &self.directory)(std::io::Error::other("it is closed after a failed compaction"));
        call(shared(&self.store).as_ref().ok_or_else(closed)?)
    }

    /// A write that a copy can't follow.
    fn with_moving_replica<T>(&self, write: impl FnOnce(&E) -> Result<T, EngineError>) -> Result<T, EngineError> {
        let copy = shared(&self.copy);
        if let Some(copy) = &*copy {
            copy.spoiled.get_or_init(moving);
        }
        self.with(write)
    }

    /// Makes a complete and durable copy. Writers wait from then on.
    fn copy_all(&self, go_on: &dyn Fn() -> Result<(), String>) -> Result<Pause<'_, E>, String> {
        let text = |error: EngineError| error.to_string();
        let path = replacement::begin_copy(&self.directory).map_err(text)?;
        let store = (self.open)(&path, &EngineOptions { cache_bytes: COPY_CACHE_BYTES }).map_err(text)?;
        *exclusive(&self.copy) = Some(StoreCopy { store, spoiled: OnceLock::new() });
        self.copy_records(go_on)?;
        // Most of the work of the last checkpoints is done while writers go on.
        self.checkpoint().map_err(text)?;
        sound(&shared(&self.copy))?.checkpoint().map_err(text)?;
        let (paused_at, copy) = (Instant::now(), exclusive(&self.copy));
        let store = sound(&copy)?;
        for keyspace in self.keyspaces().map_err(text)? {
            store.load(keyspace, Vec::new(), self.applied(keyspace).map_err(text)?).map_err(text)?;
        }
        store.checkpoint().map_err(text)?;
        // The original may have to return, and the log is not replayed then.
        self.checkpoint().map_err(text)?;
        Ok(Pause { copy, began: paused_at })
    }

    /// Short pages share a turn. A store has thousands of them, and each turn waits for a batch of the writers. All that they write
    /// meanwhile takes space twice.
    fn copy_records(&self, go_on: &dyn Fn() -> Result<(), String>) -> Result<(), String> {
        let mut turn = Turn::begin(&self.copy);
        for keyspace in self.keyspaces().map_err(|error| error.to_string())? {
            // It is being deleted, or is an unfinished snapshot.
            if self.applied(keyspace).map_err(|error| self.read_failed(&error))? == EntryId::ZERO {
                return Err(moving());
            }
            for kind in RecordKind::ALL {
                let mut after = None;
                loop {
                    after = self.copy_page(&mut turn, keyspace, kind, after.as_deref())?;
                    if turn.is_over() {
                        drop(turn);
                        go_on()?;
                        std::thread::sleep(PAUSE);
                        turn = Turn::begin(&self.copy);
                    }
                    if after.is_none() {
                        break;
                    }
                }
            }
        }
        drop(turn);
        go_on()
    }

    /// Returns the problem for the operator.
    fn read_failed(&self, error: &EngineError) -> String {
        let Some(what) = error.damage() else { return error.to_string() };
        self.damage.note(what.clone());
        format!("the store is damaged, and will be repaired: {what}")
    }

    /// Returns the last name of the page, unless it is empty.
    fn copy_page(
        &self,
        turn: &mut Turn<'_, E>,
        keyspace: Keyspace,
        kind: RecordKind,
        after: Option<&[u8]>,
    ) -> Result<Option<Bytes>, String> {
        let page =
            self.scan(keyspace, kind, after, PAGE_RECORDS, PAGE_BYTES).map_err(|error| self.read_failed(&error))?;
        let Some((last, _)) = page.last().cloned() else { return Ok(None) };
        turn.records += page.len();
        turn.bytes += page.iter().map(|(name, record)| name.len() + record.value.len()).sum::<usize>();
        let records = page.into_iter().map(|(name, record)| (RecordKey { kind, name }, record)).collect();
        sound(&turn.copy)?.load(keyspace, records, EntryId::ZERO).map_err(|error| error.to_string())?;
        Ok(Some(last))
    }

    /// Puts the copy in the place of the store. Whichever of the two is there afterwards is open. Returns the original if it is
    /// still open, because closing it takes long.
    fn exchange(&self, mut pause: Pause<'_, E>) -> Result<Option<E>, EngineError> {
        let _files = exclusive(&self.files);
        *pause.copy = None;
        let open = || (self.open)(&self.directory, &self.options);
        let completed = replacement::complete_copy(&self.directory);
        let (reads_paused_at, mut slot) = (Instant::now(), exclusive(&self.store));
        if completed.is_ok()
            && let Some(original) = slot.as_mut()
            && replacement::move_while_open(&self.directory, original).is_ok()
        {
            drop(slot);
            let reads_paused_ms = reads_paused_at.elapsed().as_millis();
            let opened = replacement::open_arrived(&self.directory, open);
            slot = exclusive(&self.store);
            if let Ok(copy) = opened {
                let engine_paused_ms = pause.began.elapsed().as_millis();
                tracing::info!(paused_ms = reads_paused_ms, engine_paused_ms, "the copy has replaced the store");
                return Ok(slot.replace(copy));
            }
        }
        // Something has failed. The rest is as after a crash.
        *slot = None;
        let Opened { store, setback } = replacement::open(&self.directory, open)?;
        *slot = Some(store);
        setback.map_or(completed, Err).map(|()| None)
    }
}

fn moving() -> String {
    "replicas are moving; try again when the cluster is balanced".to_owned()
}

fn sound<E>(copy: &Option<StoreCopy<E>>) -> Result<&E, String> {
    let copy = copy.as_ref().ok_or("the copy is closed")?;
    copy.spoiled.get().map_or(Ok(&copy.store), |why| Err(why.clone()))
}

fn shared<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

fn exclusive<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(PoisonError::into_inner)
}

impl<E: Engine + Original> Engine for Compactable<E> {
    fn compact(&self, go_on: &dyn Fn() -> Result<(), String>) -> Result<(), String> {
        let _alone = self.upkeep.lock();
        if let Some(entry) = replacement::file_elsewhere(&self.directory) {
            return Err(format!(
                "{} is a link or a mount point; put only whole folders of the store on other volumes",
                entry.display()
            ));
        }
        let outcome =
            self.copy_all(go_on).and_then(|pause| self.exchange(pause).map(drop).map_err(|error| error.to_string()));
        *exclusive(&self.copy) = None;
        if shared(&self.store).is_some() {
            replacement::clean_up(&self.directory);
        }
        outcome
    }

    fn is_being_replaced(&self) -> bool {
        matches!(self.files.try_read(), Err(TryLockError::WouldBlock))
    }

    fn reclaim(&self, disk: Disk) -> Result<bool, EngineError> {
        let _alone = self.upkeep.lock();
        self.with(|store| store.reclaim(disk))
    }

    fn take_damage(&self) -> Option<String> {
        self.damage.take().or_else(|| shared(&self.store).as_ref()?.take_damage())
    }

    fn apply(&self, batches: &[ApplyBatch]) -> Result<(), EngineError> {
        let copy = shared(&self.copy);
        self.with(|store| store.apply(batches))?;
        if let Some(copy) = copy.as_ref().filter(|copy| copy.spoiled.get().is_none()) {
            // The copy learns its positions last.
            let batches: Vec<_> =
                batches.iter().map(|batch| ApplyBatch { through: EntryId::ZERO, ..batch.clone() }).collect();
            if let Err(error) = copy.store.apply(&batches) {
                copy.spoiled.get_or_init(|| error.to_string());
            }
        }
        Ok(())
    }

    fn load(&self, keyspace: Keyspace, records: Vec<(RecordKey, Record)>, through: EntryId) -> Result<(), EngineError> {
        self.with_moving_replica(|store| store.load(keyspace, records, through))
    }

    fn delete_step(&self, keyspace: Keyspace) -> Result<bool, EngineError> {
        self.with_moving_replica(|store| store.delete_step(keyspace))
    }

    fn rebuild(&self) -> Result<Vec<Keyspace>, EngineError> {
        let _alone = self.upkeep.lock();
        self.with(E::rebuild)
    }

    fn setback(&self) -> Option<String> {
        self.setback.clone()
    }

    fn remove_replaced(&self) -> Result<(), EngineError> {
        let _alone = self.upkeep.lock();
        replacement::remove_replaced(&self.directory)
    }

    fn get(&self, keyspace: Keyspace, key: &RecordKey) -> Result<Option<Record>, EngineError> {
        self.with(|store| store.get(keyspace, key))
    }

    fn version(&self, keyspace: Keyspace, key: &RecordKey) -> Result<Option<Seq>, EngineError> {
        self.with(|store| store.version(keyspace, key))
    }

    fn warm(&self, keyspace: Keyspace, key: &RecordKey) {
        shared(&self.store).iter().for_each(|store| store.warm(keyspace, key));
    }

    fn applied(&self, keyspace: Keyspace) -> Result<EntryId, EngineError> {
        self.with(|store| store.applied(keyspace))
    }

    fn select(&self, keyspace: Keyspace, selection: &Selection) -> Result<Vec<(Bytes, Record)>, EngineError> {
        self.with(|store| store.select(keyspace, selection))
    }

    fn keyspaces(&self) -> Result<Vec<Keyspace>, EngineError> {
        self.with(E::keyspaces)
    }

    fn checkpoint(&self) -> Result<(), EngineError> {
        let _files = shared(&self.files);
        self.with(E::checkpoint)
    }

    fn verify_step(&self, position: &[u8]) -> Result<VerifyStep, EngineError> {
        let _files = shared(&self.files);
        self.with(|store| store.verify_step(position))
    }

    fn statistics(&self) -> Statistics {
        shared(&self.store).as_ref().map(E::statistics).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SledEngine, VersionedChange};
    use std::sync::mpsc;
    use types::{Generation, PartitionId, Term};

    const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(0), generation: Generation(1) };
    const LONG_VALUE: [u8; 5000] = [7; 5000];

    fn put(store: &impl Engine) {
        let value = Some(Bytes::from_static(&LONG_VALUE));
        let changes = vec![VersionedChange { key: RecordKey::user("k".into()), value, seq: Seq(1) }];
        store
            .apply(&[ApplyBatch { keyspace: KEYSPACE, through: EntryId { term: Term(1), seq: Seq(1) }, changes }])
            .unwrap();
        store.checkpoint().unwrap();
    }

    fn has_value(store: &impl Engine) -> bool {
        store.get(KEYSPACE, &RecordKey::user("k".into())).unwrap().is_some_and(|found| found.value[..] == LONG_VALUE)
    }

    /// P54 (housekeeping). Guards against reads that wait for a time that grows with the store.
    #[test]
    fn the_original_answers_reads_while_its_copy_opens() {
        static STORE: Mutex<Option<std::sync::Arc<Compactable<SledEngine>>>> = Mutex::new(None);
        let open = |directory: &Path, options: &EngineOptions| {
            if let Some(store) = STORE.lock().unwrap().take_if(|_| directory.join("arriving").exists()) {
                let (sender, answer) = mpsc::channel();
                std::thread::spawn(move || sender.send(store.is_being_replaced() && has_value(&*store)));
                assert_eq!(answer.recv_timeout(Duration::from_secs(60)), Ok(true));
            }
            SledEngine::open(directory, options)
        };
        let directory = tempfile::tempdir().unwrap();
        let store = std::sync::Arc::new(Compactable::open(directory.path(), EngineOptions::default(), open).unwrap());
        put(&*store);
        *STORE.lock().unwrap() = Some(store.clone());
        store.compact(&|| Ok(())).unwrap();
        assert!(STORE.lock().unwrap().is_none() && has_value(&*store) && !store.is_being_replaced());
    }

    /// Guards against an original that looks for its long values among the files of its copy.
    #[test]
    fn an_original_finds_its_long_values_after_they_have_moved() {
        let directory = tempfile::tempdir().unwrap();
        let open = || SledEngine::open(directory.path(), &EngineOptions::default()).unwrap();
        put(&open());
        let mut original = open();
        drop(SledEngine::open(&replacement::begin_copy(directory.path()).unwrap(), &EngineOptions::default()).unwrap());
        replacement::complete_copy(directory.path()).unwrap();
        replacement::move_while_open(directory.path(), &mut original).unwrap();
        assert!(!has_value(&open()) && has_value(&original));
    }
}
