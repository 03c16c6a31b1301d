//! Transactions on a few keys in different partitions, and consistent reads of several keys without locks.

use crate::plan::Plan;
use crate::random::Random;
use bytes::Bytes;
use replcore::KeyVersion;
use std::collections::BTreeMap;
use types::{
    Condition, Edit, Excerpt, HashEdit, OnFailure, OperationResult, PartitionCount, PartitionId, Record, Transaction,
    TransactionOperation, TransactionOutcome,
};

/// After so many attempts to read without locks, the client uses a transaction.
const COLLECTS_MAX: usize = 5;

/// A random transaction. `value` is the beginning of everything that it writes.
pub(crate) fn draw(random: &mut Random, plan: &Plan, seen: &BTreeMap<Bytes, Record>, value: &str) -> Transaction {
    let mut keys = plan.hot.clone();
    while keys.len() > 2 && random.chance(600) {
        keys.remove(random.index(keys.len()));
    }
    // The partition of the first key coordinates the transaction.
    let turn = random.index(keys.len());
    keys.rotate_left(turn);
    if random.chance(150) {
        let then = keys.into_iter().map(|key| TransactionOperation::Get { key }).collect();
        return Transaction { then, ..Transaction::default() };
    }
    let mut transaction = Transaction::default();
    let by_version = random.chance(400);
    for key in &keys {
        let condition = match (random.below(10), seen.get(key)) {
            (0, _) => Condition::Absent,
            (1, _) => Condition::Present,
            (2..=5, Some(record)) if by_version => Condition::Version(record.seq),
            (2..=5, Some(record)) => Condition::Value(record.value.clone()),
            _ => continue,
        };
        transaction.conditions.push((key.clone(), condition));
    }
    // The client may not know the current version. Then a transaction that failed must have done nothing (see the
    // checker).
    let otherwise = !by_version && random.chance(500);
    for key in keys {
        // Every written value is unique.
        let value = |branch: &str| Bytes::from(format!("{value}.{}{branch}", key.escape_ascii()));
        if otherwise && random.chance(500) {
            let (key, value) = (key.clone(), value(".else"));
            transaction.otherwise.push(match random.below(3) {
                0 => TransactionOperation::Get { key },
                _ => TransactionOperation::Put { key, value },
            });
        }
        let value = value("");
        match random.below(13) {
            0 | 1 => transaction.then.push(TransactionOperation::Get { key }),
            2 => transaction.then.push(TransactionOperation::Delete { key }),
            3 | 4 => edits(random, &key, &value, &mut transaction.then),
            5 => transaction.then.extend(typed_edits(random, &key, value)),
            _ => transaction.then.push(TransactionOperation::Put { key, value }),
        }
    }
    transaction
}

/// Appends to the value, after a `+`. Sometimes in two steps, with a look at what the first has done.
fn edits(random: &mut Random, key: &Bytes, value: &Bytes, steps: &mut Vec<TransactionOperation>) {
    let append =
        |bytes| TransactionOperation::Edit { key: key.clone(), condition: Condition::None, edit: Edit::Append(bytes) };
    if random.chance(300) {
        steps.extend([append("+".into()), TransactionOperation::Inspect { key: key.clone(), value: Excerpt::Whole }]);
    }
    steps.push(append([b"+", &value[..]].concat().into()));
}

/// Adds to a number or sets a field of a hash. Most values have another type, so the key is often deleted first.
fn typed_edits(random: &mut Random, key: &Bytes, value: Bytes) -> Vec<TransactionOperation> {
    let edit = match random.below(3) {
        // From a wide range, so that sums are unique too.
        0 => Edit::Add(1 + random.index(1 << 30) as i64),
        field => Edit::Hash(HashEdit::Set(vec![(field.to_string().into(), value)])),
    };
    let edits = random.chance(400).then_some(Edit::Delete).into_iter().chain([edit]);
    edits.map(|edit| TransactionOperation::Edit { key: key.clone(), condition: Condition::None, edit }).collect()
}

/// Every other request of a client is all or nothing.
pub(crate) fn on_failure(request_number: u64) -> OnFailure {
    if request_number.is_multiple_of(2) { OnFailure::Cancel } else { OnFailure::Continue }
}

/// Whether the transaction changed anything.
pub(crate) fn has_changed(outcome: &TransactionOutcome) -> bool {
    outcome.results.iter().any(OperationResult::has_changed)
}

/// Reads the same keys twice, one partition after another. If nothing changed in between, the result is consistent.
#[derive(Clone, Debug)]
pub(crate) struct Collecting {
    parts: Vec<(PartitionId, Vec<Bytes>)>,
    /// The result of the previous round.
    before: Option<Vec<Vec<KeyVersion>>>,
    found: Vec<Vec<KeyVersion>>,
    collections: usize,
}

/// What to do after an answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Next {
    /// Ask the next partition, or start another round.
    Ask,
    /// The result is consistent.
    Done(TransactionOutcome),
    /// The keys change too quickly.
    GiveUp,
}

impl Collecting {
    pub(crate) fn new(partitions: u32, keys: &[Bytes]) -> Collecting {
        let partitions = PartitionCount::new(partitions).expect("a plan's partitions are a power of two");
        let mut parts: BTreeMap<PartitionId, Vec<Bytes>> = BTreeMap::new();
        for key in keys {
            parts.entry(partitions.partition_of(key)).or_default().push(key.clone());
        }
        Collecting { parts: parts.into_iter().collect(), before: None, found: Vec::new(), collections: 0 }
    }

    /// The partition to ask next, and its keys.
    pub(crate) fn part(&self) -> &(PartitionId, Vec<Bytes>) {
        &self.parts[self.found.len()]
    }

    /// Takes the answer of [`Collecting::part`]. `keys` is the order of the result.
    pub(crate) fn take(&mut self, found: Vec<KeyVersion>, keys: impl Iterator<Item = Bytes>) -> Next {
        self.found.push(found);
        if self.found.len() < self.parts.len() {
            return Next::Ask;
        }
        self.collections += 1;
        let found = std::mem::take(&mut self.found);
        let is_certain = |found: &KeyVersion| !matches!(found, KeyVersion::Absent { since: None });
        // The keys of a single partition are always read at the same time.
        let same = self.before.as_ref() == Some(&found) && found.iter().flatten().all(is_certain);
        if same || self.parts.len() == 1 {
            let by_key: BTreeMap<&Bytes, &KeyVersion> =
                self.parts.iter().flat_map(|(_, keys)| keys).zip(found.iter().flatten()).collect();
            let results = keys.map(|key| match by_key.get(&key) {
                Some(KeyVersion::Found(record)) => OperationResult::Found(record.clone()),
                _ => OperationResult::NotFound,
            });
            return Next::Done(TransactionOutcome { succeeded: true, results: results.collect() });
        }
        self.before = Some(found);
        if self.collections < COLLECTS_MAX { Next::Ask } else { Next::GiveUp }
    }
}
