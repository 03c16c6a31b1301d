//! How a replica answers a primary: it appends entries, seals its log for a new primary, sends it entries, and confirms
//! the term for reads.

use crate::local_replica::LocalReplica;
use crate::message::{Body, PromiseCount};
use crate::wal_record::PersistRecord;
use types::{Batch, Entry, EntryId, NodeId, Seq, Term};

impl LocalReplica {
    /// Refuses a message if this replica has promised a later term, and returns whether it did.
    pub(crate) fn refuse_outdated(&mut self, from: NodeId, term: Term) -> bool {
        let is_outdated = self.promised > term;
        if is_outdated {
            self.outbox.send_when_persisted(from, term, Body::StaleTerm { promised: self.promised });
        }
        is_outdated
    }

    /// P7 (log matching): appends the entries after `prev` if the log contains `prev`. Returns the last entry up to
    /// which the log now equals the primary's. If there is none, the primary has its answer or gets none.
    pub(crate) fn append_after(
        &mut self,
        from: NodeId,
        term: Term,
        prev: EntryId,
        entries: Vec<Entry>,
        committed: Seq,
    ) -> Option<Seq> {
        // Committed and trimmed entries are the same in every log.
        let matches = prev.seq <= self.data.committed.max(self.data.log.trim().seq) || self.data.log.contains(prev);
        if !matches {
            let body = Body::Mismatch { last: self.data.log.last(), committed: self.data.committed };
            self.outbox.send_when_persisted(from, term, body);
            return None;
        }
        let end = Seq(prev.seq.0 + entries.len() as u64);
        if !self.accept(entries) {
            return None;
        }
        // P10 (commit index): only up to `end` is the log known to equal the primary's.
        self.data.commit_through(committed.min(end));
        Some(end)
    }

    /// P32 (stale copies): whether a log that must contain everything committed has an entry of a later term in a place
    /// that is committed here. Then the partition has gone on without something that this replica has, and its
    /// state can never match again.
    pub(crate) fn is_contradicted(&self, prev: EntryId, entries: &[Entry]) -> bool {
        let committed = self.data.committed;
        let last_shared =
            entries.iter().map(|entry| entry.id).take_while(|id| id.seq <= committed).last().unwrap_or(prev);
        last_shared.seq <= committed && self.data.log.term_at(committed).is_some_and(|term| last_shared.term > term)
    }

    /// Answers a primary whose entries were appended up to `end`. They may not be on disk yet, so the answer waits.
    pub(crate) fn send_appended(&mut self, to: NodeId, term: Term, end: Seq, held_by_all: Seq) {
        // The members of another term may lack entries that the members of this one have.
        if self.configuration.as_ref().is_some_and(|configuration| configuration.term == term) {
            self.data.held_by_all = self.data.held_by_all.max(held_by_all.min(end));
        }
        self.outbox.send_when_persisted(to, term, Body::Appended { seq: end });
    }

    /// Makes the log contain `entries`, which follow an entry that matches. Returns false, and changes nothing, if
    /// they can't follow, or one of them does not decode.
    pub(crate) fn accept(&mut self, entries: Vec<Entry>) -> bool {
        // P7 (log matching): truncate from the first entry whose term differs. That a message ends before the log does
        // is no reason to truncate.
        let log = &self.data.log;
        let is_known =
            |entry: &Entry| entry.id.seq <= log.trim().seq || log.term_at(entry.id.seq) == Some(entry.id.term);
        let new: Vec<Entry> = entries.into_iter().skip_while(is_known).collect();
        let (Some(first), Some(last)) = (new.first().map(|entry| entry.id), new.last()) else { return true };
        // No correct primary sends entries that contradict committed ones, or that are newer than its own term.
        let follows = self.data.log.term_at(first.seq.before()).is_some_and(|before| before <= first.term);
        if first.seq <= self.data.committed || !follows || last.id.term > self.promised {
            return false;
        }
        let first = first.seq;
        let Ok(batches) = new.iter().map(|entry| Batch::decode(&entry.payload)).collect::<Result<Vec<_>, _>>() else {
            return false; // written by a newer version; the primary will send it again
        };
        if first <= self.data.log.last().seq {
            self.truncate(first);
        }
        for (entry, batch) in new.iter().zip(batches) {
            self.data.append(entry.clone(), batch);
        }
        self.outbox.persist(PersistRecord::Append { entries: new, committed: self.data.committed });
        true
    }

    /// P13 (sealing): reports the end of the log. The caller has raised the promise before.
    pub(crate) fn send_sealed(&mut self, to: NodeId, term: Term) {
        let body = Body::Sealed { last: self.data.log.last(), committed: self.data.committed };
        self.outbox.send_when_persisted(to, term, body);
    }

    /// P15 (adopting the log): sends entries to a new primary, but only while its term is the promised one and the log
    /// still contains what was sealed.
    pub(crate) fn on_fetch(&mut self, from: NodeId, term: Term, after: Seq, last: EntryId) {
        if self.refuse_outdated(from, term) || self.promised != term || !self.data.log.contains(last) {
            return;
        }
        let start = after.max(self.data.log.trim().seq);
        let Some(prev) = self.data.log.id_at(start) else { return };
        let entries = self.data.log.range(start.next(), last.seq, self.settings.message_bytes_max);
        self.outbox.send_when_persisted(from, term, Body::Fetched { prev, entries, last });
    }

    /// P17 (confirmed reads): compares the term with the promise, not with a view. The answer promises nothing, so it
    /// need not wait for the disk.
    pub(crate) fn on_confirm(&mut self, from: NodeId, term: Term, nonce: u64) {
        if !self.refuse_outdated(from, term) {
            self.outbox.send(from, term, Body::Confirmed { nonce, promises: PromiseCount::default() });
        }
    }
}
