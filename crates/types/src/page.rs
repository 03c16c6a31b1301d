//! Pages of records, in the order of their names: the query and its result.

use crate::expiry::Lifetime;
use crate::ids::{BootId, Seq};
use crate::namespaces;
use crate::record::RecordKind;
use bytes::Bytes;

/// Selects the records of a page.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct PageQuery {
    /// The kind of records to return.
    pub kind: RecordKind,
    /// Only records whose name starts with this prefix.
    pub prefix: Bytes,
    /// Only records after this name. Empty: start with the first record.
    pub after: Bytes,
    /// Most records to return. With 0, the page only tells the current seq.
    pub records_max: usize,
    /// Approximate limit on the bytes of names and values. A page has at least one record, whose value is left out if
    /// it is too long.
    pub bytes_max: usize,
    /// Leave out all values.
    pub names_only: bool,
    /// Tell which values expire. Only for users' keys.
    pub with_lifetimes: bool,
}

impl PageQuery {
    /// Whether the name has the prefix and comes after [`PageQuery::after`].
    pub fn covers(&self, name: &[u8]) -> bool {
        name.starts_with(&self.prefix) && (self.after.is_empty() || *name > *self.after)
    }
}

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
}

impl Page {
    /// Leaves out the keys of [namespaces], unless the query's `prefix` names them. The next page begins after all of them.
    pub fn hide_namespaces(&mut self, prefix: &[u8]) {
        self.items.retain(|item| !namespaces::is_hidden(&item.name, prefix));
        if let Some(resume) = self.resume.as_mut().filter(|resume| namespaces::is_hidden(resume, prefix)) {
            *resume = namespaces::last_key();
        }
    }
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
