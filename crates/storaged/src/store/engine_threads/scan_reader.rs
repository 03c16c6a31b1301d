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
use engine::{Engine, EngineError, Keyspace};
use replcore::{Event, ITEM_BYTES, RequestHandle};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use types::{PageQuery, Record, RecordKey, Seq};

/// The engine can't scan by prefix, so it is asked for one record first, and then for more and more, up to this many at a time.
const STEP_RECORDS_MAX: usize = 128;

/// One page to read.
#[derive(Debug)]
pub(crate) struct ScanPage {
    pub(crate) keyspace: Keyspace,
    /// The client's request.
    pub(crate) handle: RequestHandle,
    pub(crate) query: PageQuery,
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
fn read(engine: &dyn Engine, keyspace: Keyspace, query: &PageQuery) -> Result<ReadPage, EngineError> {
    loop {
        let applied = engine.applied(keyspace)?;
        let (records, ended) = read_once(engine, keyspace, query)?;
        if engine.applied(keyspace)? == applied {
            return Ok(ReadPage { applied: applied.seq, records, ended });
        }
    }
}

fn read_once(
    engine: &dyn Engine,
    keyspace: Keyspace,
    query: &PageQuery,
) -> Result<(Vec<(Bytes, Record)>, bool), EngineError> {
    let PageQuery { kind, prefix, after, records_max, bytes_max, .. } = query;
    let mut records = Vec::new();
    let after = if after < prefix {
        // The prefix itself is the first name with this prefix, and `scan` starts behind it.
        let key = RecordKey { kind: *kind, name: prefix.clone() };
        records.extend(engine.get(keyspace, &key)?.map(|record| (key.name, record)));
        prefix
    } else {
        after
    };
    let size = |(name, record): &(Bytes, Record)| name.len() + record.value.len() + ITEM_BYTES;
    let mut bytes: usize = records.iter().map(size).sum();
    loop {
        // Reads only as many records as the page is likely to hold. Any others would be read again for the next page.
        let room = bytes_max.saturating_sub(bytes);
        let fitting = bytes.checked_div(records.len()).map_or(1, |average| room / average);
        let step = fitting.min(records.len().clamp(1, STEP_RECORDS_MAX)).min(records_max.saturating_sub(records.len()));
        if step == 0 {
            return Ok((records, false));
        }
        let after = records.last().map_or(after, |(name, _)| name);
        let mut read = engine.scan(keyspace, *kind, (!after.is_empty()).then_some(&after[..]), step, room)?;
        metrics::counter!("storaged_scanned_records_total").increment(read.len() as u64);
        let has_ended = read.last().is_none_or(|(name, _)| !name.starts_with(prefix));
        read.retain(|(name, _)| name.starts_with(prefix));
        bytes += read.iter().map(size).sum::<usize>();
        records.extend(read);
        if has_ended {
            return Ok((records, true));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use doubles::MemoryEngine;
    use engine::{ApplyBatch, VersionedChange};
    use types::{EntryId, Generation, PartitionId, RecordKind, Term};

    const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(1), generation: Generation(1) };

    fn query(prefix: &'static str, after: &'static str, records_max: usize) -> PageQuery {
        PageQuery {
            kind: RecordKind::User,
            prefix: Bytes::from_static(prefix.as_bytes()),
            after: Bytes::from_static(after.as_bytes()),
            records_max,
            bytes_max: 1000,
            names_only: false,
            with_lifetimes: false,
        }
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
        let names = |query: PageQuery| {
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
