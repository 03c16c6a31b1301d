//! Writes to the engine: committed changes of all shards, snapshots that arrive, checkpoints and deletions.
//!
//! Shards hand changes over rarely and in large batches, with rewrites of one key merged, because the engine's put is the most
//! expensive step of a write. Reads of the engine may have to wait for the write under way, so each call is short.

use super::read_ahead::read_ahead;
use super::{ReplyTo, reply, report_damage, spawn, store_progress::StoreProgress};
use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::messaging::shard_inbox::Completion;
use engine::{
    ApplyBatch, BYTES_PER_CALL, CHANGES_PER_CALL, Engine, EngineError, Keyspace, VersionedChange, call_bytes,
};
use replcore::{Apply, Event};
use std::collections::VecDeque;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use types::{EntryId, PartitionId, Record, RecordKey, Seq};

/// Complete snapshots wait for others, so that one checkpoint serves them all. They wait for at most this many jobs.
const JOBS_PER_CHECKPOINT: usize = 32;

/// This many changes are read ahead at a time. Their pages must stay in memory until they are applied.
const CHANGES_PER_READ_AHEAD: usize = 1024;
/// Reading a record takes a slow disk about as long as writing this many bytes.
const BYTES_PER_READ: usize = 4096;

/// While other jobs are waiting, a deletion makes one step after this many of them.
const JOBS_PER_DELETION_STEP: usize = 16;
/// The longest pause between two steps of a deletion.
const DELETION_PAUSE_MAX: Duration = Duration::from_millis(50);

enum Job {
    Apply { batches: Vec<(PartitionId, Apply)>, reply_to: ReplyTo },
    Install { part: SnapshotPart, reply_to: ReplyTo },
    Checkpoint(oneshot::Sender<()>),
    Delete(Keyspace),
}

/// P23 (snapshots): a part of a snapshot that this node receives.
pub(crate) struct SnapshotPart {
    /// A generation that is being built beside the present one.
    pub(crate) keyspace: Keyspace,
    pub(crate) number: u64,
    pub(crate) records: Vec<(RecordKey, Record)>,
    /// Records of earlier parts to delete.
    pub(crate) deleted: Vec<RecordKey>,
    /// Set in the last part: the entry that the state corresponds to. That part is answered once all parts are durable.
    pub(crate) start: Option<EntryId>,
}

/// Sends jobs to the thread, which ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Applier {
    jobs: mpsc::Sender<Job>,
}

impl Applier {
    /// # Errors
    /// [`Error::System`] if the thread can't be started.
    pub(crate) fn spawn(
        engine: Arc<dyn Engine>,
        failure: Arc<NodeFailure>,
        progress: StoreProgress,
    ) -> Result<(Applier, JoinHandle<()>), Error> {
        let (jobs, queue) = mpsc::channel();
        let thread = spawn("applier", failure, move || work(&Store { engine: engine.as_ref(), progress }, &queue))?;
        Ok((Applier { jobs }, thread))
    }

    fn send(&self, job: Job) {
        // The thread ends early only after a failure that ends the node.
        let _ended = self.jobs.send(job);
    }

    /// Applies committed changes.
    pub(crate) fn apply(&self, batches: Vec<(PartitionId, Apply)>, reply_to: ReplyTo) {
        self.send(Job::Apply { batches, reply_to });
    }

    pub(crate) fn install(&self, part: SnapshotPart, reply_to: ReplyTo) {
        self.send(Job::Install { part, reply_to });
    }

    /// Makes everything applied so far durable. False if that failed, and the node is ending.
    pub(crate) async fn checkpoint(&self) -> bool {
        let (done, finished) = oneshot::channel();
        self.send(Job::Checkpoint(done));
        finished.await.is_ok()
    }

    /// Deletes one generation of one partition, step by step, when there is time.
    pub(crate) fn delete(&self, keyspace: Keyspace) {
        self.send(Job::Delete(keyspace));
    }
}

/// The engine, wrapped so that [`StoreProgress`] notices calls that hang.
struct Store<'a> {
    engine: &'a dyn Engine,
    progress: StoreProgress,
}

