//! What is wrong with the objects of an archive.

use crate::error::Error;
use std::collections::{BTreeMap, BTreeSet};

/// A message names at most this many objects, and counts the rest.
const NAMES_MAX: usize = 5;

/// The objects that an archive lacks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    pub damaged: BTreeSet<String>,
    pub missing: BTreeSet<String>,
    /// By name: the error of each object that the target doesn't give.
    pub unreadable: BTreeMap<String, String>,
}

impl Findings {
    /// `None` if no object is damaged, missing or unreadable.
    pub fn text(&self) -> Option<String> {
        if *self == Findings::default() {
            return None;
        }
        let damaged = self.damaged.iter().cloned().map(Error::Damaged);
        let missing = self.missing.iter().cloned().map(Error::Missing);
        let mut texts: Vec<String> = damaged.chain(missing).map(|finding| finding.to_string()).collect();
        texts.extend(self.unreadable.values().cloned());
        if texts.len() > NAMES_MAX {
            let rest = texts.len() - NAMES_MAX;
            texts.truncate(NAMES_MAX);
            texts.push(format!("{rest} more objects can't be used"));
        }
        Some(texts.join(", and "))
    }
}
