//! A replica's log in memory.
//!
//! The log begins after the *trim point*, the last entry that was trimmed, and has no gaps. Besides it, a bounded
//! *history* keeps the last trimmed entries for watchers. The protocol does not use the history.

use std::collections::VecDeque;
use types::{Entry, EntryId, Seq, Term};

#[derive(Clone, Hash, Debug)]
pub(crate) struct Log {
    trim: EntryId,
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The last trimmed entries, up to the trim point.
    history: VecDeque<Entry>,
    history_bytes: usize,
}

/// Memory that an entry needs in addition to its payload: its place here, and the allocation's own overhead.
const ENTRY_BYTES: usize = 112;

impl Log {
    /// A log with these entries after the trim point. They must have no gaps.
    pub(crate) fn new(trim: EntryId, entries: Vec<Entry>) -> Log {
        let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
        Log { trim, entries: entries.into(), bytes, history: VecDeque::new(), history_bytes: 0 }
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
        self.history_bytes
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
            self.history_bytes += entry.payload.len() + ENTRY_BYTES;
            self.history.push_back(entry);
        }
        while self.history_bytes > history_bytes_max
            && let Some(entry) = self.history.pop_front()
        {
            self.history_bytes -= entry.payload.len() + ENTRY_BYTES;
        }
        give_back_memory(&mut self.entries);
        give_back_memory(&mut self.history);
    }

    /// The oldest entry that is still in memory, including the history.
    pub(crate) fn oldest(&self) -> Seq {
        self.history.front().map_or(self.trim.seq.next(), |entry| entry.id.seq)
    }

    /// The entries after `after` through `through`, including the history. `None` if the first of them is gone.
    pub(crate) fn following(&self, after: Seq, through: Seq) -> Option<impl Iterator<Item = &Entry>> {
        let skipped = (after.0 + 1).checked_sub(self.oldest().0)? as usize;
        let history = self.history.len();
        let entries = self.history.range(skipped.min(history)..);
        let rest = self.entries.range(skipped.saturating_sub(history).min(self.entries.len())..);
        Some(entries.chain(rest).take_while(move |entry| entry.id.seq <= through))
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
        log.trim_to(Seq(2), 0);
        assert_eq!((log.bytes(), log.trim().seq), (120, Seq(2)));
        log.trim_to(Seq(9), 0);
        assert_eq!((log.bytes(), log.trim().seq, log.oldest()), (0, Seq(5), Seq(6)), "trimmed at most to its end");
    }

    /// Guards against a history that exceeds its limit or does not use it.
    #[test]
    fn the_history_keeps_as_many_entries_as_fit() {
        for (history_bytes_max, oldest) in [
            (0, 5),
            (39 + ENTRY_BYTES, 5),
            (40 + ENTRY_BYTES, 4),
            (69 + 2 * ENTRY_BYTES, 4),
            (70 + 2 * ENTRY_BYTES, 3),
            (usize::MAX, 1),
        ] {
            let mut log = filled();
            log.trim_to(Seq(2), history_bytes_max);
            log.trim_to(Seq(4), history_bytes_max);
            assert_eq!(log.oldest(), Seq(oldest), "at most {history_bytes_max}");
            let followed = log.following(Seq(oldest - 1), Seq(6)).unwrap().map(|entry| entry.id.seq.0);
            assert_eq!(followed.collect::<Vec<_>>(), (oldest..=6).collect::<Vec<_>>());
            assert!(oldest == 1 || log.following(Seq(oldest - 2), Seq(6)).is_none());
        }
    }
}
