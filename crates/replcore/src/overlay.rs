//! Changes that the log contains and the state does not contain yet.
//!
//! The state lags behind on purpose: if a record is written several times in a row, the state is written once. So a
//! read looks for the record here first, and then in the state.
//!
//! Pages need the records in order. Most replicas never read a page, so that order is kept only while pages use it.

use crate::stable_hash::hash_table;
use bytes::Bytes;
use rustc_hash::FxHashMap;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::ops::Bound;
use types::{Batch, Change, RangeQuery, Record, RecordKey, RecordKind, Seq};

/// Records with their new values and the entries that wrote them, ordered by record.
type Changes = Vec<(RecordKey, Option<Bytes>, Seq)>;

/// What an entry wrote to a record.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Version {
    pub(crate) seq: Seq,
    /// `None`: the entry deleted the record.
    pub(crate) value: Option<Bytes>,
}

/// The versions of one record. Most records have only one, and most readers want the newest, so it needs no allocation.
#[derive(Clone, Hash, Debug)]
struct Versions {
    newest: Version,
    /// The oldest first.
    older: Vec<Version>,
}

impl Versions {
    fn newest_at(&self, limit: Seq) -> Option<&Version> {
        std::iter::once(&self.newest).chain(self.older.iter().rev()).find(|version| version.seq <= limit)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Overlay {
    records: FxHashMap<RecordKey, Versions>,
    bytes: usize,
    order: Option<Order>,
}

/// The names of the records in order. A record whose deletion is committed may be missing.
#[derive(Clone, Debug)]
struct Order {
    names: BTreeSet<RecordKey>,
    /// A page has been read since the state last took changes.
    is_used: bool,
}

impl Hash for Overlay {
    /// Without the fields that follow from the records.
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hash_table(&self.records, hasher);
    }
}

/// Memory that a version needs in addition to its key and value, roughly.
const VERSION_BYTES: usize = 96;
/// Memory that a record needs here and on its way to the state, as measured.
const RECORD_BYTES: usize = 288;
/// Memory that a record needs in the [`Order`].
const ORDERED_BYTES: usize = 64;
/// A key must not keep a longer value in memory.
const SHARED_BYTES_MAX: usize = 1024;

fn weight(key: &RecordKey, value: Option<&Bytes>) -> usize {
    VERSION_BYTES + key.name.len() + value.map_or(0, Bytes::len)
}

/// The names between the bounds of a query.
fn in_direction_of<'a>(query: &RangeQuery, names: &'a BTreeSet<RecordKey>) -> impl Iterator<Item = &'a RecordKey> {
    let (kind, descending, (least, beyond)) = (query.kind, query.descending, query.range.bounds());
    let end = match beyond {
        Some(name) => Some(RecordKey { kind, name: name.max(least.clone()) }),
        None => {
            RecordKind::ALL.into_iter().find(|next| *next > kind).map(|kind| RecordKey { kind, name: Bytes::new() })
        }
    };
    let mut within =
        names.range((Bound::Included(RecordKey { kind, name: least }), end.map_or(Bound::Unbounded, Bound::Excluded)));
    std::iter::from_fn(move || if descending { within.next_back() } else { within.next() })
}

impl Overlay {
    pub(crate) fn append(&mut self, seq: Seq, changes: Vec<Change>) {
        for Change { mut key, value } in changes {
            self.bytes += weight(&key, value.as_ref());
            if value.as_ref().is_some_and(|value| value.len() > SHARED_BYTES_MAX) {
                // The key shares the memory of this value, and may stay for later ones.
                key.name = Bytes::copy_from_slice(&key.name);
            }
            if let Some(order) = self.order.as_mut().filter(|_| value.is_some()) {
                order.names.insert(key.clone());
            }
            let newest = Version { seq, value };
            match self.records.entry(key) {
                Entry::Vacant(vacant) => {
                    vacant.insert(Versions { newest, older: Vec::new() });
                }
                Entry::Occupied(occupied) => {
                    let versions = occupied.into_mut();
                    versions.older.push(std::mem::replace(&mut versions.newest, newest));
                }
            }
        }
    }

