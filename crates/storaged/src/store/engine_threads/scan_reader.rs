//! Reads pages of the state for clients' scans.
//!
//! This is a thread of its own, because the snapshot reader is throttled. Its queue is bounded by the number of requests that
//! the shards have pending.
//!
//! A page is read at one instant: `applied` is the same before and after the read. The applier gives a partition new
//! changes every few seconds at most, so a page rarely has to be read again.

use super::{ReplyTo, reply, report_damage, spawn};
use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::messaging::shard_inbox::Completion;
use bytes::Bytes;
use engine::{Engine, EngineError, Keyspace, Selection};
use replcore::{Event, RequestHandle};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use types::{RangeQuery, Record, Seq};

/// One page to read.
#[derive(Debug)]
pub(crate) struct ScanPage {
    pub(crate) keyspace: Keyspace,
    /// The client's request.
    pub(crate) handle: RequestHandle,
    pub(crate) query: RangeQuery,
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
}

impl ScanReader {
    /// # Errors
    /// [`Error::System`] if the thread can't be started.
    pub(crate) fn spawn(
        engine: Arc<dyn Engine>,
        failure: Arc<NodeFailure>,
    ) -> Result<(ScanReader, JoinHandle<()>), Error> {
        let (pages, queue) = mpsc::channel();
        let thread = spawn("scan-reader", failure, move || work(engine.as_ref(), &queue))?;
        Ok((ScanReader { pages }, thread))
    }

    pub(crate) fn read(&self, page: ScanPage, reply_to: ReplyTo) {
        // The thread ends early only after a failure that ends the node.
        let _ended = self.pages.send((page, reply_to));
    }
}

fn work(engine: &dyn Engine, queue: &mpsc::Receiver<(ScanPage, ReplyTo)>) -> Result<(), EngineError> {
    while let Ok((ScanPage { keyspace, handle, query }, reply_to)) = queue.recv() {
        match read(engine, keyspace, &query) {
            Ok(ReadPage { applied, records, ended }) => {
                let event = Event::Scanned { handle, applied, records, ended };
                reply(&reply_to, Completion::ForReplica(keyspace.partition, Box::new(event)));
            }
            Err(EngineError::Corrupt { keyspace: Some(damaged), what }) => report_damage(&reply_to, damaged, &what),
            Err(error) => return Err(error),
        }
    }
    Ok(())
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
