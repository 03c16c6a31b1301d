//! Lets transactions that share a key wait in line for it.
//!
//! P25 (prepare and vote): at its home, a transaction waits for a locked key. At a participant it is mostly refused, and has to
//! begin again. So the key that most running transactions of this node have in common should choose the home.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use types::Transaction;

/// Larger transactions are not worth counting, and may be close to a limit.
const STEPS_MAX: usize = 64;
const BYTES_MAX: usize = 64 << 10;

/// How many running transactions have each key.
#[derive(Default)]
pub(crate) struct HotKeys(Mutex<HashMap<Bytes, usize>>);

/// A transaction counts until this is dropped.
pub(crate) struct Running<'a> {
    all: &'a HotKeys,
    keys: BTreeSet<Bytes>,
    /// A key that is in more demand than the first one.
    pub(crate) hotter: Option<Bytes>,
}

impl HotKeys {
    pub(crate) fn begin(&self, transaction: &Transaction) -> Option<Running<'_>> {
        let first = transaction.first_key()?;
        let is_large = || transaction.steps() > STEPS_MAX || transaction.bytes() > BYTES_MAX;
        if transaction.keys().all(|key| key == first) || is_large() {
            return None;
        }
        let keys: BTreeSet<Bytes> = transaction.keys().cloned().collect();
        let mut counts = self.0.lock();
        keys.iter().for_each(|key| *counts.entry(key.clone()).or_default() += 1);
        let hotter = keys.iter().max_by_key(|key| counts[*key]).filter(|key| counts[*key] > counts[first]).cloned();
        Some(Running { all: self, keys, hotter })
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut counts = self.all.0.lock();
        for key in std::mem::take(&mut self.keys) {
            match counts.entry(key) {
                Entry::Occupied(count) if *count.get() == 1 => drop(count.remove()),
                count => drop(count.and_modify(|count| *count -= 1)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::TransactionOperation;

    #[test]
    fn a_key_is_hot_while_another_transaction_has_it() {
        let all = HotKeys::default();
        let begin = |keys: [&'static str; 2]| {
            let then = keys.map(|key| TransactionOperation::Delete { key: key.into() }).to_vec();
            all.begin(&Transaction { then, ..Transaction::default() }).unwrap()
        };
        let running = [["a", "hot"], ["b", "hot"], ["hot", "c"]].map(begin);
        assert_eq!(running.map(|it| it.hotter.clone()), [None, Some("hot".into()), None]);
        assert!(all.0.lock().is_empty());
    }
}