impl Store<'_> {
    fn apply(&self, batches: &[ApplyBatch]) -> Result<(), EngineError> {
        let changes = batches.iter().flat_map(|batch| &batch.changes);
        let bytes = changes.map(|change| change.key.name.len() + change.value.as_ref().map_or(0, |value| value.len()));
        self.progress.write(bytes.sum(), || self.engine.apply(batches))
    }

    fn read_ahead(&self, batches: &[ApplyBatch]) {
        if self.engine.reads_slowly() {
            let changes: usize = batches.iter().map(|batch| batch.changes.len()).sum();
            self.progress.write(changes * BYTES_PER_READ, || read_ahead(self.engine, batches));
        }
    }

    /// Adds a part of a snapshot. Only the last part moves `applied`.
    fn load(&self, part: SnapshotPart) -> Result<(), EngineError> {
        let SnapshotPart { keyspace, number: _, records, deleted, start } = part;
        for keys in deleted.chunks(CHANGES_PER_CALL) {
            let changes =
                keys.iter().map(|key| VersionedChange { key: key.clone(), value: None, seq: Seq(0) }).collect();
            self.apply(&[ApplyBatch { keyspace, through: EntryId::ZERO, changes }])?;
        }
        let bytes = records.iter().map(|(key, record)| key.name.len() + record.value.len());
        self.progress.write(bytes.sum(), || self.engine.load(keyspace, records, start.unwrap_or(EntryId::ZERO)))
    }

    fn checkpoint(&self) -> Result<(), EngineError> {
        self.progress.checkpoint(|| self.engine.checkpoint())
    }

    fn delete_step(&self, keyspace: Keyspace) -> Result<bool, EngineError> {
        self.progress.write(0, || self.engine.delete_step(keyspace))
    }
}

