//! Stores Raft's log and vote in the write-ahead log.
//!
//! The write-ahead log is a sequence of [`Record`]s. Replaying them restores the vote and the entries. The entries are
//! also kept in memory: there are few, because openraft purges old ones after every snapshot. The disk space of purged
//! entries is freed one segment at a time. Before that, the records that must survive are written again at the end.
//!
//! P2 (durable before answered): entries and votes are acknowledged only after an fsync. After a failed fsync nothing
//! is acknowledged any more, and the process ends. openraft does not wait for the fsync of entries before it goes on. So a leader
//! may apply entries that are on the disks of a majority, but not yet on its own.
//!
//! Entries are purged only when a snapshot that contains them is on disk. openraft does not wait for the snapshot, so `purge` does.

use super::codec;
use super::group_types::{Entry, GroupTypes, LogId, Vote};
use super::snapshot_store::DurableSnapshot;
use crate::Error;
use bytes::Bytes;
use daemon::DataDirectory;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::oneshot;
use viewcore::Command;
use wal::{Files, Records, SegmentNumber, Wal, WalError, Writer};

/// The log is small, so its segments are small too.
const SEGMENT_BYTES: u64 = 8 << 20;
const FIRST_SEGMENT_BYTES: u64 = 1 << 20;
/// The most encoded bytes of entries in one message to a member. A larger entry is sent alone.
const READ_BYTES_MAX: usize = 256 << 10;

/// One record of the write-ahead log. Its encoding names variants by their position: append new ones at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Record {
    Vote(Vote),
    Entry(Entry),
    /// All entries from this index on were deleted.
    Truncated(u64),
    /// All entries up to this one were deleted, because a snapshot contains them.
    Purged(LogId),
    /// All entries up to this one are committed. After a restart they can be applied before other members answer.
    Committed(LogId),
}

#[derive(Debug)]
struct Kept {
    entry: Entry,
    encoded_bytes: usize,
}

#[derive(Debug, Default)]
struct State {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    entries: BTreeMap<u64, Kept>,
    /// The highest index that was ever written to each segment, including truncated entries.
    segments: BTreeMap<SegmentNumber, u64>,
    /// The last purge that was replayed, if the snapshot lacks its entries. Version 0.2 left such a purge behind when it
    /// died while installing a snapshot.
    early_purge: Option<LogId>,
}

impl State {
    fn replay(&mut self, segment: SegmentNumber, bytes: &Bytes, snapshot_index: Option<u64>) -> Result<(), String> {
        let record: Record = codec::decode(bytes).map_err(|error| error.to_string())?;
        match record {
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Committed(id) => self.committed = self.committed.max(Some(id)),
            Record::Truncated(from) => {
                self.entries.split_off(&from);
            }
            Record::Purged(id) if Some(id.index) > snapshot_index => self.early_purge = Some(id),
            Record::Purged(id) => {
                self.early_purge = None;
                self.purge(id);
            }
            Record::Entry(entry) => {
                let index = entry.log_id.index;
                self.wrote(segment, index);
                if self.purged.is_none_or(|purged| index > purged.index) {
                    self.entries.insert(index, Kept { entry, encoded_bytes: bytes.len() });
                }
            }
        }
        Ok(())
    }

    fn wrote(&mut self, segment: SegmentNumber, index: u64) {
        let highest = self.segments.entry(segment).or_default();
        *highest = index.max(*highest);
    }

    fn purge(&mut self, id: LogId) {
        self.entries = self.entries.split_off(&(id.index + 1));
        self.purged = self.purged.max(Some(id));
    }

    /// Forgets an early purge if all its entries are still there. The member never confirmed that snapshot, so it continues as if
    /// it had not received it. Otherwise the purge is applied, and the gap between snapshot and log keeps the member from
    /// starting.
    fn settle_early_purge(&mut self, first_segment: SegmentNumber) {
        let Some(id) = self.early_purge.take() else { return };
        let has_its_end = first_segment == SegmentNumber(1) || !self.entries.is_empty();
        if !has_its_end || self.check().is_err() {
            self.purge(id);
        }
    }

    /// Checks that no entry is missing. If the log was cut at its end, `committed` may lie beyond it and is lowered.
    fn check(&mut self) -> Result<(), String> {
        let mut expected = self.purged.map(|id| id.index + 1);
        for index in self.entries.keys() {
            if expected.is_some_and(|expected| expected != *index) {
                return Err(format!("lacks the entries before {index}"));
            }
            expected = Some(index + 1);
        }
        if self.purged.is_none() && self.entries.keys().next().is_some_and(|first| *first != 0) {
            return Err("lacks its first entries".into());
        }
        self.committed = self.committed.min(self.last());
        Ok(())
    }

    fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, kept)| kept.entry.log_id).or(self.purged)
    }

    /// Returns the lowest segment that is still needed. `newest` is always needed.
    fn first_needed(&mut self, newest: SegmentNumber) -> SegmentNumber {
        let purged = self.purged.map(|id| id.index);
        self.segments.retain(|_, highest| purged.is_none_or(|purged| *highest > purged));
        self.segments.keys().next().copied().unwrap_or(newest).min(newest)
    }
}

/// The log of one member. Clones share it.
#[derive(Clone)]
pub(super) struct LogStore {
    state: Arc<Mutex<State>>,
    writer: Writer,
    snapshot: DurableSnapshot,
    /// The data directory that gets the protocol level of the entries.
    marked: Option<Arc<DataDirectory>>,
}

impl LogStore {
    /// Opens the log in `directory`. Without a thread of its own, the log is written by the calling tasks. `on_failure`
    /// is called when a write fails later.
    pub(super) fn open(
        files: Arc<dyn Files>,
        directory: &Path,
        has_thread: bool,
        snapshot: DurableSnapshot,
        on_failure: impl FnOnce(WalError) + Send + 'static,
    ) -> Result<LogStore, Error> {
        let mut state = State::default();
        let options = wal::WalOptions {
            segment_bytes: SEGMENT_BYTES,
            first_segment_bytes: FIRST_SEGMENT_BYTES,
            background: has_thread,
            ..wal::WalOptions::default()
        };
        let index = snapshot.index();
        let wal = Wal::open(files, directory, options, &mut |segment, bytes| state.replay(segment, &bytes, index))?;
        state.settle_early_purge(wal.first_segment());
        state.check().map_err(|what| Error::LogIncomplete { path: directory.to_owned(), what })?;
        let writer = if has_thread { Writer::spawn(wal, on_failure)? } else { Writer::inline(wal, on_failure) };
        Ok(LogStore { state: Arc::new(Mutex::new(state)), writer, snapshot, marked: None })
    }

    /// P83 (protocol level): lets the log mark `directory` before it writes an entry that raises the level. Earlier versions can't
    /// read that entry, whether it is committed or not.
    pub(super) fn marking(self, directory: Arc<DataDirectory>) -> LogStore {
        LogStore { marked: Some(directory), ..self }
    }

