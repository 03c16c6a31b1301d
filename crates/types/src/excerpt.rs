//! The part of a value that a transaction returns. Its answer has a size limit, and a hash can be much larger.

use crate::hash::{self, HEADER_BYTES};
use crate::limits::FIELD_OVERHEAD_BYTES;
use bytes::Bytes;

/// How much of a value an `Inspect` operation returns.
///
/// An excerpt of a [hash](crate::hash) has the format of a hash, and that of a string is empty. So the same code can read an
/// excerpt and the whole value.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Excerpt {
    /// No value.
    Nothing,
    /// Enough to tell the value's type and count its fields.
    Header,
    /// The fields with these names.
    Fields(Vec<Bytes>),
    /// The whole value.
    Whole,
}

impl Excerpt {
    /// Takes the excerpt from a value.
    pub fn of(&self, value: &Bytes) -> Option<Bytes> {
        Some(match self {
            Excerpt::Nothing => return None,
            Excerpt::Whole => value.clone(),
            _ if !hash::is_hash(value) => Bytes::new(),
            // A slice would keep the whole value in memory.
            Excerpt::Header => value.iter().take(HEADER_BYTES).copied().collect(),
            Excerpt::Fields(names) => {
                let selected = hash::decode(value).and_then(|fields| {
                    hash::encode(&names.iter().filter_map(|name| Some((&name[..], *fields.get(&name[..])?))).collect())
                });
                // The excerpt of a malformed hash is malformed too.
                selected.unwrap_or(Bytes::from_static(hash::MAGIC))
            }
        })
    }

    /// What it adds to the size of a request.
    pub fn bytes(&self) -> usize {
        match self {
            Excerpt::Fields(names) => names.iter().map(|name| FIELD_OVERHEAD_BYTES + name.len()).sum(),
            Excerpt::Nothing | Excerpt::Header | Excerpt::Whole => 0,
        }
    }
}
