//! Pages of records, in the order of their names. A [`RangeQuery`](crate::RangeQuery) selects them.

use crate::expiry::Lifetime;
use crate::ids::{BootId, Seq, Term};
use bytes::Bytes;

/// Records of one partition in the order of their names, all read at the same instant.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Page {
    /// The selected records.
    pub items: Vec<PageItem>,
    /// The last entry that the page reflects.
    pub at: Seq,
    /// That of the primary. A watch that begins at `at` needs it.
    pub boot: BootId,
    /// Where the next page starts (after this name), or `None` if this is the last page.
    pub resume: Option<Bytes>,
    /// P102 (drafts): the page shows the end of the log in this term, which may never be committed.
    pub draft_of: Option<Term>,
}

/// A record on a page.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct PageItem {
    /// The record's name; for a user's record this is the key.
    pub name: Bytes,
    /// The record's version: the seq of the entry that wrote it.
    pub seq: Seq,
    /// The value, or `None` if it was not requested or is too long for the page.
    pub value: Option<Bytes>,
    /// When the value expires, if it does and this was requested.
    pub lifetime: Option<Lifetime>,
}

impl PageItem {
    /// The size of its name and value.
    pub fn bytes(&self) -> usize {
        self.name.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}
