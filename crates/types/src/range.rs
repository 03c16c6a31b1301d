//! Ranges of keys, and reads of a range in several partitions at once.

use crate::ids::{PartitionId, RangeSnapshotId, Seq, Term};
use crate::limits::{KEY_BYTES_MAX, PAGE_BYTES_DEFAULT, PAGE_RECORDS_MAX};
use crate::page::Page;
use crate::record::RecordKind;
use crate::{idempotency, namespaces};
use bytes::Bytes;
use std::cmp::Ordering;

/// The keys with a prefix, from `start` on and before `end`. The prefix decides about partitions and permissions.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct KeyRange {
    /// What all keys begin with.
    pub prefix: Bytes,
    /// The least key.
    pub start: Bytes,
    /// The first key beyond the range.
    pub end: Option<Bytes>,
    /// Leave out the keys of [namespaces], unless the prefix names them.
    pub hides_namespaces: bool,
    /// Leave out the records of [idempotency] keys. Only backups and the servers themselves don't.
    pub hides_records: bool,
}

/// The greatest possible key with this prefix.
fn last_with(prefix: &[u8]) -> Vec<u8> {
    let mut key = prefix.to_vec();
    key.resize(KEY_BYTES_MAX, u8::MAX);
    key
}

/// The least key that is greater.
fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

impl KeyRange {
    /// All keys with this prefix.
    pub fn of_prefix(prefix: Bytes) -> KeyRange {
        KeyRange { prefix, ..KeyRange::default() }
    }

    /// This key alone.
    pub fn of_key(key: Bytes) -> KeyRange {
        KeyRange { end: Some(successor(&key)), ..KeyRange::of_prefix(key) }
    }

    /// Only the keys after this one. The empty key changes nothing.
    #[must_use]
    pub fn after(self, key: &[u8]) -> KeyRange {
        if key.is_empty() { self } else { KeyRange { start: self.start.max(successor(key)), ..self } }
    }

    /// The key that [`KeyRange::after`] was given. Empty if the range doesn't begin right after a key.
    pub fn begins_after(&self) -> Bytes {
        self.start.strip_suffix(&[0]).map(|key| self.start.slice_ref(key)).unwrap_or_default()
    }

    /// Only the keys before this one.
    #[must_use]
    pub fn before(self, key: Bytes) -> KeyRange {
        KeyRange { end: self.end.into_iter().chain([key]).min(), ..self }
    }

    /// Whether the key belongs to the range, if it exists.
    pub fn contains(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix)
            && *self.start <= *key
            && self.end.as_ref().is_none_or(|end| *key < **end)
            && !self.hides(key)
    }

    /// Whether the key is left out because it belongs to a namespace, or is a record.
    pub fn hides(&self, key: &[u8]) -> bool {
        self.hidden_prefix_of(key).is_some()
    }

    fn hidden_prefix_of(&self, key: &[u8]) -> Option<&'static [u8]> {
        if self.hides_namespaces && namespaces::is_hidden(key, &self.prefix) {
            return Some(namespaces::ROOT.as_bytes());
        }
        (self.hides_records && idempotency::is_record(key)).then_some(idempotency::ROOT)
    }

    /// The same range, which leaves out the keys that `other` does.
    #[must_use]
    pub fn hiding_like(self, other: &KeyRange) -> KeyRange {
        KeyRange { hides_namespaces: other.hides_namespaces, hides_records: other.hides_records, ..self }
    }

    /// Whether no key fits between its bounds.
    pub fn is_empty(&self) -> bool {
        let (least, beyond) = self.bounds();
        beyond.is_some_and(|beyond| beyond <= least)
    }

    /// Whether it is certain that all keys of `part` belong to this range.
    pub fn covers(&self, part: &KeyRange) -> bool {
        let ((least, beyond), (part_least, part_beyond)) = (self.bounds(), part.bounds());
        part.prefix.starts_with(&self.prefix)
            && least <= part_least
            && beyond.is_none_or(|beyond| part_beyond.is_some_and(|part_beyond| part_beyond <= beyond))
            && (self.shows_namespaces() || !part.shows_namespaces())
            && (!self.hides_records || part.hides_records)
    }

    fn shows_namespaces(&self) -> bool {
        namespaces::are_named_by(&self.prefix)
            || !self.hides_namespaces && namespaces::ROOT.as_bytes().starts_with(&self.prefix)
    }

    /// The least possible key, and the first one beyond the range. Hidden keys may lie between them.
    pub fn bounds(&self) -> (Bytes, Option<Bytes>) {
        let beyond_prefix = self.prefix.iter().rposition(|byte| *byte != u8::MAX).map(|last| {
            let mut end = self.prefix[..=last].to_vec();
            end[last] += 1;
            Bytes::from(end)
        });
        ((&self.prefix).max(&self.start).clone(), beyond_prefix.into_iter().chain(self.end.clone()).min())
    }
}

