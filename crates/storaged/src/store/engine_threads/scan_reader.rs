//! Reads pages of the state for clients' scans.
//!
//! This is a thread of its own, because the snapshot reader is throttled. P95 (no work in vain): short and long reads share
//! its time equally, and a page is dropped once its request has ended. [`ReadLoad`] bounds the queues.
//!
//! A page is read at one instant: `applied` is the same before and after the read. The applier gives a partition new
//! changes every few seconds at most, so a page rarely has to be read again.

use super::{ReplyTo, reply, report_damage, spawn};
use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::messaging::read_load::{Lane, Place, ReadLoad};
use crate::messaging::shard_inbox::Completion;
use bytes::Bytes;
use engine::{Engine, EngineError, Keyspace, Selection};
use replcore::{Event, RequestHandle};
use std::collections::VecDeque;
use std::sync::{Arc, Weak, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use types::{RangeQuery, Record, RecordKind, Seq};

/// One page to read.
#[derive(Debug)]
pub(crate) struct ScanPage {
    pub(crate) keyspace: Keyspace,
    /// The client's request.
    pub(crate) handle: RequestHandle,
    pub(crate) query: RangeQuery,
    /// `None` if the replica reads for itself.
    pub(crate) place: Option<Weak<Place>>,
}

impl ScanPage {
    /// `None` once its request has ended.
    fn lane(&self) -> Option<Lane> {
        // P101 (index of names): no reader waits for its pages.
        let own = if self.query.kind == RecordKind::User { Lane::Long } else { Lane::Short };
        self.place.as_ref().map_or(Some(own), |place| Some(place.upgrade()?.lane))
    }
}

#[derive(Debug)]
struct Queues<T> {
    /// By [`Lane`].
    waiting: [VecDeque<T>; 2],
    /// The time that each lane has had since both have work.
    used: [Duration; 2],
}

impl<T> Queues<T> {
    fn new() -> Queues<T> {
        Queues { waiting: Default::default(), used: Default::default() }
    }

    fn next(&mut self) -> Option<(Lane, T)> {
        if self.waiting.iter().any(VecDeque::is_empty) {
            self.used = Default::default();
        }
        let with_work = [Lane::Short, Lane::Long].into_iter().filter(|lane| !self.waiting[*lane as usize].is_empty());
        let lane = with_work.min_by_key(|lane| self.used[*lane as usize])?;
        Some((lane, self.waiting[lane as usize].pop_front()?))
    }
}

#[derive(Debug)]
struct ReadPage {
    applied: Seq,
    records: Vec<(Bytes, Record)>,
    /// There are no more records that match the query.
    ended: bool,
}

/// Sends pages to the thread, which ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct ScanReader {
    pages: mpsc::Sender<(ScanPage, ReplyTo)>,
    load: ReadLoad,
}

impl ScanReader {
    /// # Errors
    /// [`Error::System`] if the thread can't be started.
    pub(crate) fn spawn(
        engine: Arc<dyn Engine>,
        failure: Arc<NodeFailure>,
    ) -> Result<(ScanReader, JoinHandle<()>), Error> {
        let (pages, queue) = mpsc::channel();
        let reader = ScanReader { pages, load: ReadLoad::default() };
        let load = reader.load.clone();
        Ok((reader, spawn("scan-reader", failure, move || work(engine.as_ref(), &queue, &load))?))
    }

    pub(crate) fn load(&self) -> &ReadLoad {
        &self.load
    }

    pub(crate) fn read(&self, page: ScanPage, reply_to: ReplyTo) {
        // The thread ends early only after a failure that ends the node.
        let _ended = self.pages.send((page, reply_to));
    }
}

fn work(engine: &dyn Engine, inbox: &mpsc::Receiver<(ScanPage, ReplyTo)>, load: &ReadLoad) -> Result<(), EngineError> {
    let mut queues = Queues::new();
    loop {
        let first = if queues.waiting.iter().all(VecDeque::is_empty) {
            let Ok(first) = inbox.recv() else { return Ok(()) };
            Some(first)
        } else {
            None
        };
        for (page, reply_to) in first.into_iter().chain(inbox.try_iter()) {
            if let Some(lane) = page.lane() {
                queues.waiting[lane as usize].push_back((page, reply_to));
            }
        }
        let Some((lane, (page, reply_to))) = queues.next().filter(|(_, (page, _))| page.lane().is_some()) else {
            continue;
        };
        let (ScanPage { keyspace, handle, query, .. }, began) = (page, Instant::now());
        let outcome = read(engine, keyspace, &query);
        let took = began.elapsed();
        queues.used[lane as usize] += took;
        load.note_page(lane, took);
        match outcome {
            Ok(ReadPage { applied, records, ended }) => {
                let event = Event::Scanned { handle, applied, records, ended };
                reply(&reply_to, Completion::ForReplica(keyspace.partition, Box::new(event)));
            }
            Err(EngineError::Corrupt { keyspace: Some(damaged), what }) => report_damage(&reply_to, damaged, &what),
            Err(error) => return Err(error),
        }
    }
}

