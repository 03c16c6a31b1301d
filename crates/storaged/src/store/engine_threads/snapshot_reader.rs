//! P23 (snapshots): reads the state for snapshots that this node sends, no faster than the cluster allows.
//!
//! One thread reads for all snapshots, so that the throttle holds for the node as a whole. Each snapshot has at most one
//! page waiting here. The snapshot that began first is read first: a complete one can be put to use, and the receiver's
//! engine takes neighbouring records faster than a little of everything.

use super::{ReplyTo, reply, report_damage, spawn};
use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::mail::shard_inbox::Completion;
use engine::{Engine, EngineError, Keyspace};
use replcore::{Event, SnapshotId};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use types::{NodeId, PartitionId, Record, RecordKey, RecordKind};

const PAGE_RECORDS_MAX: usize = 4096;
/// The throttle looks this often whether the allowed rate has changed.
const NAP_MAX: Duration = Duration::from_millis(50);
/// After a pause, this many seconds' worth of the allowed rate may be read at once.
const BURST_SECONDS: f64 = 0.1;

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
}

/// Sends pages to the thread, which ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotReader {
    pages: mpsc::Sender<(SnapshotPage, ReplyTo)>,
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
        let (pages, queue) = mpsc::channel();
        let (bytes_per_second_max, sent_bytes) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let throttle = Throttle {
            bytes_per_second_max: bytes_per_second_max.clone(),
            allowance_bytes: 0.0,
            since: Instant::now(),
        };
        let counter = sent_bytes.clone();
        let thread = spawn("snapshot-reader", failure, move || work(engine.as_ref(), &queue, throttle, &counter))?;
        Ok((SnapshotReader { pages, bytes_per_second_max, sent_bytes }, thread))
    }

    pub(crate) fn read(&self, page: SnapshotPage, reply_to: ReplyTo) {
        // The thread ends early only after a failure that ends the node.
        let _ended = self.pages.send((page, reply_to));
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
    queue: &mpsc::Receiver<(SnapshotPage, ReplyTo)>,
    mut throttle: Throttle,
    sent_bytes: &AtomicU64,
) -> Result<(), EngineError> {
    let mut waiting = WaitingPages::default();
    while let Some((page, reply_to)) = waiting.next(queue) {
        match read(engine, &page) {
            Ok(records) => {
                let bytes: usize = records.iter().map(|(key, record)| key.name.len() + record.value.len()).sum();
                sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
                metrics::counter!("storaged_snapshot_read_bytes_total").increment(bytes as u64);
                metrics::counter!("storaged_fill_bytes_total").increment(bytes as u64);
                throttle.wait_for(bytes);
                let event = Event::StateRead { to: page.to, snapshot: page.snapshot, records };
                reply(&reply_to, Completion::ForReplica(page.keyspace.partition, Box::new(event)));
            }
            Err(EngineError::Corrupt { keyspace: Some(damaged), what }) => report_damage(&reply_to, damaged, &what),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Pages to read, by the order in which their snapshots began.
#[derive(Default)]
struct WaitingPages {
    pages: BTreeMap<u64, (SnapshotPage, ReplyTo)>,
    /// For each partition and receiver: the last snapshot, and its place in the order.
    places: BTreeMap<(PartitionId, NodeId), (SnapshotId, u64)>,
    begun: u64,
}

impl WaitingPages {
    /// Waits for a page. `None` when no sender is left.
    fn next(&mut self, queue: &mpsc::Receiver<(SnapshotPage, ReplyTo)>) -> Option<(SnapshotPage, ReplyTo)> {
        if self.pages.is_empty() {
            self.add(queue.recv().ok()?);
        }
        while let Ok(page) = queue.try_recv() {
            self.add(page);
        }
        self.pages.pop_first().map(|(_, page)| page)
    }

    fn add(&mut self, (page, reply_to): (SnapshotPage, ReplyTo)) {
        let receiver = (page.keyspace.partition, page.to);
        let known = self.places.get(&receiver).filter(|(snapshot, _)| *snapshot == page.snapshot);
        let place = match known {
            Some((_, place)) => *place,
            None => {
                let place = self.begun;
                self.begun += 1;
                self.places.insert(receiver, (page.snapshot, place));
                place
            }
        };
        self.pages.insert(place, (page, reply_to));
    }
}

/// The next records of any kind but requests: those come from the replica's memory.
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

/// A bucket of bytes that fills at the allowed rate.
struct Throttle {
    bytes_per_second_max: Arc<AtomicU64>,
    /// What may be read now. Below 0: what was read ahead of time.
    allowance_bytes: f64,
    since: Instant,
}

impl Throttle {
    fn wait_for(&mut self, bytes: usize) {
        self.allowance_bytes -= bytes as f64;
        loop {
            let rate = self.bytes_per_second_max.load(Ordering::Relaxed) as f64;
            let now = Instant::now();
            if rate == 0.0 {
                (self.allowance_bytes, self.since) = (0.0, now);
                return;
            }
            let earned = now.duration_since(self.since).as_secs_f64() * rate;
            self.allowance_bytes = (self.allowance_bytes + earned).min(rate * BURST_SECONDS);
            self.since = now;
            if self.allowance_bytes >= 0.0 {
                return;
            }
            std::thread::sleep(Duration::from_secs_f64(-self.allowance_bytes / rate).min(NAP_MAX));
        }
    }
}
