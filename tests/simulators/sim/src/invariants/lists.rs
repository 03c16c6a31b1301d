//! P75 (lists): a list equals the store at one instant between its call and its answer.
//! P96 (snapshots of ranges): all pages of a snapshot equal the store at one instant of its opening.
//! P76 (ranges in transactions): a transaction takes effect only if its list has stayed the same until then.
//! P102 (drafts): or only if its draft has come true by then.
//!
//! The judge keeps every state that the listed keys have had, across all partitions. A transaction changes all its keys at once,
//! when its home commits it, and as its client has asked. So the judge needs no locks and no positions.

use super::site::Verdict;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use types::{Batch, Entry, RangeQuery, RecordKind, RequestId, TransactionOutcome};

/// What the keys of lists begin with. Only listers write them.
const ROOT: &[u8] = b"r";

/// A key and its new value. `None` deletes it.
pub(crate) type Write = (Bytes, Option<Bytes>);

/// A list as its client has seen it.
#[derive(Clone, Debug)]
pub(crate) struct Listed {
    pub(crate) query: RangeQuery,
    pub(crate) limit: usize,
    /// Without values if the query asks only for names.
    pub(crate) items: Vec<(Bytes, Option<Bytes>)>,
    /// The instant of the call. Once the list is judged, the last instant before the answer at which it was true.
    pub(crate) instant: usize,
    /// If it was read in a snapshot: the instant at which that was open.
    pub(crate) opened: Option<usize>,
    /// P31 (expired keys): the values whose TTL was over by then. The snapshot may lack them although they are deleted later.
    pub(crate) expired: BTreeSet<Bytes>,
}

impl Listed {
    fn expected(&self, store: &BTreeMap<Bytes, Bytes>) -> Vec<(Bytes, Option<Bytes>)> {
        let RangeQuery { range, descending, names_only, .. } = &self.query;
        let is_within = |key: &Bytes| {
            key.starts_with(&range.prefix) && *key >= range.start && range.end.as_ref().is_none_or(|end| key < end)
        };
        let is_left_out =
            |key, value| self.expired.contains(value) && !self.items.iter().any(|(listed, _)| listed == key);
        let items = store.iter().filter(|(key, value)| is_within(key) && !is_left_out(*key, *value));
        let items = items.map(|(key, value)| (key.clone(), (!names_only).then(|| value.clone())));
        if *descending { items.rev().take(self.limit).collect() } else { items.take(self.limit).collect() }
    }
}

#[derive(Debug)]
pub(super) struct Lists {
    /// The store at each instant. An instant lasts from one change to the next.
    stores: Vec<BTreeMap<Bytes, Bytes>>,
    /// What each transaction writes, and the list that it depends on.
    transactions: BTreeMap<RequestId, (Vec<Write>, Option<Listed>)>,
    /// The values that have a TTL, each with its end.
    ends_ms: BTreeMap<Bytes, u64>,
}

impl Lists {
    pub(super) fn new() -> Lists {
        Lists { stores: vec![BTreeMap::new()], transactions: BTreeMap::new(), ends_ms: BTreeMap::new() }
    }

    pub(super) fn expiring(&mut self, value: Bytes, end_ms: u64) {
        self.ends_ms.insert(value, end_ms);
    }

    pub(super) fn opened(&self, listed: &mut Listed, now_ms: u64) {
        listed.opened = Some(self.instant());
        listed.expired =
            self.ends_ms.iter().filter(|(_, end_ms)| **end_ms <= now_ms).map(|(value, _)| value.clone()).collect();
    }

    pub(super) fn instant(&self) -> usize {
        self.stores.len() - 1
    }

    pub(super) fn transacting(&mut self, request: RequestId, writes: Vec<Write>, listed: Option<Listed>) {
        self.transactions.insert(request, (writes, listed));
    }

    pub(super) fn committed(&mut self, entry: &Entry) -> Verdict {
        let batch = Batch::decode(&entry.payload).map_err(|error| format!("{entry:?}: {error}"))?;
        let writes = match batch.request.and_then(|request| self.transactions.remove(&request.id)) {
            Some((writes, listed)) => {
                let outcome = batch.transaction.and_then(|bytes| TransactionOutcome::decode(bytes).ok());
                if !outcome.ok_or_else(|| format!("{entry:?} has no outcome"))?.succeeded {
                    return Ok(());
                }
                if let Some(mut listed) = listed {
                    if listed.query.is_draft {
                        listed.instant = self.instant();
                    }
                    self.held(&listed, self.instant()).map_err(|what| format!("{entry:?}: {what}"))?;
                }
                writes
            }
            // A participant writes what has taken effect already.
            None if batch.changes.iter().any(|change| change.key.kind == RecordKind::Prepared) => return Ok(()),
            None => (batch.changes.into_iter())
                .filter(|change| change.key.kind == RecordKind::User && change.key.name.starts_with(ROOT))
                .map(|change| (change.key.name, change.value))
                .collect(),
        };
        if !writes.is_empty() {
            let mut store = self.stores[self.instant()].clone();
            for (key, value) in writes {
                match value {
                    Some(value) => store.insert(key, value),
                    None => store.remove(&key),
                };
            }
            self.stores.push(store);
        }
        Ok(())
    }

    /// Finds the instant of a list that has just been answered.
    pub(super) fn listed(&self, listed: &mut Listed) -> Verdict {
        let during = &self.stores[listed.instant..=listed.opened.unwrap_or(self.instant())];
        let found = during.iter().rposition(|store| listed.expected(store) == listed.items);
        listed.instant += found.ok_or_else(|| format!("{listed:?} shows none of {during:?}"))?;
        Ok(())
    }

    /// The list must have been true from its own instant through this one.
    pub(super) fn held(&self, listed: &Listed, through: usize) -> Verdict {
        let mut since = self.stores[listed.instant..=through].iter().map(|store| listed.expected(store));
        match since.find(|items| *items != listed.items) {
            Some(items) => Err(format!("a transaction depends on {listed:?}, which became {items:?} before it")),
            None => Ok(()),
        }
    }
}
