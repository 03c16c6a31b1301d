//! Counts the keys of an import, and tells the user what she may not expect.

use crate::terminal::output::{self, counted};
use std::collections::{BTreeMap, HashSet};
use std::hash::BuildHasher;

/// Their hashes take 36 MiB.
const REMEMBERED_KEYS_MAX: usize = 3_500_000;
const NAMED_REPEATS_MAX: usize = 5;
const REMARKS_MAX: usize = 50;

#[derive(Default)]
pub(super) struct Tally {
    is_silent: bool,
    remarks: Vec<String>,
    hashes: HashSet<u64>,
    keys: usize,
    repeats: usize,
    /// The repeats that are the user's, and not those of a scan.
    repeated_lines: usize,
    left_out: BTreeMap<String, usize>,
}

impl Tally {
    /// For the second reading of a file.
    pub(super) fn without_remarks() -> Tally {
        Tally { is_silent: true, ..Tally::default() }
    }

    /// Different keys.
    pub(super) fn keys(&self) -> usize {
        self.keys
    }

    pub(super) fn repeats(&self) -> usize {
        self.repeats
    }

    pub(super) fn left_out(&self) -> usize {
        self.left_out.values().sum()
    }

    /// `place` is such as `("line", 3)`.
    pub(super) fn add(&mut self, key: &[u8], place: Option<(&str, u64)>) {
        let hash = self.hashes.hasher().hash_one(key);
        let is_new =
            if self.keys < REMEMBERED_KEYS_MAX { self.hashes.insert(hash) } else { !self.hashes.contains(&hash) };
        (self.keys, self.repeats) = (self.keys + usize::from(is_new), self.repeats + usize::from(!is_new));
        if let Some((unit, number)) = place.filter(|_| !is_new) {
            self.repeated_lines += 1;
            if self.repeated_lines <= NAMED_REPEATS_MAX {
                let key = output::text_bytes(key);
                self.remark(format!(
                    "warning: {unit} {number}: the key `{key:.80}` comes twice; the last value counts"
                ));
            }
        }
    }

    /// `kind` follows "left out 3 keys".
    pub(super) fn leave_out(&mut self, kind: String) {
        *self.left_out.entry(kind).or_default() += 1;
    }

    /// Prints each remark once.
    pub(super) fn remark(&mut self, remark: String) {
        if self.remarks.len() < REMARKS_MAX && !self.remarks.contains(&remark) {
            self.note(&remark);
            self.remarks.push(remark);
        }
    }

    pub(super) fn sum_up(&self, is_complete: bool) {
        if self.repeated_lines > NAMED_REPEATS_MAX {
            self.note(&format!("warning: keys come again {} times in all", self.repeated_lines));
        }
        for (kind, count) in &self.left_out {
            self.note(&format!("left out {} {kind}", counted(*count, "key")));
        }
        if is_complete && self.keys == 0 && self.left_out.is_empty() {
            self.note(
                "warning: the input is empty, or has no keys; if another command has made it, check that command",
            );
        }
    }

    fn note(&self, text: &str) {
        if !self.is_silent {
            output::note(text);
        }
    }
}
