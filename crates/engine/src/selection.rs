//! Which records a read returns.

use crate::prefix_range::end_of;
use bytes::Bytes;
use std::ops::Bound;
use types::{RangeQuery, Record, RecordKind};

type StoredBound = Bound<Vec<u8>>;

/// The first or the last records between two names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Selection {
    /// The kind of the records.
    pub kind: RecordKind,
    /// The least name.
    pub start: Bytes,
    /// The first name beyond them.
    pub end: Option<Bytes>,
    /// Begin with the greatest name.
    pub descending: bool,
    /// The records get empty values. Damage to the true ones may go unnoticed.
    pub names_only: bool,
    /// A page has at most this many records.
    pub records_max: usize,
    /// It ends once names and values reach this size, but has at least one record if there is one.
    pub bytes_max: usize,
}

impl Selection {
    /// The next records after a name, in ascending order.
    pub fn after(kind: RecordKind, after: Option<&[u8]>, records_max: usize, bytes_max: usize) -> Selection {
        let start = after.map_or_else(Bytes::new, |name| [name, &[0]].concat().into());
        Selection { kind, start, end: None, descending: false, names_only: false, records_max, bytes_max }
    }

    /// Whether a page with so many records and bytes takes another record.
    pub fn has_room(&self, records: usize, bytes: usize) -> bool {
        records < self.records_max && (bytes < self.bytes_max || records == 0)
    }

    /// The bounds among stored keys, which are names behind this prefix. `None` if no name lies between them.
    pub(crate) fn stored_bounds(&self, prefix: &[u8]) -> Option<(StoredBound, StoredBound)> {
        let end = match &self.end {
            Some(end) if *end <= self.start => return None,
            Some(end) => Bound::Excluded([prefix, end].concat()),
            None => end_of(prefix),
        };
        Some((Bound::Included([prefix, &self.start].concat()), end))
    }

    /// Makes the page of all rows between the bounds, which come in ascending order.
    ///
    /// # Errors
    /// The first one of `decode`.
    pub fn page<Row, E>(
        &self,
        rows: impl DoubleEndedIterator<Item = Row>,
        decode: impl FnMut(Row) -> Result<(Bytes, Record), E>,
    ) -> Result<Vec<(Bytes, Record)>, E> {
        if self.descending { self.first_page(rows.rev(), decode) } else { self.first_page(rows, decode) }
    }

    /// As [`Selection::page`], for rows that already come in the selection's order.
    pub(crate) fn first_page<Row, E>(
        &self,
        mut rows: impl Iterator<Item = Row>,
        mut decode: impl FnMut(Row) -> Result<(Bytes, Record), E>,
    ) -> Result<Vec<(Bytes, Record)>, E> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        while self.has_room(page.len(), bytes)
            && let Some(row) = rows.next()
        {
            let (name, record) = decode(row)?;
            bytes += name.len() + record.value.len();
            page.push((name, record));
        }
        Ok(page)
    }
}

impl From<&RangeQuery> for Selection {
    fn from(query: &RangeQuery) -> Selection {
        let RangeQuery { kind, descending, names_only, records_max, bytes_max, .. } = *query;
        let (start, end) = query.range.bounds();
        Selection { kind, start, end, descending, names_only, records_max, bytes_max }
    }
}
