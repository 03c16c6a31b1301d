//! Notes what an import leaves out, and tells the user what she may not expect.

use super::sink::Omission;
use crate::terminal::output::{self, counted};
use std::collections::BTreeMap;

const REMARKS_MAX: usize = 50;
const NAMED_LOSSES_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Tally {
    is_silent: bool,
    remarks: Vec<String>,
    left_out: BTreeMap<Omission, usize>,
    gaps: Vec<String>,
}

impl Tally {
    /// For the second reading of a source.
    pub(super) fn without_remarks() -> Tally {
        Tally { is_silent: true, ..Tally::default() }
    }

    pub(super) fn left_out(&self) -> usize {
        self.left_out.values().sum()
    }

    pub(super) fn leave_out(&mut self, omission: Omission) {
        *self.left_out.entry(omission).or_default() += 1;
    }

    pub(super) fn note_gap(&mut self, gap: String) {
        if self.gaps.len() < REMARKS_MAX && !self.gaps.contains(&gap) {
            self.gaps.push(gap);
        }
    }

    /// Prints each remark once.
    pub(super) fn remark(&mut self, remark: String) {
        if self.remarks.len() < REMARKS_MAX && !self.remarks.contains(&remark) {
            self.note(&remark);
            self.remarks.push(remark);
        }
    }

    /// The data that would stay behind, if any would.
    pub(super) fn losses(&self) -> Option<String> {
        let keys = self.left_out.iter().filter_map(|(omission, count)| match omission {
            Omission::Loss(kind) => Some(format!("{} {kind}", counted(*count, "key"))),
            Omission::Harmless(_) => None,
        });
        let losses = Vec::from_iter(self.gaps.iter().cloned().chain(keys).take(NAMED_LOSSES_MAX));
        (!losses.is_empty()).then(|| losses.join("; "))
    }

    /// After a reading that has found this many `keys`.
    pub(super) fn sum_up(&self, keys: usize) {
        for gap in &self.gaps {
            self.note(&format!("left out {gap}"));
        }
        for (Omission::Loss(kind) | Omission::Harmless(kind), count) in &self.left_out {
            self.note(&format!("left out {} {kind}", counted(*count, "key")));
        }
        if keys == 0 && self.left_out.is_empty() && self.gaps.is_empty() {
            self.note("the input has no keys");
        }
    }

    fn note(&self, text: &str) {
        if !self.is_silent {
            output::note(text);
        }
    }
}
