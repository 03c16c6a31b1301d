//! P23 (snapshots): reads the state for snapshots that this node sends, no faster than the cluster allows.
//!
//! One thread reads for all snapshots, so that the limit holds for the node as a whole. [`SnapshotQueue`] decides what is next.

use super::{ReplyTo, reply, report_damage, spawn};
use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::messaging::shard_inbox::Completion;
use engine::{Engine, EngineError, Keyspace};
use replcore::{Event, NextPage, SnapshotId, SnapshotQueue};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use types::{NodeId, PartitionId, Record, RecordKey, RecordKind, Seq};

const PAGE_RECORDS_MAX: usize = 4096;
/// The longest sleep before the thread checks whether the allowed rate has changed.
const SLEEP_MAX: Duration = Duration::from_millis(50);

/// One page to read.
#[derive(Debug)]
pub(crate) struct SnapshotPage {
    pub(crate) keyspace: Keyspace,
    /// The node that receives the snapshot.
    pub(crate) to: NodeId,
    pub(crate) snapshot: SnapshotId,
    /// The last record of the page before.
    pub(crate) after: Option<RecordKey>,
    pub(crate) bytes_max: usize,
    pub(crate) is_urgent: bool,
}

#[derive(Debug)]
enum Job {
    Read(SnapshotPage, ReplyTo),
    Hurry(PartitionId, NodeId),
}

/// Sends pages to the thread, which ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotReader {
    jobs: mpsc::Sender<Job>,
    bytes_per_second_max: Arc<AtomicU64>,
    sent_bytes: Arc<AtomicU64>,
}

impl SnapshotReader {
    /// # Errors
    /// [`Error::System`] if the thread can't be started.
    pub(crate) fn spawn(
        engine: Arc<dyn Engine>,
        failure: Arc<NodeFailure>,
    ) -> Result<(SnapshotReader, JoinHandle<()>), Error> {
        let (jobs, queue) = mpsc::channel();
        let (bytes_per_second_max, sent_bytes) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let (rate, counter) = (bytes_per_second_max.clone(), sent_bytes.clone());
        let thread = spawn("snapshot-reader", failure, move || work(engine.as_ref(), &queue, &rate, &counter))?;
        Ok((SnapshotReader { jobs, bytes_per_second_max, sent_bytes }, thread))
    }

    pub(crate) fn read(&self, page: SnapshotPage, reply_to: ReplyTo) {
        self.send(Job::Read(page, reply_to));
    }

    /// See [`replcore::Effect::HurryRead`].
    pub(crate) fn hurry(&self, partition: PartitionId, to: NodeId) {
        self.send(Job::Hurry(partition, to));
    }

    fn send(&self, job: Job) {
        // The thread ends early only after a failure that ends the node.
        let _ended = self.jobs.send(job);
    }

    /// Limits the rate from now on. 0: no limit.
    pub(crate) fn set_bytes_per_second_max(&self, bytes_per_second: u64) {
        self.bytes_per_second_max.store(bytes_per_second, Ordering::Relaxed);
    }

    /// Bytes read for snapshots since the node was started.
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }
}

fn work(
    engine: &dyn Engine,
    jobs: &mpsc::Receiver<Job>,
    bytes_per_second_max: &AtomicU64,
    sent_bytes: &AtomicU64,
) -> Result<(), EngineError> {
    let (mut queue, began) = (SnapshotQueue::default(), Instant::now());
    let mut pause = Duration::MAX;
    loop {
        let first = match jobs.recv_timeout(pause) {
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
            received => received.ok(),
        };
        for job in first.into_iter().chain(jobs.try_iter()) {
            match job {
                Job::Read(page, reply_to) => {
                    queue.push((page.keyspace.partition, page.to), page.snapshot, page.is_urgent, (page, reply_to));
                }
                Job::Hurry(partition, to) => queue.hurry((partition, to)),
            }
        }
        pause = match queue.next(began.elapsed().as_micros() as u64, bytes_per_second_max.load(Ordering::Relaxed)) {
            NextPage::Idle => Duration::MAX,
            NextPage::Wait(wait_us) => Duration::from_micros(wait_us).min(SLEEP_MAX),
            NextPage::Read((page, reply_to)) => {
                let bytes = answer(engine, &page, &reply_to)?;
                queue.count(bytes);
                sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
                metrics::counter!("storaged_snapshot_read_bytes_total").increment(bytes as u64);
                Duration::ZERO
            }
        };
    }
}

/// Reads a page for its replica. Returns its size.
fn answer(engine: &dyn Engine, page: &SnapshotPage, reply_to: &ReplyTo) -> Result<usize, EngineError> {
    // `applied` is read first, so that the records are at least as new as it.
    let read: Result<(Seq, _), _> =
        engine.applied(page.keyspace).and_then(|applied| Ok((applied.seq, read(engine, page)?)));
    match read {
        Ok((applied, records)) => {
            let bytes = records.iter().map(|(key, record)| key.name.len() + record.value.len()).sum();
            let event = Event::StateRead { to: page.to, snapshot: page.snapshot, applied, records };
            reply(reply_to, Completion::ForReplica(page.keyspace.partition, Box::new(event)));
            Ok(bytes)
        }
        Err(EngineError::Corrupt { keyspace: Some(damaged), what }) => {
            report_damage(reply_to, damaged, &what);
            Ok(0)
        }
        Err(error) => Err(error),
    }
}

/// Reads the next records. Remembered requests are skipped, because the replica sends them from its memory.
fn read(engine: &dyn Engine, page: &SnapshotPage) -> Result<Vec<(RecordKey, Record)>, EngineError> {
    let (first, mut after) = match &page.after {
        Some(key) => (key.kind, Some(key.name.clone())),
        None => (RecordKind::User, None),
    };
    let kinds = RecordKind::ALL.into_iter().filter(|kind| *kind != RecordKind::Requests && *kind >= first);
    for kind in kinds {
        let records = engine.scan(page.keyspace, kind, after.as_deref(), PAGE_RECORDS_MAX, page.bytes_max)?;
        if !records.is_empty() {
            return Ok(records.into_iter().map(|(name, record)| (RecordKey { kind, name }, record)).collect());
        }
        after = None;
    }
    Ok(Vec::new())
}