    /// Without keys and values, which share the memory of the log.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.records.len() * RECORD_BYTES + self.order.as_ref().map_or(0, |order| order.names.len() * ORDERED_BYTES)
    }

    /// The newest version, committed or not.
    pub(crate) fn newest(&self, key: &RecordKey) -> Option<&Version> {
        Some(&self.records.get(key)?.newest)
    }

    /// The newest version at or below `limit`.
    pub(crate) fn newest_at(&self, key: &RecordKey, limit: Seq) -> Option<&Version> {
        self.records.get(key)?.newest_at(limit)
    }

    /// The newest version of each record of a kind, committed or not, in no particular order.
    pub(crate) fn newest_of(&self, kind: RecordKind) -> impl Iterator<Item = (&Bytes, &Version)> {
        let of_kind = self.records.iter().filter(move |(key, _)| key.kind == kind);
        of_kind.map(|(key, versions)| (&key.name, &versions.newest))
    }

    /// The first records of a query, as of entry `at`, that were written after entry `after`. Only a draft may be of an entry that is not
    /// committed. Deleted records are left
    /// out, and so are those that aren't `wanted`. Returns one more than fit on a page, if there are more.
    pub(crate) fn written_between(
        &mut self,
        query: &RangeQuery,
        after: Seq,
        at: Seq,
        wanted: impl Fn(&Bytes) -> bool,
    ) -> Vec<(Bytes, Record)> {
        let Overlay { records, order, .. } = self;
        let order = order.get_or_insert_with(|| Order { names: records.keys().cloned().collect(), is_used: true });
        order.is_used = true;
        let (mut found, mut gone) = (Vec::new(), Vec::new());
        for key in in_direction_of(query, &order.names) {
            let Some(versions) = records.get(key).filter(|it| it.newest.value.is_some() || it.newest.seq > at) else {
                // No later page has to pass this name again, if its deletion is committed.
                gone.extend((!query.is_draft).then(|| key.clone()));
                continue;
            };
            if let Some(Version { seq, value: Some(value) }) = versions.newest_at(at)
                && *seq > after
                && query.range.contains(&key.name)
                && wanted(&key.name)
            {
                found.push((key.name.clone(), Record { seq: *seq, value: value.clone() }));
                if found.len() > query.records_max {
                    break;
                }
            }
        }
        for key in &gone {
            order.names.remove(key);
        }
        found
    }

    /// Removes the changes of a truncated entry. The newest entry must be removed first.
    pub(crate) fn remove(&mut self, seq: Seq, batch: &Batch) {
        for change in &batch.changes {
            let Some(versions) = self.records.get_mut(&change.key) else { continue };
            if versions.newest.seq != seq {
                continue;
            }
            self.bytes -= weight(&change.key, change.value.as_ref());
            match versions.older.pop() {
                Some(older) => versions.newest = older,
                None => drop(self.records.remove(&change.key)),
            }
        }
    }

    /// The state now contains everything up to this entry.
    pub(crate) fn applied(&mut self, through: Seq) {
        let bytes = &mut self.bytes;
        self.records.retain(|key, versions| {
            let mut keep = |version: &Version| {
                let keep = version.seq > through;
                if !keep {
                    *bytes -= weight(key, version.value.as_ref());
                }
                keep
            };
            versions.older.retain(&mut keep);
            keep(&versions.newest)
        });
        if self.records.is_empty() {
            self.records.shrink_to(64);
        }
        self.order.take_if(|order| !std::mem::take(&mut order.is_used));
        if let Some(order) = &mut self.order {
            order.names.retain(|key| self.records.contains_key(key));
        }
    }

    /// The last change of each record up to entry `through`, ordered by record.
    pub(crate) fn last_changes(&self, through: Seq) -> Changes {
        let mut merged: Vec<_> = self
            .records
            .iter()
            .filter_map(|(key, versions)| {
                let version = versions.newest_at(through)?;
                Some((key.clone(), version.value.clone(), version.seq))
            })
            .collect();
        merged.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        merged
    }

    /// P61 (large partitions): the changes up to entry `through`, in runs of whole entries. A run ends with the entry that brings
    /// it to `records_max` records. Returns the last entry of each run, and the last change of each record within the run.
    ///
    /// P1 (committed state only): a crash may come after any run. So a run also has the changes that a later run replaces.
    pub(crate) fn runs(&self, through: Seq, records_max: usize) -> Vec<(Seq, Changes)> {
        if self.records.len() <= records_max {
            return vec![(through, self.last_changes(through))];
        }
        let mut all = Vec::with_capacity(self.records.len());
        for (key, Versions { newest, older }) in &self.records {
            let versions = older.iter().chain([newest]).filter(|version| version.seq <= through);
            all.extend(versions.map(|version| (version.seq, key, &version.value)));
        }
        // A stable sort, because an entry may change a record twice.
        all.sort_by_key(|(seq, ..)| *seq);
        let (mut runs, mut run) = (Vec::new(), BTreeMap::new());
        let finish = |run: BTreeMap<&RecordKey, (&Option<Bytes>, Seq)>| -> Changes {
            run.into_iter().map(|(key, (value, seq))| (key.clone(), value.clone(), seq)).collect()
        };
        for entry in all.chunk_by(|a, b| a.0 == b.0) {
            let seq = entry[0].0;
            run.extend(entry.iter().map(|(_, key, value)| (*key, (*value, seq))));
            if run.len() >= records_max && seq < through {
                runs.push((seq, finish(std::mem::take(&mut run))));
            }
        }
        runs.push((through, finish(run)));
        runs
    }

    /// The memory in use, roughly.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a wrong size, which decides when the state is written and when a node counts as overloaded.
    #[test]
    fn the_size_follows_every_change() {
        let change = |name: &'static str, value: Option<&'static str>| Change {
            key: RecordKey::user(Bytes::from_static(name.as_bytes())),
            value: value.map(|value| Bytes::from_static(value.as_bytes())),
        };
        let batch = |changes: &[Change]| Batch { changes: changes.to_vec(), ..Batch::default() };
        let (first, second, third) =
            (change("long-name", Some("value")), change("long-name", None), change("b", Some("12345678")));
        let mut overlay = Overlay::default();
        overlay.append(Seq(1), vec![first.clone(), third.clone()]);
        assert_eq!(overlay.bytes(), 2 * VERSION_BYTES + 14 + 9);
        overlay.append(Seq(2), vec![second.clone()]);
        assert_eq!(overlay.bytes(), 3 * VERSION_BYTES + 14 + 9 + 9);
        overlay.append(Seq(3), vec![first.clone()]);
        overlay.remove(Seq(3), &batch(&[first]));
        assert_eq!(overlay.bytes(), 3 * VERSION_BYTES + 14 + 9 + 9);
        overlay.applied(Seq(1));
        assert_eq!(overlay.bytes(), VERSION_BYTES + 9);
        overlay.remove(Seq(2), &batch(&[second]));
        assert_eq!(overlay.bytes(), 0);
    }

    /// Guards against a page that passes the finished jobs of a queue again and again, and against an order that outlives its use.
    #[test]
    fn the_order_has_only_what_pages_need() {
        let change = |name: u64, value: Option<&'static str>| Change {
            key: RecordKey::user(format!("{name:03}").into()),
            value: value.map(Bytes::from),
        };
        let query = RangeQuery::new(types::KeyRange::default(), types::RangePurpose::List);
        let first = |overlay: &mut Overlay, at| {
            let found =
                overlay.written_between(&RangeQuery { records_max: 1, ..query.clone() }, Seq(0), Seq(at), |_| true);
            (found[0].0.clone(), found.len(), overlay.order.as_ref().unwrap().names.len())
        };
        let mut overlay = Overlay::default();
        overlay.append(Seq(1), (0..100).map(|name| change(name, Some("v"))).collect());
        overlay.append(Seq(2), (0..90).map(|name| change(name, None)).collect());
        assert_eq!(first(&mut overlay, 1), ("000".into(), 2, 100), "the deletions are not committed");
        assert_eq!(first(&mut overlay, 2), ("090".into(), 2, 10));
        overlay.append(Seq(3), vec![change(7, Some("again"))]);
        assert_eq!(first(&mut overlay, 3), ("007".into(), 2, 11));
        overlay.applied(Seq(2));
        assert_eq!(first(&mut overlay, 3), ("007".into(), 1, 1));
        overlay.applied(Seq(2));
        overlay.applied(Seq(2));
        assert!(overlay.order.is_none());
    }

    /// P61 (large partitions). Guards against a run that grows with the backlog, and against a state that differs from the log
    /// if a crash comes between two runs.
    #[test]
    fn each_run_is_short_and_leads_to_the_state_of_its_last_entry() {
        let change = |name: u64, value: Option<u64>| Change {
            key: RecordKey::user(Bytes::from(name.to_string())),
            value: value.map(|value| Bytes::from(value.to_string())),
        };
        let mut overlay = Overlay::default();
        for seq in 1..=100 {
            let changes = [change(seq % 31, Some(0)), change(seq % 31, Some(seq)), change(seq * 7 % 41, None)];
            overlay.append(Seq(seq), changes.to_vec());
        }
        let (runs, mut state) = (overlay.runs(Seq(90), 8), BTreeMap::new());
        assert_eq!(runs.last().map(|(last, _)| *last), Some(Seq(90)));
        for (last, changes) in runs {
            assert!(changes.len() <= 9 && changes.is_sorted(), "{changes:?}");
            state.extend(changes.into_iter().map(|change| (change.0.clone(), change)));
            assert_eq!(Vec::from_iter(state.values().cloned()), overlay.last_changes(last));
        }
        assert_eq!(overlay.runs(Seq(90), 41).len(), 1, "rewrites of a few records still merge");
    }
}
