//! Transactions on lists, and the anomalies that they can show.

use crate::Outcome;
use crate::report::ExcerptOperation;
use bytes::Bytes;

/// One step of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Append an element to a list.
    Append {
        key: Bytes,
        /// Unique for the key.
        element: u64,
    },
    /// Read a whole list.
    Read {
        key: Bytes,
        /// The elements, oldest first; `None` if there was no answer.
        list: Option<Vec<u64>>,
    },
}

/// One transaction. All times are microseconds of the same clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction {
    pub client: u64,
    pub called_at: u64,
    /// `None` if there was no answer.
    pub answered_at: Option<u64>,
    pub operations: Vec<Step>,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AnomalyKind {
    /// G0: a cycle of ww edges.
    G0,
    /// G1a: a read of a transaction that had no effect.
    G1a,
    /// G1b: a read of an intermediate state.
    G1b,
    /// G1c: a cycle of ww and wr edges.
    G1c,
    /// G-single: a cycle with exactly one rw edge. If it includes time, it is a stale read.
    GSingle,
    /// G2: a cycle with several rw edges.
    G2,
    /// An acknowledged element is missing in a later read.
    LostAppend,
    /// An element occurs twice.
    Duplicate,
    /// Two reads of a list, neither of which begins with the other.
    IncompatibleOrder,
    /// An element that no transaction appended.
    Invented,
    /// A transaction does not see its own appends, or sees two different states.
    Internal,
}

impl AnomalyKind {
    /// The name in the literature, or a plain word.
    pub fn name(self) -> &'static str {
        match self {
            AnomalyKind::G0 => "G0",
            AnomalyKind::G1a => "G1a (aborted read)",
            AnomalyKind::G1b => "G1b (intermediate read)",
            AnomalyKind::G1c => "G1c (circular information flow)",
            AnomalyKind::GSingle => "G-single (read skew)",
            AnomalyKind::G2 => "G2 (write skew)",
            AnomalyKind::LostAppend => "lost append",
            AnomalyKind::Duplicate => "duplicate",
            AnomalyKind::IncompatibleOrder => "incompatible orders",
            AnomalyKind::Invented => "invented element",
            AnomalyKind::Internal => "internal inconsistency",
        }
    }
}

/// More anomalies of the same kind add nothing new.
pub(super) const TOLD_MAX: usize = 16;

impl Transaction {
    pub(super) fn drawn(&self) -> ExcerptOperation {
        let steps: Vec<String> = self.operations.iter().map(Step::text).collect();
        ExcerptOperation {
            client: self.client,
            began_us: self.called_at,
            ended_us: self.answered_at,
            text: format!("{} → {}", steps.join("; "), self.outcome.word()),
        }
    }
}

impl Step {
    pub(super) fn text(&self) -> String {
        match self {
            Step::Append { key, element } => format!("append {element} to {}", key.escape_ascii()),
            Step::Read { key, list: None } => format!("read {}", key.escape_ascii()),
            Step::Read { key, list: Some(list) } => {
                // The end of a long list is the most interesting part.
                let shown: Vec<String> = list.iter().rev().take(6).rev().map(u64::to_string).collect();
                let more = if list.len() > shown.len() { "… " } else { "" };
                format!("read {} = [{more}{}]", key.escape_ascii(), shown.join(" "))
            }
        }
    }
}