/// A range that was read from one partition, when that was at this position.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ListedRange {
    /// The keys on which the reader depends.
    pub range: KeyRange,
    /// The last entry that the reader has seen.
    pub at: Seq,
    /// As [`Page::draft_of`]. In any other term, the range counts as changed.
    pub draft_of: Option<Term>,
}

impl ListedRange {
    /// A range that was read as of a committed entry.
    pub fn new(range: KeyRange, at: Seq) -> ListedRange {
        ListedRange { range, at, draft_of: None }
    }
}

/// Why a range is read.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum RangePurpose {
    /// A page may end early, such as before a locked key.
    Scan,
    /// P75 (lists): a page ends only at its limits, or with the range.
    List,
    /// P31 (expired keys): a page leaves out the keys whose TTL is over, and doesn't wait until they are deleted.
    Count,
    /// P75 (lists): nothing is read. The answer says whether the range has changed since a position.
    Check,
    /// P96 (snapshots of ranges): the query's snapshot begins. The answer is its position, or says that the range is changing.
    Open,
    /// P96 (snapshots of ranges): the reader still needs this part of the snapshot, and no other. An empty range ends the snapshot.
    Keep,
}

/// Selects the first or the last records of a range.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct RangeQuery {
    /// The kind of records to return.
    pub kind: RecordKind,
    /// Their names.
    pub range: KeyRange,
    /// Why they are read.
    pub purpose: RangePurpose,
    /// Begin with the greatest name.
    pub descending: bool,
    /// Most records on a page. With 0, the page only tells the partition's position.
    pub records_max: usize,
    /// Approximate limit on the bytes of names and values. A page has at least one record, whose value is left out if
    /// it is too long.
    pub bytes_max: usize,
    /// Leave out all values.
    pub names_only: bool,
    /// Tell which values expire. Only for users' keys.
    pub with_lifetimes: bool,
    /// P96 (snapshots of ranges): the query is about this snapshot, and not about the present.
    pub snapshot: Option<RangeSnapshotId>,
    /// P97 (pauses): only for [`RangePurpose::Open`]. Writes in the range wait until the snapshot's check, for at most so many ticks.
    pub pause_ticks: u32,
    /// P102 (drafts): the page of a list shows the end of the log, for a transaction that will check it.
    pub is_draft: bool,
}

impl RangeQuery {
    /// A full page of users' keys, in ascending order.
    pub fn new(range: KeyRange, purpose: RangePurpose) -> RangeQuery {
        RangeQuery {
            kind: RecordKind::User,
            range,
            purpose,
            descending: false,
            records_max: PAGE_RECORDS_MAX,
            bytes_max: PAGE_BYTES_DEFAULT,
            names_only: purpose == RangePurpose::Count,
            with_lifetimes: false,
            snapshot: None,
            pause_ticks: 0,
            is_draft: false,
        }
    }

    /// An empty page, which only tells the partition's position. Any user may ask for it.
    pub fn position() -> RangeQuery {
        RangeQuery { records_max: 0, ..RangeQuery::new(KeyRange::default(), RangePurpose::Scan) }
    }

    /// A page with this key, if it exists.
    pub fn of_key(key: Bytes) -> RangeQuery {
        RangeQuery { records_max: 1, ..RangeQuery::new(KeyRange::of_key(key), RangePurpose::Scan) }
    }

    /// Whether it asks for a page, even an empty one.
    pub fn is_for_page(&self) -> bool {
        matches!(self.purpose, RangePurpose::Scan | RangePurpose::List | RangePurpose::Count)
    }

    /// [`Ordering::Less`] if `one` comes first in the query's direction.
    pub fn order(&self, one: &[u8], other: &[u8]) -> Ordering {
        if self.descending { other.cmp(one) } else { one.cmp(other) }
    }

    /// The query for what follows a page that ends at this name.
    #[must_use]
    pub fn continued(&self, name: &Bytes) -> RangeQuery {
        let range = self.range.clone();
        let range = match (self.descending, range.hidden_prefix_of(name)) {
            (false, None) => range.after(name),
            (false, Some(hidden)) => range.after(&last_with(hidden)),
            (true, None) => range.before(name.clone()),
            (true, Some(hidden)) => range.before(hidden.into()),
        };
        RangeQuery { range, ..*self }
    }