    fn mark_for(&self, entry: &Entry) -> io::Result<()> {
        if let (Some(directory), EntryPayload::Normal(proposal)) = (&self.marked, &entry.payload)
            && let Command::RaiseLevel { level, .. } = &*proposal.0
        {
            directory.raise_level(*level).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Finishes the installation of a snapshot that a crash has interrupted: deletes a log that does not lead up to the
    /// snapshot's last entry.
    pub(super) async fn continue_after(&mut self, snapshot: LogId) -> io::Result<()> {
        if self.purged_index() >= Some(snapshot.index) || self.id_at(snapshot.index) == Some(snapshot) {
            return Ok(());
        }
        self.truncate_from(snapshot.index)?;
        self.purge(snapshot).await
    }

    /// The last purged entry. The snapshot must contain it.
    pub(super) fn purged_index(&self) -> Option<u64> {
        self.state.lock().purged.map(|id| id.index)
    }

    /// Whether the log has never had a vote or an entry on disk.
    pub(super) fn is_new(&self) -> bool {
        let state = self.state.lock();
        state.vote.is_none() && state.purged.is_none() && state.segments.is_empty()
    }

    /// Writes everything that is waiting, and closes the log.
    pub(super) fn close(&self) -> Result<(), WalError> {
        self.writer.shutdown()
    }

    /// The last entry, or the last purged one.
    pub(super) fn last_id(&self) -> Option<LogId> {
        self.state.lock().last()
    }

    /// The ID of the entry at this index, if it is in the log.
    pub(super) fn id_at(&self, index: u64) -> Option<LogId> {
        self.state.lock().entries.get(&index).map(|kept| kept.entry.log_id)
    }

    /// Adds entries that count as committed, for a member that continues without the others. openraft must not be running.
    pub(super) async fn commit_alone(&self, vote: Vote, entries: Vec<Entry>) -> Result<(), Error> {
        let committed = entries.last().map(|entry| Record::Committed(entry.log_id));
        let records: Vec<Record> = std::iter::once(Record::Vote(vote))
            .chain(entries.into_iter().map(Record::Entry))
            .chain(committed)
            .collect();
        self.write_durably(&records).await.map_err(|error| Error::LogFailed(error.to_string()))?;
        Ok(self.close()?)
    }

    /// Deletes all entries from this index on.
    fn truncate_from(&self, index: u64) -> io::Result<()> {
        self.state.lock().entries.split_off(&index);
        // The truncation need not be durable before the next entries are, and those are written after it.
        self.write(&[Record::Truncated(index)], |_| {})
    }

    /// Writes records in the order of the calls. `done` is called when they are durable.
    fn write(&self, records: &[Record], done: impl FnOnce(SegmentNumber) + Send + 'static) -> io::Result<()> {
        let mut encoded = Records::new();
        for record in records {
            encoded.push(&codec::encode(record).map_err(io::Error::other)?);
        }
        self.writer.submit(encoded, done);
        Ok(())
    }

    /// Like [`LogStore::write`], but waits until the records are durable.
    async fn write_durably(&self, records: &[Record]) -> io::Result<SegmentNumber> {
        let (done, written) = oneshot::channel();
        self.write(records, move |segment| {
            // Fails only if openraft is being dropped.
            let _cancelled = done.send(segment);
        })?;
        written.await.map_err(|_| io::Error::other("the write-ahead log failed"))
    }
}

impl RaftLogReader<GroupTypes> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        if is_empty(&range) {
            return Ok(Vec::new());
        }
        Ok(self.state.lock().entries.range(range).map(|(_, kept)| kept.entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.state.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        if start >= end {
            return Ok(Vec::new());
        }
        let mut bytes = 0;
        let state = self.state.lock();
        let within = |kept: &&Kept| {
            bytes += kept.encoded_bytes;
            bytes == kept.encoded_bytes || bytes <= READ_BYTES_MAX
        };
        Ok(state.entries.range(start..end).map(|(_, kept)| kept).take_while(within).map(|k| k.entry.clone()).collect())
    }
}

/// `BTreeMap::range` panics if the range ends before it starts.
fn is_empty(range: &impl RangeBounds<u64>) -> bool {
    match (range.start_bound(), range.end_bound()) {
        (Bound::Included(start), Bound::Excluded(end)) => start >= end,
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (Bound::Excluded(start), Bound::Excluded(end) | Bound::Included(end)) => start >= end,
        _ => false,
    }
}

impl RaftLogStorage<GroupTypes> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<GroupTypes>> {
        let state = self.state.lock();
        Ok(LogState { last_purged_log_id: state.purged, last_log_id: state.last() })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    // P2 (durable before answered): openraft sends the vote after this has returned.
    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.write_durably(&[Record::Vote(*vote)]).await?;
        self.state.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(id) = committed {
            // This only saves time after a restart, so nothing waits until it is durable.
            self.write(&[Record::Committed(id)], |_| {})?;
            self.state.lock().committed = Some(id);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.state.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<GroupTypes>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries = Vec::from_iter(entries);
        entries.iter().try_for_each(|entry| self.mark_for(entry))?;
        let mut records = Records::new();
        let mut highest = 0;
        {
            let mut state = self.state.lock();
            for entry in entries {
                let record = Record::Entry(entry);
                let encoded = codec::encode(&record).map_err(io::Error::other)?;
                records.push(&encoded);
                let Record::Entry(entry) = record else { continue };
                highest = entry.log_id.index;
                state.entries.insert(highest, Kept { entry, encoded_bytes: encoded.len() });
            }
        }
        let shared = self.state.clone();
        self.writer.submit(records, move |segment| {
            shared.lock().wrote(segment, highest);
            callback.io_completed(Ok(()));
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        self.truncate_from(last_kept.map_or(0, |id| id.index + 1))
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.snapshot.wait_for(log_id.index).await?;
        let mut survivors = vec![Record::Purged(log_id)];
        {
            let mut state = self.state.lock();
            state.purge(log_id);
            survivors.extend(state.vote.map(Record::Vote));
            survivors.extend(state.committed.map(Record::Committed));
        }
        let segment = self.write_durably(&survivors).await?;
        let first_needed = self.state.lock().first_needed(segment);
        self.writer.release_before(first_needed);
        Ok(())
    }
}