/// Reads the page again if changes were applied meanwhile.
fn read(engine: &dyn Engine, keyspace: Keyspace, query: &RangeQuery) -> Result<ReadPage, EngineError> {
    let selection = Selection::from(query);
    loop {
        let applied = engine.applied(keyspace)?;
        let records = engine.select(keyspace, &selection)?;
        if !records.is_empty() {
            metrics::counter!("storaged_scanned_records_total").increment(records.len() as u64);
        }
        if engine.applied(keyspace)? == applied {
            let bytes = records.iter().map(|(name, record)| name.len() + record.value.len()).sum();
            return Ok(ReadPage { applied: applied.seq, ended: selection.has_room(records.len(), bytes), records });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use doubles::MemoryEngine;
    use engine::{ApplyBatch, VersionedChange};
    use types::{EntryId, Generation, KeyRange, PartitionId, RangePurpose, RecordKey, Term};

    const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(1), generation: Generation(1) };

    fn query(prefix: &'static str, after: &'static str, records_max: usize) -> RangeQuery {
        let range = KeyRange::of_prefix(prefix.into()).after(after.as_bytes());
        RangeQuery { records_max, bytes_max: 1000, ..RangeQuery::new(range, RangePurpose::Scan) }
    }

    fn engine_with(names: &[&'static str]) -> MemoryEngine {
        let engine = MemoryEngine::new();
        let changes = names.iter().map(|name| VersionedChange {
            key: RecordKey::user(Bytes::from_static(name.as_bytes())),
            value: Some(Bytes::from_static(b"v")),
            seq: Seq(1),
        });
        let through = EntryId { term: Term(1), seq: Seq(1) };
        engine.apply(&[ApplyBatch { keyspace: KEYSPACE, through, changes: changes.collect() }]).unwrap();
        engine
    }

    /// Guards against a short list that waits for all counts, and against counts that never get a turn.
    #[test]
    fn short_and_long_reads_share_the_time() {
        let mut queues = Queues::new();
        queues.waiting = [VecDeque::from([1; 7]), VecDeque::from([3; 3])];
        let mut order = Vec::new();
        while let Some((lane, ms)) = queues.next() {
            queues.used[lane as usize] += Duration::from_millis(ms);
            order.push(ms);
        }
        assert_eq!(order, [1, 3, 1, 1, 1, 3, 1, 1, 1, 3]);
    }

    /// Guards against reading for a request that has timed out.
    #[test]
    fn a_page_is_dropped_when_its_request_has_ended() {
        let (load, (pages, inbox), (reply_to, mut replies)) =
            (ReadLoad::default(), mpsc::channel(), tokio::sync::mpsc::unbounded_channel());
        let [ended, waiting] = [(); 2].map(|()| load.take_place(Lane::Long));
        // The replica's own pages have no place. Those of hidden records go first, and those for the index of names don't.
        let (user, hidden) = (RecordKind::User, RecordKind::Expiry);
        let all = [(Some(&ended), user), (Some(&waiting), user), (None, user), (None, hidden)];
        for (number, (place, kind)) in (1..).zip(all) {
            let (handle, place) = (RequestHandle(number), place.map(Arc::downgrade));
            let query = RangeQuery { kind, ..query("", "", 9) };
            pages.send((ScanPage { keyspace: KEYSPACE, handle, query, place }, reply_to.clone())).unwrap();
        }
        drop((ended, pages));
        work(&engine_with(&["a"]), &inbox, &load).unwrap();
        let handles = std::iter::from_fn(|| match replies.try_recv().ok()? {
            Completion::ForReplica(_, event) if let Event::Scanned { handle, .. } = *event => Some(handle.0),
            other => panic!("{other:?}"),
        });
        assert_eq!(Vec::from_iter(handles), [4, 2, 3]);
    }

    /// Guards against a scan that misses the name equal to the prefix, reads beyond the prefix, or never ends.
    #[test]
    fn a_scan_reads_all_names_with_the_prefix_and_no_others() {
        let engine = engine_with(&["a", "aa", "ab", "b", "ba\u{7f}", "bb", "c"]);
        let names = |query: RangeQuery| {
            let scanned = read(&engine, KEYSPACE, &query).unwrap();
            let names: Vec<_> = scanned.records.into_iter().map(|(name, _)| name).collect();
            (names, scanned.ended)
        };
        assert_eq!(names(query("a", "", 9)), (vec!["a".into(), "aa".into(), "ab".into()], true));
        assert_eq!(names(query("a", "a", 9)), (vec!["aa".into(), "ab".into()], true));
        assert_eq!(names(query("b", "a", 9)), (vec!["b".into(), "ba\u{7f}".into(), "bb".into()], true));
        assert_eq!(names(query("c", "", 9)), (vec!["c".into()], true));
        assert_eq!(names(query("", "", 2)), (vec!["a".into(), "aa".into()], false));
        assert_eq!(names(query("", "c", 2)), (vec![], true));
        assert_eq!(names(query("d", "", 2)), (vec![], true));
    }
}
