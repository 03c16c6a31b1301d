//! Finds the watches of a key: those of the key itself, and of each of its prefixes.

use super::filter::Filter;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, HashMap};

type ByName = HashMap<Bytes, BTreeSet<u64>>;

/// Has the IDs of watches.
#[derive(Debug, Default)]
pub(super) struct Index {
    keys: ByName,
    /// By the prefix's length. Programs use few different lengths, so a key needs few lookups.
    prefixes: BTreeMap<usize, ByName>,
}

impl Index {
    fn table_of(&mut self, filter: &Filter) -> &mut ByName {
        match filter {
            Filter::Key(_) => &mut self.keys,
            Filter::Prefix { prefix, .. } => self.prefixes.entry(prefix.len()).or_default(),
        }
    }

    pub(super) fn insert(&mut self, filter: &Filter, watch: u64) {
        self.table_of(filter).entry(filter.names().clone()).or_default().insert(watch);
    }

    pub(super) fn remove(&mut self, filter: &Filter, watch: u64) {
        let (table, names) = (self.table_of(filter), filter.names());
        if table.get_mut(names).is_some_and(|watches| watches.remove(&watch) && watches.is_empty()) {
            table.remove(names);
        }
        if self.prefixes.get(&names.len()).is_some_and(ByName::is_empty) {
            self.prefixes.remove(&names.len());
        }
    }

    /// It doesn't look at suffixes.
    pub(super) fn watches_of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = u64> + 'a {
        let of_prefixes = self.prefixes.range(..=key.len()).filter_map(|(length, table)| table.get(&key[..*length]));
        self.keys.get(key).into_iter().chain(of_prefixes).flatten().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a watch that misses a change or gets one twice, and against memory that stays after the last watch.
    #[test]
    fn a_key_finds_exactly_its_watches() {
        let names = ["", "a", "ab", "abc", "b", "ba"].map(Bytes::from);
        let both = |name: &Bytes| {
            [
                Filter::Key(name.clone()),
                Filter::Prefix { prefix: name.clone(), suffix: Bytes::new(), with_records: false },
            ]
        };
        let mut open: Vec<(u64, Filter)> = (0..).zip(names.iter().chain(&names).flat_map(both)).collect();
        let mut index = Index::default();
        open.iter().for_each(|(id, filter)| index.insert(filter, *id));
        while !open.is_empty() {
            for key in &names {
                let mut found: Vec<u64> = index.watches_of(key).collect();
                found.sort_unstable();
                assert!(open.iter().filter(|(_, filter)| filter.wants(key)).map(|(id, _)| *id).eq(found), "{key:?}");
            }
            let (id, filter) = open.remove(7 % open.len());
            index.remove(&filter, id);
        }
        assert!(index.keys.is_empty() && index.prefixes.is_empty());
    }
}
