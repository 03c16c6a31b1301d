//! Describes a violation: the longest part of the history that can be explained, and the operation that can't follow.

use super::Operation;
use super::model::Register;
use super::version_order::VersionOrder;
use std::fmt::Write;

/// How many operations of the explained part to show.
pub(super) const SHOWN_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Unexplained {
    /// One more than the number of explained answers; 0 if there was no search.
    pub(super) progress: usize,
    pub(super) last: Vec<usize>,
    pub(super) register: Register,
    /// The operation that can't be explained.
    pub(super) blocked: Option<usize>,
    /// An operation that comes before `blocked` by its version, but was called after `blocked` was answered.
    pub(super) late: Option<usize>,
}

impl Unexplained {
    /// Finds violations that need no search: the order of versions contradicts the order in time, a version was written
    /// twice, or a read shows another value than was written at that version.
    pub(super) fn settled(order: &VersionOrder, operations: &[&Operation]) -> Option<Unexplained> {
        let mut written: Option<(u64, Register)> = None;
        for (at, placed) in order.places.iter().enumerate() {
            let (first_answer, blocked) = order.first_answer[at];
            let unexplained = |late, register| Unexplained {
                progress: at + 1,
                last: order.places[at.saturating_sub(SHOWN_MAX)..at].iter().map(|placed| placed.index).collect(),
                register,
                blocked: Some(if late { blocked } else { placed.index }),
                late: late.then_some(placed.index),
            };
            let register = written.map_or(Register::default(), |(_, register)| register);
            if operations[placed.index].called_at > first_answer {
                return Some(unexplained(true, register));
            }
            let same = written.filter(|(version, _)| *version == placed.version);
            written = match (Register::written(operations, placed.index, placed.version), same) {
                (Some(register), None) => Some((placed.version, register)),
                (None, Some((_, before))) if before.after(operations, placed.index).is_some() => written,
                (None, None) => written,
                (Some(_), Some(_)) | (None, Some(_)) => return Some(unexplained(false, register)),
            };
        }
        None
    }

    /// What can't be explained, in one line.
    pub(super) fn sentence(&self, operations: &[&Operation]) -> String {
        let quoted = |index: usize| operations.get(index).map_or(String::new(), |o| format!("“{}”", o.text()));
        match (self.blocked, self.late) {
            (Some(blocked), Some(late)) => {
                let (first, second) = (quoted(late), quoted(blocked));
                format!("by its version, {first} comes before {second}, but it was called after {second} was answered")
            }
            (Some(blocked), None) => {
                format!("{} is impossible when the key has {}", quoted(blocked), self.register.describe(operations))
            }
            (None, _) => "no order of the operations explains the answers".to_owned(),
        }
    }

    /// The time around which the violation happened.
    pub(super) fn around(&self, operations: &[&Operation]) -> u64 {
        let ends = |index: usize| operations.get(index).map(|o| o.answer().unwrap_or(o.called_at));
        self.blocked.and_then(ends).unwrap_or(0)
    }

    /// A description of several lines.
    pub(super) fn explain(&self, operations: &[&Operation]) -> String {
        let explained = self.progress.saturating_sub(1);
        let mut text =
            format!("  {explained} of {} operations can be explained. The last of them:\n", operations.len());
        let mut line = |what: &dyn std::fmt::Display| {
            // Writing to a string does not fail.
            let _ = writeln!(text, "{what}");
        };
        for index in &self.last {
            line(&format_args!("    {}", operations[*index]));
        }
        line(&format_args!("  the key then has {}", self.register.describe(operations)));
        match (self.blocked.and_then(|index| operations.get(index)), self.late) {
            (Some(blocked), Some(late)) => {
                line(&format_args!("  by its version this comes next:\n    {}", operations[late]));
                line(&format_args!("  and this comes later, but was answered before:\n    {blocked}"));
            }
            (Some(blocked), None) => line(&format_args!("  and this can't be explained:\n    {blocked}")),
            (None, _) => {}
        }
        text
    }
}
