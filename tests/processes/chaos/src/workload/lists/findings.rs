//! What one part of the workload has judged, and what was wrong.

use check::Anomaly;
use check::anomaly::{Excerpt, ExcerptOperation};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Clone, Copy)]
pub(super) enum Judged {
    /// One that has written.
    Transaction,
    List,
    /// An event of a watch.
    Change,
}

const ALL: [(Judged, &str); 3] =
    [(Judged::Transaction, "transactions"), (Judged::List, "lists"), (Judged::Change, "watched changes")];

pub(super) struct Findings {
    part: &'static str,
    counts: [AtomicU64; ALL.len()],
    anomalies: Mutex<Vec<Anomaly<()>>>,
}

impl Findings {
    pub(super) fn new(part: &'static str) -> Findings {
        Findings { part, counts: Default::default(), anomalies: Mutex::default() }
    }

    /// Counts an answer. The error says why it is impossible.
    pub(super) fn note(&self, what: Judged, client: u64, during_us: Range<u64>, judgement: Result<(), String>) {
        self.counts[what as usize].fetch_add(1, Ordering::Relaxed);
        if let Err(text) = judgement {
            self.violated(client, during_us, text);
        }
    }

    pub(super) fn violated(&self, client: u64, during_us: Range<u64>, text: String) {
        let sentence = format!("{}: {text}", self.part);
        let operation = ExcerptOperation { client, began_us: during_us.start, ended_us: Some(during_us.end), text };
        let excerpt = Excerpt { title: sentence.clone(), operations: vec![operation] };
        self.anomalies.lock().push(Anomaly { kind: (), sentence, excerpt });
    }

    pub(super) fn anomalies(&self) -> Vec<Anomaly<()>> {
        self.anomalies.lock().clone()
    }

    pub(super) fn count_of(&self, what: Judged) -> u64 {
        self.counts[what as usize].load(Ordering::Relaxed)
    }

    pub(super) fn total(&self) -> u64 {
        ALL.iter().map(|(what, _)| self.count_of(*what)).sum()
    }

    /// Says what has never been judged.
    pub(super) fn lack(&self) -> Option<String> {
        let (_, name) = ALL.iter().find(|(what, _)| self.count_of(*what) == 0)?;
        Some(format!("{}: there were no {name} to judge", self.part))
    }

    pub(super) fn summary(&self) -> String {
        format!("{}: {}", self.part, ALL.map(|(what, name)| format!("{} {name}", self.count_of(what))).join(", "))
    }
}
