//! What the checkers share: the outcome of an operation, and what is wrong with a history.

use serde::{Deserialize, Serialize};

/// How an operation ended, as far as its client knows.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Outcome {
    /// It took effect between call and answer.
    Done,
    /// It had no effect and never will have one.
    NotDone,
    /// It may take effect at any time after its call, or never.
    Unknown,
}

impl Outcome {
    /// A word for people.
    pub fn word(self) -> &'static str {
        match self {
            Outcome::Done => "done",
            Outcome::NotDone => "not done",
            Outcome::Unknown => "unknown",
        }
    }

    /// The time by which the operation had taken effect, if it is known to have done so.
    pub(crate) fn done_by(self, called_at: u64, answered_at: Option<u64>) -> Option<u64> {
        // If clocks disagree, the answer may seem to come before the call.
        (self == Outcome::Done).then_some(answered_at?.max(called_at))
    }
}

/// One thing that is wrong with a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Anomaly<K> {
    /// Which kind of anomaly it is.
    pub kind: K,
    /// One line that says what was seen, and why that is impossible.
    pub sentence: String,
    /// The operations that show it.
    pub excerpt: Excerpt,
}

/// More operations would be hard to read.
pub(crate) const SHOWN_MAX: usize = 24;

impl<K> Anomaly<K> {
    /// Keeps the first [`SHOWN_MAX`] of these operations.
    pub(crate) fn new(kind: K, sentence: String, shown: impl IntoIterator<Item = ExcerptOperation>) -> Anomaly<K> {
        let mut operations: Vec<_> = shown.into_iter().take(SHOWN_MAX).collect();
        operations.sort_by_key(|operation| (operation.began_us, operation.client));
        operations.dedup();
        Anomaly { kind, excerpt: Excerpt { title: sentence.clone(), operations }, sentence }
    }
}

/// A part of a history, to be drawn.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Excerpt {
    pub title: String,
    pub operations: Vec<ExcerptOperation>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExcerptOperation {
    pub client: u64,
    /// When it was called, in microseconds.
    pub began_us: u64,
    /// When it was answered, in microseconds; `None` if it never was.
    pub ended_us: Option<u64>,
    /// The request and its answer.
    pub text: String,
}