fn work(store: &Store<'_>, queue: &mpsc::Receiver<Job>) -> Result<(), EngineError> {
    let mut installed = InstalledSnapshots::default();
    let mut deletions = Deletions::default();
    loop {
        let next = match (installed.is_empty(), deletions.is_empty()) {
            (true, true) => queue.recv().map_err(|_| RecvTimeoutError::Disconnected),
            (true, false) => queue.recv_timeout(deletions.pause),
            (false, _) => queue.recv_timeout(Duration::ZERO),
        };
        let job = match next {
            Ok(job) => job,
            Err(_) if !installed.is_empty() => {
                installed.checkpoint(store)?;
                continue;
            }
            Err(RecvTimeoutError::Timeout) => {
                deletions.step(store)?;
                continue;
            }
            // The next start finds what is not deleted yet.
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
        match job {
            Job::Apply { batches, reply_to } => apply(store, batches, &reply_to)?,
            Job::Install { part, reply_to } => {
                let (Keyspace { partition, generation }, number) = (part.keyspace, part.number);
                let is_last = part.start.is_some();
                store.load(part)?;
                let completion = Completion::ForReplica(partition, Box::new(Event::Installed { generation, number }));
                if is_last {
                    installed.waiting.push((completion, reply_to));
                } else {
                    reply(&reply_to, completion);
                }
            }
            Job::Checkpoint(done) => {
                installed.checkpoint(store)?;
                // The caller may have gone.
                let _gone = done.send(());
            }
            Job::Delete(keyspace) => deletions.waiting.push_back(keyspace),
        }
        deletions.after_a_job(store)?;
        installed.jobs_since += usize::from(!installed.waiting.is_empty());
        if installed.jobs_since >= JOBS_PER_CHECKPOINT {
            installed.checkpoint(store)?;
        }
    }
}

/// Keyspaces to delete. Deleting a partition may take minutes and nothing waits for it, so other jobs go first.
#[derive(Default)]
struct Deletions {
    waiting: VecDeque<Keyspace>,
    jobs_since: usize,
    /// The pause before the next step. It is as long as the last step took, so that deletions take at most half of the engine's time.
    pause: Duration,
}

impl Deletions {
    fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Makes a step every few jobs, so that deletions progress even if the queue is never empty.
    fn after_a_job(&mut self, store: &Store<'_>) -> Result<(), EngineError> {
        self.jobs_since += 1;
        if self.jobs_since >= JOBS_PER_DELETION_STEP { self.step(store) } else { Ok(()) }
    }

    fn step(&mut self, store: &Store<'_>) -> Result<(), EngineError> {
        self.jobs_since = 0;
        let Some(keyspace) = self.waiting.front().copied() else { return Ok(()) };
        let began = Instant::now();
        match store.delete_step(keyspace) {
            Ok(false) => {}
            Ok(true) => {
                tracing::info!(%keyspace, "deleted the data of a partition that this node does not hold any more");
                self.waiting.pop_front();
            }
            Err(EngineError::Corrupt { keyspace: Some(_), what }) => {
                tracing::warn!(%keyspace, what, "damaged data of an earlier generation stays on disk");
                self.waiting.pop_front();
            }
            Err(error) => return Err(error),
        }
        self.pause = began.elapsed().min(DELETION_PAUSE_MAX);
        Ok(())
    }
}

/// Snapshots that are complete, but perhaps not durable: one checkpoint serves all that come together.
#[derive(Default)]
struct InstalledSnapshots {
    waiting: Vec<(Completion, ReplyTo)>,
    jobs_since: usize,
}

impl InstalledSnapshots {
    fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    fn checkpoint(&mut self, store: &Store<'_>) -> Result<(), EngineError> {
        store.checkpoint()?;
        self.jobs_since = 0;
        for (completion, reply_to) in self.waiting.drain(..) {
            reply(&reply_to, completion);
        }
        Ok(())
    }
}

/// Applies the batches in calls of about [`CHANGES_PER_CALL`] changes, unless one batch has more. P1 (committed state only): a
/// batch must be applied atomically. P61 (large partitions): a partition with many changes brings several batches.
fn apply(store: &Store<'_>, batches: Vec<(PartitionId, Apply)>, reply_to: &ReplyTo) -> Result<(), EngineError> {
    let mut applied: Vec<(Keyspace, EntryId)> = Vec::with_capacity(batches.len());
    let mut damaged = Vec::new();
    let batches = batches.into_iter().map(|(partition, apply)| to_batch(partition, apply));
    for stretch in groups(batches, CHANGES_PER_READ_AHEAD, usize::MAX) {
        store.read_ahead(&stretch);
        for mut group in groups(stretch.into_iter(), CHANGES_PER_CALL, BYTES_PER_CALL) {
            // The state of a partition must not move past a batch that it lacks.
            group.retain(|batch| !damaged.contains(&batch.keyspace));
            damaged.extend(apply_group(store, &mut group, &mut applied, reply_to)?);
        }
    }
    reply(reply_to, Completion::Applied(applied));
    Ok(())
}

/// Splits the batches into groups. A group ends with the batch that brings it to `changes_max` changes or `bytes_max` bytes of values.
fn groups(
    mut batches: impl Iterator<Item = ApplyBatch>,
    changes_max: usize,
    bytes_max: usize,
) -> impl Iterator<Item = Vec<ApplyBatch>> {
    std::iter::from_fn(move || {
        let (mut group, mut changes, mut bytes) = (Vec::new(), 0, 0);
        while changes < changes_max
            && bytes < bytes_max
            && let Some(batch) = batches.next()
        {
            changes += batch.changes.len();
            bytes +=
                batch.changes.iter().flat_map(|change| &change.value).map(|value| call_bytes(value)).sum::<usize>();
            group.push(batch);
        }
        (!group.is_empty()).then_some(group)
    })
}

/// Applies the group in one call. P3 (damage): leaves out a partition whose data is damaged, and notifies its replica. Returns
/// the keyspaces that were left out.
fn apply_group(
    store: &Store<'_>,
    group: &mut Vec<ApplyBatch>,
    applied: &mut Vec<(Keyspace, EntryId)>,
    reply_to: &ReplyTo,
) -> Result<Vec<Keyspace>, EngineError> {
    let mut left_out = Vec::new();
    while !group.is_empty() {
        match store.apply(group) {
            Ok(()) => applied.extend(group.drain(..).map(|batch| (batch.keyspace, batch.through))),
            Err(EngineError::Corrupt { keyspace: Some(damaged), what })
                if group.iter().any(|batch| batch.keyspace == damaged) =>
            {
                group.retain(|batch| batch.keyspace != damaged);
                report_damage(reply_to, damaged, &what);
                left_out.push(damaged);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(left_out)
}

fn to_batch(partition: PartitionId, apply: Apply) -> ApplyBatch {
    let changes = apply.changes.into_iter().map(|(key, value, seq)| VersionedChange { key, value, seq });
    ApplyBatch {
        keyspace: Keyspace { partition, generation: apply.generation },
        through: apply.through,
        changes: changes.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use doubles::{EngineCall, EngineFault, FaultyEngine, MemoryEngine};
    use tokio::sync::mpsc::unbounded_channel;
    use types::{Generation, Term};

    const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(3), generation: Generation(2) };

    fn part(number: u64, keys: usize, start: Option<EntryId>) -> SnapshotPart {
        let record = Record { seq: Seq(7), value: Bytes::from(vec![1; 2_000]) };
        let key = |key: usize| RecordKey::user(Bytes::from(format!("{number}-{key:06}")));
        SnapshotPart {
            keyspace: KEYSPACE,
            number,
            records: (0..keys).map(|at| (key(at), record.clone())).collect(),
            deleted: Vec::new(),
            start,
        }
    }

    fn run(engine: &dyn Engine, queue: &mpsc::Receiver<Job>) -> Result<(), EngineError> {
        work(&Store { engine, progress: StoreProgress::default() }, queue)
    }

    /// Installs these parts. Returns the numbers of those that were answered, and how the thread's work ended.
    fn installed(engine: &dyn Engine, parts: Vec<SnapshotPart>) -> (Vec<u64>, Result<(), EngineError>) {
        let (reply_to, mut replies) = unbounded_channel();
        let (jobs, queue) = mpsc::channel();
        for part in parts {
            jobs.send(Job::Install { part, reply_to: reply_to.clone() }).expect("the queue is there");
        }
        drop((jobs, reply_to));
        let ended = run(engine, &queue);
        let mut numbers = Vec::new();
        while let Ok(Completion::ForReplica(partition, event)) = replies.try_recv() {
            let Event::Installed { generation, number } = *event else { panic!("{event:?}") };
            assert_eq!(Keyspace { partition, generation }, KEYSPACE);
            numbers.push(number);
        }
        (numbers, ended)
    }

    /// Guards P23 (snapshots) against a snapshot that is reported complete before it is on disk: after a crash, the replica
    /// would have voted with a log that begins beyond its state.
    #[test]
    fn the_last_part_is_answered_only_after_a_checkpoint() {
        let start = EntryId { term: Term(1), seq: Seq(7) };
        let parts = || vec![part(0, 3, None), part(1, 3, Some(start))];
        let (told, ended) = installed(&MemoryEngine::default(), parts());
        assert_eq!((told, ended.is_ok()), (vec![0, 1], true));

        let engine = FaultyEngine::new(MemoryEngine::default());
        engine.fail(EngineCall::Checkpoint, 0, EngineFault::Io(std::io::ErrorKind::StorageFull));
        let (told, ended) = installed(&engine, parts());
        assert_eq!((told, ended.is_err()), (vec![0], true), "the last part was answered before it was on disk");
    }

    /// Guards against a deletion that delays clients, that starves while there is other work, or that keeps a node from
    /// ending.
    #[test]
    fn a_deletion_waits_for_other_jobs_but_not_forever() {
        let engine = FaultyEngine::new(MemoryEngine::default());
        engine.fail(EngineCall::Delete, 0, EngineFault::Io(std::io::ErrorKind::Other));
        let answered = |parts: u64| {
            let (reply_to, mut replies) = unbounded_channel();
            let (jobs, queue) = mpsc::channel();
            jobs.send(Job::Delete(Keyspace { generation: Generation(1), ..KEYSPACE })).expect("the queue is there");
            (0..parts).for_each(|number| {
                let job = Job::Install { part: part(number, 1, None), reply_to: reply_to.clone() };
                jobs.send(job).expect("the queue is there");
            });
            drop((jobs, reply_to));
            let ended = run(&engine, &queue);
            (std::iter::from_fn(|| replies.try_recv().ok()).count(), ended.is_ok())
        };
        assert_eq!(answered(3), (3, true), "the thread ends without the deletion");
        assert_eq!(answered(40), (JOBS_PER_DELETION_STEP - 1, false), "the deletion's first step comes, and fails");
    }

    /// Guards against an applier that waits for one read after the other. The first read hangs, and all others pass it.
    #[test]
    fn slow_reads_are_made_ahead_and_side_by_side() {
        let engine = FaultyEngine::new(MemoryEngine::default());
        engine.claim_slow_reads();
        engine.fail(EngineCall::Get, 0, EngineFault::Hang);
        engine.fail(EngineCall::Get, 62, EngineFault::Corrupt);
        let changes = (0..64u8).map(|name| (RecordKey::user(Bytes::from(vec![name])), None, Seq(1)));
        let through = EntryId { term: Term(1), seq: Seq(1) };
        let batch = Apply { generation: KEYSPACE.generation, through, changes: changes.collect() };
        let store = Store { engine: &engine, progress: StoreProgress::default() };
        std::thread::scope(|scope| {
            let applier = scope.spawn(|| apply(&store, vec![(KEYSPACE.partition, batch)], &unbounded_channel().0));
            let began = Instant::now();
            while engine.applied(KEYSPACE).is_ok() && began.elapsed() < Duration::from_secs(10) {
                std::thread::yield_now();
            }
            let has_read_all = engine.applied(KEYSPACE).is_err();
            while !applier.is_finished() {
                engine.end_hanging();
            }
            assert!(has_read_all);
        });
    }

    /// Guards against one long call that all readers wait for, and against a state that claims to reach `start` before all
    /// of the part is there.
    #[test]
    fn a_large_part_is_installed_in_short_calls_and_only_the_last_moves_applied() {
        let start = EntryId { term: Term(1), seq: Seq(7) };
        let engine = FaultyEngine::new(MemoryEngine::default());
        // 66 of 200 records fill a call, so the fourth is the last.
        engine.fail(EngineCall::Apply, 3, EngineFault::Io(std::io::ErrorKind::Other));
        let (told, ended) = installed(&engine, vec![part(0, 200, Some(start))]);
        assert_eq!((told, ended.is_err()), (vec![], true), "it took fewer calls");
        assert_eq!(engine.inner().applied(KEYSPACE).expect("memory reads"), EntryId::ZERO);
        let (told, ended) = installed(engine.inner(), vec![part(0, 200, Some(start))]);
        assert_eq!((told, ended.is_ok()), (vec![0], true));
        assert_eq!(engine.inner().applied(KEYSPACE).expect("memory reads"), start);
    }

    /// P1 (committed state only). Guards against a state that moves past a batch which it has refused as damaged.
    #[test]
    fn no_batch_of_a_partition_follows_one_that_has_met_damage() {
        let engine = FaultyEngine::new(MemoryEngine::default());
        engine.corrupt(KEYSPACE);
        let batch = |seq| {
            let changes = (0..=u8::MAX).map(|name| (RecordKey::user(Bytes::from(vec![name])), None, Seq(seq)));
            let through = EntryId { term: Term(1), seq: Seq(seq) };
            (KEYSPACE.partition, Apply { generation: KEYSPACE.generation, through, changes: changes.collect() })
        };
        let (store, (reply_to, replies)) =
            (Store { engine: &engine, progress: StoreProgress::default() }, unbounded_channel());
        apply(&store, vec![batch(1), batch(2)], &reply_to).unwrap();
        assert_eq!(replies.len(), 2, "one report of damage, and the end of the job");
    }
}
