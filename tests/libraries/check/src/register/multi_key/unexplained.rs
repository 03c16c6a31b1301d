//! Describes a violation: the longest part of the history that can be explained, and the operation that can't follow.

use super::super::Operation;
use super::Registers;
use std::fmt::Write;

/// How many waiting operations to show.
const WAITING_MAX: usize = 8;

#[derive(Default)]
pub(in super::super) struct Unexplained {
    /// The number of operations that could be ordered.
    pub(super) explained: usize,
    /// The last of them.
    pub(super) last: Vec<usize>,
    pub(super) registers: Registers,
    /// The operation that can't be explained.
    pub(super) blocked: Option<usize>,
    /// Other operations that were called before its answer.
    pub(super) waiting: Vec<usize>,
}

impl Unexplained {
    /// What can't be explained, in one line.
    pub(in super::super) fn sentence(&self, operations: &[&Operation]) -> String {
        match self.blocked.and_then(|index| operations.get(index)) {
            Some(blocked) => format!("“{}” is impossible when there is {}", blocked.text(), self.registers.describe()),
            None => "no order of the operations explains the answers".to_owned(),
        }
    }

    /// The operations that show the violation, by call.
    pub(in super::super) fn piece(&self) -> Vec<usize> {
        let mut piece: Vec<usize> = self.last.iter().copied().chain(self.blocked).collect();
        piece.extend(self.waiting.iter().rev().take(WAITING_MAX));
        piece.sort_unstable();
        piece.dedup();
        piece
    }

    /// A description of several lines.
    pub(in super::super) fn explain(&self, operations: &[&Operation]) -> String {
        let mut text =
            format!("  {} of {} operations can be explained. The last of them:\n", self.explained, operations.len());
        let mut line = |what: &dyn std::fmt::Display| {
            // Writing to a string does not fail.
            let _ = writeln!(text, "{what}");
        };
        for index in &self.last {
            line(&format_args!("    {}", operations[*index]));
        }
        line(&format_args!("  there is then {}", self.registers.describe()));
        if let Some(blocked) = self.blocked.and_then(|index| operations.get(index)) {
            line(&format_args!("  and this can't be explained:\n    {blocked}"));
        }
        if !self.waiting.is_empty() {
            line(&"  not yet placed, called before that was answered:");
        }
        for index in self.waiting.iter().rev().take(WAITING_MAX) {
            line(&format_args!("    {}", operations[*index]));
        }
        text
    }
}
