//! What clients and nodes were told so far, and whether it still holds.

use crate::violation::{AGREE, HONEST, KEPT, ONCE, READ, Violation};
use replcore::{Answer, Body, Replica, RequestHandle};
use types::{Batch, Entry, ErrorCode, NodeId, Seq, Term};

/// The handles below this one are those of writes and their retries.
pub(crate) const FIRST_READ: u64 = 10_000;

/// The part of the past that limits what may happen later.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct History {
    /// All entries that any replica has called committed.
    pub committed: Vec<Entry>,
    /// The number of writes so far.
    pub begun: u8,
    /// Acknowledged writes and their versions.
    pub acknowledged: Vec<(u8, Seq)>,
    /// Writes that were answered as having no effect.
    pub refused: Vec<u8>,
    /// Reads in progress, and the lowest version that each may return.
    pub reads: Vec<(RequestHandle, Seq)>,
    /// The highest version that a read has returned.
    pub read: Seq,
    /// The terms that were served.
    pub served: Vec<Term>,
    /// Whether a read was answered in a later term than the first.
    pub read_later: bool,
    /// P103 (early answers): whether a follower has been the first to know of a commit.
    pub is_early: bool,
    /// The first violation.
    pub violation: Option<Violation>,
}

impl History {
    /// Only the first violation counts.
    pub(crate) fn violate(&mut self, property: &'static str, what: String) {
        self.violation.get_or_insert(Violation { property, what });
    }

    /// The lowest version that a read may return if it starts now.
    pub(crate) fn floor(&self) -> Seq {
        self.acknowledged.iter().map(|(_, version)| *version).max().unwrap_or_default().max(self.read)
    }

    /// A node begins to serve a partition.
    pub(crate) fn serves(&mut self, node: NodeId, term: Term, replica: &Replica) {
        // A primary that was replaced without knowing it may begin late. It lacks what a later term has committed.
        let mut earlier = self.committed.iter().filter(|entry| entry.id.term < term);
        if let Some(entry) = earlier.find(|entry| replica.entry(entry.id.seq) != Some(entry)) {
            let what = format!("{node} serves {term} without {entry:?}");
            self.violate(KEPT, what);
        }
        if self.served.contains(&term) {
            self.violate(KEPT, format!("{node} serves {term}, which was already served"));
        }
        self.served.push(term);
    }

    /// Compares what a replica calls committed with what the others did.
    pub(crate) fn committed_through(&mut self, node: NodeId, replica: &Replica, committed: Seq) {
        for seq in 1..=committed.0 {
            let Some(entry) = replica.entry(Seq(seq)) else { continue };
            match self.committed.get(seq as usize - 1) {
                Some(there) if there == entry => {}
                Some(there) => {
                    let what = format!("{node} calls {entry:?} committed, but another replica has {there:?}");
                    return self.violate(AGREE, what);
                }
                None => self.commit(entry.clone()),
            }
        }
    }

    fn commit(&mut self, entry: Entry) {
        let request = |entry: &Entry| Batch::decode(&entry.payload).ok()?.request.map(|request| request.id);
        if let Some(id) = request(&entry) {
            if self.committed.iter().any(|earlier| request(earlier) == Some(id)) {
                self.violate(ONCE, format!("{id:?} is committed again at {:?}", entry.id));
            }
            if self.refused.contains(&(id.counter as u8)) {
                self.violate(
                    HONEST,
                    format!("{id:?} was reported as having no effect, but is committed at {:?}", entry.id),
                );
            }
        }
        self.committed.push(entry);
    }

    /// A client gets an answer.
    pub(crate) fn answered(&mut self, handle: RequestHandle, answer: &Answer, later_term: bool) {
        if let Some(place) = self.reads.iter().position(|(read, _)| *read == handle) {
            let (_, floor) = self.reads.remove(place);
            let seen = match answer {
                Answer::Found(record) => record.seq,
                Answer::NotFound => Seq(0),
                _ => return,
            };
            if seen < floor {
                self.violate(READ, format!("a read sees version {seen}, but {floor} was known before it began"));
            }
            self.read = self.read.max(seen);
            self.read_later |= later_term;
            return;
        }
        // The second answer to a read.
        if handle.0 >= FIRST_READ {
            return;
        }
        let write = (handle.0 % 100) as u8;
        match answer {
            Answer::Written { outcome, .. } if !self.acknowledged.iter().any(|(known, _)| *known == write) => {
                self.acknowledged.push((write, outcome.version));
                self.acknowledged.sort_unstable();
            }
            // An error for a retry says nothing about the first attempt.
            Answer::Error(code) if *code != ErrorCode::Unknown && handle.0 < 100 => self.refused.push(write),
            _ => {}
        }
    }
}

/// P2 (durable before answered): the promise that an answer confirms must be on disk.
pub(crate) fn check_answer(body: &Body, term: Term, promised_on_disk: Term) -> Result<(), String> {
    let answers = matches!(body, Body::Sealed { .. } | Body::Appended { .. } | Body::Fetched { .. });
    if answers && promised_on_disk < term {
        return Err(format!("sends {} for {term}, but the promise on disk is {promised_on_disk}", body.name()));
    }
    Ok(())
}