    /// The part of the range up to this name, which belongs to it.
    pub fn range_through(&self, name: &Bytes) -> KeyRange {
        match self.descending {
            false => self.range.clone().before(successor(name)),
            true => KeyRange { start: (&self.range.start).max(name).clone(), ..self.range.clone() },
        }
    }
}

/// P74 (one request for each node): what one partition answers to a [`RangeQuery`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct RangePart {
    /// The partition.
    pub partition: PartitionId,
    /// Its records, in the query's direction. A count and a check get none.
    pub page: Page,
    /// How many records the page covers.
    pub count: u64,
    /// For a check: the range has changed, or the partition no longer knows. For an opening: a transaction may change it.
    pub has_changed: bool,
}

impl RangePart {
    /// The part with this page.
    pub fn new(partition: PartitionId, page: Page) -> RangePart {
        RangePart { partition, count: page.items.len() as u64, page, has_changed: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&[u8]; 12] = [
        b"A",
        b"_etcd/{a}/1",
        b"_etcd/{b}/1",
        b"a",
        b"a\0",
        b"a\xff",
        b"a\xff\xff",
        b"b",
        b"\xff",
        b"\xff\xff",
        b"\xff\xffringleader/once/1",
        b"\xff\xff\xff",
    ];

    fn ranges() -> impl Iterator<Item = KeyRange> {
        let bounds = || KEYS.into_iter().chain([&b""[..]]).map(Bytes::from_static);
        let of_prefix = move |prefix: Bytes| {
            let whole = KeyRange { hides_namespaces: true, hides_records: true, ..KeyRange::of_prefix(prefix) };
            let after = bounds().map(move |key| whole.clone().after(&key));
            after.flat_map(move |range| {
                bounds().map(move |key| if key.is_empty() { range.clone() } else { range.clone().before(key) })
            })
        };
        bounds().flat_map(of_prefix).chain(KEYS.map(Bytes::from_static).map(KeyRange::of_key))
    }

    /// Guards against an engine that reads too little or too much, also where a prefix ends with the greatest byte.
    #[test]
    fn the_bounds_enclose_exactly_the_keys_of_a_range() {
        for range in ranges() {
            let (least, beyond) = range.bounds();
            for key in KEYS.into_iter().filter(|key| !range.hides(key)) {
                let is_within = *least <= *key && beyond.as_ref().is_none_or(|beyond| *key < **beyond);
                assert_eq!(range.contains(key), is_within, "{key:?} in {range:?}");
            }
        }
    }

    /// Guards P113 against a program that meets the records of idempotency keys, and against a backup without them.
    #[test]
    fn only_ranges_that_ask_for_them_have_records() {
        let (record, all) = (idempotency::key_record("ann", "k"), KeyRange::default());
        assert!(all.contains(&record) && !KeyRange { hides_records: true, ..all }.contains(&record));
    }

    /// Guards against a page of a snapshot with keys whose old values were never kept.
    #[test]
    fn a_range_covers_only_ranges_whose_keys_it_has() {
        let shown = |range: KeyRange| [range.clone().hiding_like(&KeyRange::default()), range];
        let all: Vec<KeyRange> = ranges().step_by(7).flat_map(shown).collect();
        for whole in &all {
            assert!(whole.covers(whole) && !(whole.is_empty() && KEYS.iter().any(|key| whole.contains(key))));
            for part in all.iter().filter(|part| whole.covers(part)) {
                assert!(KEYS.iter().all(|key| whole.contains(key) || !part.contains(key)), "{part:?} in {whole:?}");
            }
        }
    }

    /// Guards against a key that two pages both have, or neither.
    #[test]
    fn any_name_divides_a_range_in_both_directions() {
        for (range, descending) in ranges().flat_map(|range| [(range.clone(), false), (range, true)]) {
            let query = RangeQuery { descending, ..RangeQuery::new(range, RangePurpose::List) };
            for name in KEYS.map(Bytes::from_static) {
                let (first, rest) = (query.range_through(&name), query.continued(&name).range);
                for key in KEYS {
                    let is_first = query.order(key, &name).is_le();
                    let expected = [is_first, !is_first].map(|side| side && query.range.contains(key));
                    assert_eq!([first.contains(key), rest.contains(key)], expected, "{key:?}, {name:?}, {query:?}");
                }
            }
        }
    }
}
