//! The trace of a run: a hash of everything that happened, to compare two runs, and lines for people. Lines are only
//! made if they are wanted, because that takes ten times as long as the run itself.

use crate::event_queue::{MS, Micros};
use std::collections::VecDeque;

/// Which lines of a trace to keep.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TraceDetail {
    /// Only the hash.
    Nothing,
    /// The last so many lines.
    Tail(usize),
    /// All lines.
    Everything,
}

#[derive(Debug)]
pub(crate) struct Trace {
    detail: TraceDetail,
    hash: u64,
    lines: VecDeque<String>,
}

impl Trace {
    pub(crate) fn new(detail: TraceDetail) -> Trace {
        Trace { detail, hash: 0xcbf2_9ce4_8422_2325, lines: VecDeque::new() }
    }

    /// Adds an event. Two runs that differ must have different `numbers`; `line` describes the event to people.
    pub(crate) fn note(&mut self, now: Micros, numbers: &[u64], line: impl FnOnce() -> String) {
        for number in [now].iter().chain(numbers) {
            self.hash = (self.hash ^ number).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(29);
        }
        if self.detail == TraceDetail::Nothing {
            return;
        }
        if let TraceDetail::Tail(most) = self.detail
            && self.lines.len() >= most
        {
            self.lines.pop_front();
        }
        self.lines.push_back(format!("{:>6}.{:03} {}", now / MS, now % MS, line()));
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    pub(crate) fn into_lines(self) -> Vec<String> {
        self.lines.into()
    }
}
