//! A replica's log in memory.
//!
//! The log begins after the *trim point*, the last entry that was trimmed, and has no gaps. Besides it, a bounded
//! [`History`] keeps trimmed entries for watchers.

use crate::history::{ENTRY_BYTES, History};
use std::collections::VecDeque;
use types::{Entry, EntryId, KeyRange, Seq, Term};

#[derive(Clone, Hash, Debug)]
pub(crate) struct Log {
    trim: EntryId,
    entries: VecDeque<Entry>,
    bytes: usize,
    history: History,
}

impl Log {
    /// A log with these entries after the trim point. They must have no gaps.
    pub(crate) fn new(trim: EntryId, entries: Vec<Entry>) -> Log {
        let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
        Log { trim, entries: entries.into(), bytes, history: History::after(trim.seq) }
    }

    /// The trim point.
    pub(crate) fn trim(&self) -> EntryId {
        self.trim
    }

    /// The last entry, or the trim point if the log is empty.
    pub(crate) fn last(&self) -> EntryId {
        self.entries.back().map_or(self.trim, |entry| entry.id)
    }

    /// The size of all payloads in the log.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory of the log, without the history.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes + self.entries.len() * ENTRY_BYTES
    }

    /// The memory of the history.
    pub(crate) fn history_bytes(&self) -> usize {
        self.history.bytes()
    }

    fn index(&self, seq: Seq) -> Option<usize> {
        let index = seq.0.checked_sub(self.trim.seq.0 + 1)? as usize;
        (index < self.entries.len()).then_some(index)
    }

    pub(crate) fn get(&self, seq: Seq) -> Option<&Entry> {
        self.entries.get(self.index(seq)?)
    }

    /// The ID of the entry at `seq`, which may be the trim point.
    pub(crate) fn id_at(&self, seq: Seq) -> Option<EntryId> {
        if seq == self.trim.seq { Some(self.trim) } else { self.get(seq).map(|entry| entry.id) }
    }

    pub(crate) fn term_at(&self, seq: Seq) -> Option<Term> {
        self.id_at(seq).map(|id| id.term)
    }

    /// Whether the log contains exactly this entry, or the entry is the trim point.
    pub(crate) fn contains(&self, id: EntryId) -> bool {
        self.id_at(id.seq) == Some(id)
    }

    /// The entries from `from` through `through`, as many as fit into `bytes_max`, but at least one if there is one.
    pub(crate) fn range(&self, from: Seq, through: Seq, bytes_max: usize) -> Vec<Entry> {
        let Some(first) = self.index(from) else { return Vec::new() };
        let count = (through.0 + 1).saturating_sub(from.0) as usize;
        let mut bytes = 0;
        self.entries
            .range(first..)
            .take(count)
            .take_while(|entry| {
                let fits = bytes == 0 || bytes + entry.payload.len() <= bytes_max;
                bytes += entry.payload.len().max(1);
                fits
            })
            .cloned()
            .collect()
    }

    /// Appends the entry that follows the last.
    pub(crate) fn push(&mut self, entry: Entry) {
        let last = self.last();
        assert!(entry.id.seq == last.seq.next() && entry.id.term >= last.term, "{:?} can't follow {last:?}", entry.id);
        self.bytes += entry.payload.len();
        self.entries.push_back(entry);
    }

    /// Removes and returns all entries from `from` on, the newest first.
    pub(crate) fn truncate(&mut self, from: Seq) -> Vec<Entry> {
        let mut removed = Vec::new();
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.id.seq >= from) {
            self.bytes -= entry.payload.len();
            removed.push(entry);
        }
        removed
    }

    /// Trims the log up to `through`, but not beyond its end. The last trimmed entries stay in the history, up to
    /// `history_bytes_max`.
    pub(crate) fn trim_to(&mut self, through: Seq, history_bytes_max: usize) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.id.seq <= through) {
            self.bytes -= entry.payload.len();
            self.trim = entry.id;
            self.history.push(entry);
        }
        self.history.shrink_to(history_bytes_max);
        give_back_memory(&mut self.entries);
    }

    /// Entries after `after` through `through`, including the history. Those that don't change the range may be missing.
    ///
    /// # Errors
    /// As [`History::following`].
    pub(crate) fn following(
        &self,
        after: Seq,
        through: Seq,
        range: &KeyRange,
    ) -> Result<impl Iterator<Item = &Entry>, Seq> {
        let skipped = after.0.saturating_sub(self.trim.seq.0) as usize;
        let rest = self.entries.range(skipped.min(self.entries.len())..);
        Ok(self.history.following(after, range)?.chain(rest).take_while(move |entry| entry.id.seq <= through))
    }
}

/// A queue that was much longer does not keep its memory.
fn give_back_memory(queue: &mut VecDeque<Entry>) {
    if queue.capacity() > 4 * queue.len().max(16) {
        queue.shrink_to(2 * queue.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use types::{Batch, Change, RecordKey};

    fn entry(seq: u64, bytes: usize) -> Entry {
        Entry { id: EntryId { term: Term(1), seq: Seq(seq) }, payload: Bytes::from(vec![0; bytes]) }
    }

    fn filled() -> Log {
        let mut log = Log::new(EntryId::ZERO, Vec::new());
        for seq in 1..=6 {
            log.push(entry(seq, 10 * seq as usize));
        }
        log
    }

    /// Guards against a wrong size, which decides when followers get a snapshot instead of the log.
    #[test]
    fn the_size_follows_appends_truncations_and_trims() {
        let mut log = filled();
        assert_eq!(log.bytes(), 210);
        let removed = log.truncate(Seq(6));
        assert_eq!((removed.len(), log.bytes()), (1, 150));
        log.trim_to(Seq(2), usize::MAX);
        assert_eq!((log.bytes(), log.trim().seq), (120, Seq(2)));
        log.trim_to(Seq(9), usize::MAX);
        assert_eq!((log.bytes(), log.trim().seq), (0, Seq(5)), "trimmed at most to its end");
    }

    /// Guards against a watcher that skips or repeats an entry where the history ends and the log begins.
    #[test]
    fn the_log_continues_its_history() {
        let mut log = Log::new(EntryId::ZERO, Vec::new());
        let change = Change { key: RecordKey::user("key".into()), value: None };
        let payload = Batch { changes: vec![change], ..Batch::default() }.encode_shared();
        (1..=6).for_each(|seq| log.push(Entry { payload: payload.clone(), ..entry(seq, 0) }));
        let following = |log: &Log, after| -> Result<Vec<u64>, Seq> {
            Ok(log.following(Seq(after), Seq(5), &KeyRange::default())?.map(|entry| entry.id.seq.0).collect())
        };
        log.trim_to(Seq(3), usize::MAX);
        (0..=6).for_each(|after| assert_eq!(following(&log, after), Ok((after + 1..=5).collect())));
        log.trim_to(Seq(3), 0);
        assert_eq!([following(&log, 2), following(&log, 3)], [Err(Seq(4)), Ok(vec![4, 5])]);
    }
}
