//! Transactions over several keys: the request, its answer, and how it is divided among partitions.
//!
//! A transaction consists of conditions, operations to carry out if all conditions hold, and operations to carry out
//! otherwise. It takes effect atomically or not at all.
//!
//! There are two kinds of operations:
//! - `Put`, `Delete` and `Get`: reads return the values from before the transaction, and each branch writes a key at most
//!   once. So their order has no influence on the outcome.
//! - `Edit` and `Inspect`: they see the effects of earlier operations, and a branch can edit a key several times.
//!
//! The partition of the transaction's first key is its *home*, and the home's primary coordinates the transaction.
//! Writes to the home's own keys happen together with the decision, so the answer contains their versions. Other
//! partitions write after the answer has been sent; the versions of those writes are therefore unknown to it.

use crate::edit::Edit;
use crate::excerpt::Excerpt;
use crate::ids::{PartitionId, Term};
use crate::limits::{
    KEY_BYTES_MAX, SMALL_TRANSACTION_BYTES_MAX, SMALL_TRANSACTION_KEYS_MAX, SMALL_TRANSACTION_STEPS_MAX,
    TRANSACTION_BYTES_MAX, TRANSACTION_KEYS_MAX, TRANSACTION_STEPS_MAX, VALUE_BYTES_MAX,
};
use crate::position::PartitionCount;
use crate::request::{Condition, Fence};
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::BTreeSet;
use std::fmt;

/// P24 (attempt identity): identifies one attempt at a transaction, in messages, locks and staged writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AttemptId {
    /// The partition whose primary coordinates the attempt.
    pub home: PartitionId,
    /// The home's term at the start of the attempt. No other term can commit it.
    pub term: Term,
    /// Counts the attempts within the term.
    pub counter: u64,
}

impl AttemptId {
    /// The name of this attempt's hidden records. Names sort like the IDs.
    pub fn to_name(self) -> Bytes {
        let mut out = BytesMut::with_capacity(20);
        out.put_u32(self.home.0);
        out.put_u64(self.term.0);
        out.put_u64(self.counter);
        out.freeze()
    }

    /// The attempt that a hidden record belongs to, or `None` if this is not such a name.
    pub fn from_name(name: &[u8]) -> Option<AttemptId> {
        let name: [u8; 20] = name.try_into().ok()?;
        let (home, rest) = name.split_first_chunk::<4>()?;
        let (term, counter) = rest.split_first_chunk::<8>()?;
        let counter: [u8; 8] = counter.try_into().ok()?;
        Some(AttemptId {
            home: PartitionId(u32::from_be_bytes(*home)),
            term: Term(u64::from_be_bytes(*term)),
            counter: u64::from_be_bytes(counter),
        })
    }
}

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.home, self.term, self.counter)
    }
}

impl fmt::Debug for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An operation on one key.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum TransactionOperation {
    /// Sets the value of a key.
    Put {
        /// The key to write.
        key: Bytes,
        /// The new value.
        value: Bytes,
    },
    /// Deletes a key.
    Delete {
        /// The key to delete.
        key: Bytes,
    },
    /// Reads the value that a key had before the transaction.
    Get {
        /// The key to read.
        key: Bytes,
    },
    /// Changes a key, depending on its value after the earlier operations.
    Edit {
        /// The key to change.
        key: Bytes,
        /// If this does not hold after the earlier operations, only this operation is skipped.
        condition: Condition,
        /// The change.
        edit: Edit,
    },
    /// Reads a key as it is after the earlier operations.
    Inspect {
        /// The key to read.
        key: Bytes,
        /// How much of the value to return. Its length and its lifetime are returned in any case.
        value: Excerpt,
    },
}

impl TransactionOperation {
    /// The operation's key.
    pub fn key(&self) -> &Bytes {
        match self {
            TransactionOperation::Put { key, .. }
            | TransactionOperation::Delete { key }
            | TransactionOperation::Get { key }
            | TransactionOperation::Edit { key, .. }
            | TransactionOperation::Inspect { key, .. } => key,
        }
    }

    /// Whether the operation changes its key.
    pub fn writes(&self) -> bool {
        !matches!(self, TransactionOperation::Get { .. } | TransactionOperation::Inspect { .. })
    }

    /// Whether it is [`Edit::Once`].
    pub fn is_once(&self) -> bool {
        matches!(self, TransactionOperation::Edit { edit: Edit::Once { .. }, .. })
    }

    /// Whether its result tells something about the key's present value.
    pub fn reads(&self) -> bool {
        match self {
            TransactionOperation::Get { .. } | TransactionOperation::Inspect { .. } => true,
            TransactionOperation::Put { .. } | TransactionOperation::Delete { .. } => false,
            TransactionOperation::Edit { condition, edit, .. } => {
                *condition != Condition::None || !matches!(edit, Edit::Set { .. } | Edit::Delete)
            }
        }
    }

    /// The size of the value that it contains or compares with.
    pub fn value_bytes(&self) -> usize {
        match self {
            TransactionOperation::Put { value, .. } => value.len(),
            TransactionOperation::Edit { condition, edit, .. } => edit.bytes().max(condition.value_bytes()),
            TransactionOperation::Inspect { value, .. } => value.bytes(),
            _ => 0,
        }
    }
}

/// A request to change or read several keys atomically.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Transaction {
    /// `then` is carried out if all these conditions hold, otherwise `otherwise`.
    pub conditions: Vec<(Bytes, Condition)>,
    /// The operations if all conditions hold.
    pub then: Vec<TransactionOperation>,
    /// The operations if a condition does not hold.
    pub otherwise: Vec<TransactionOperation>,
    /// The lock that the client believes it holds. The transaction is refused if that grant has ended.
    pub fence: Option<Fence>,
}

/// What a transaction does if one of its edits can't be applied, such as an increment of a text.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum OnFailure {
    /// It carries out the other steps, as Redis does.
    #[default]
    Continue,
    /// It changes nothing: all or nothing.
    Cancel,
}

/// A transaction that exceeds a limit. The messages are meant for the author of the transaction.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidTransaction {
    /// There are no conditions and no operations.
    #[error("the transaction is empty; add a condition or an operation")]
    Empty,
    /// There are too many distinct keys.
    #[error("the transaction has {0} keys, the limit is {TRANSACTION_KEYS_MAX}; split it")]
    TooManyKeys(usize),
    /// There are too many conditions and operations.
    #[error("the transaction has {0} conditions and operations, the limit is {TRANSACTION_STEPS_MAX}; split it")]
    TooManySteps(usize),
    /// The keys and values are too large in total.
    #[error("the transaction's keys and values have {0} bytes, the limit is {TRANSACTION_BYTES_MAX}; split it")]
    TooManyBytes(usize),
    /// A key is empty or too long.
    #[error("a key has {0} bytes; keys must have 1 to {KEY_BYTES_MAX}")]
    KeyLength(usize),
    /// A value is too long.
    #[error("a value has {0} bytes, the limit is {VALUE_BYTES_MAX}")]
    ValueLength(usize),
    /// One branch writes a key more than once.
    #[error("one branch writes the key {0} twice; keep the last write")]
    WrittenTwice(String),
}

impl Transaction {
    /// The first key named; its partition is the transaction's home.
    pub fn first_key(&self) -> Option<&Bytes> {
        self.keys().next()
    }

    /// The keys of all conditions and operations, with repetitions.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let conditions = self.conditions.iter().map(|(key, _)| key);
        conditions.chain(self.then.iter().chain(&self.otherwise).map(TransactionOperation::key))
    }

    /// The operations of both branches.
    pub fn operations(&self) -> impl Iterator<Item = &TransactionOperation> {
        self.then.iter().chain(&self.otherwise)
    }

    /// Whether neither branch writes.
    pub fn is_read_only(&self) -> bool {
        !self.then.iter().chain(&self.otherwise).any(TransactionOperation::writes)
    }

    /// The number of conditions and operations, in both branches.
    pub fn steps(&self) -> usize {
        self.conditions.len() + self.then.len() + self.otherwise.len()
    }

    /// Whether it is quick enough for the usual timeouts.
    pub fn is_small(&self) -> bool {
        let has_few_keys = || self.keys().collect::<BTreeSet<_>>().len() <= SMALL_TRANSACTION_KEYS_MAX;
        self.steps() <= SMALL_TRANSACTION_STEPS_MAX
            && self.bytes() <= SMALL_TRANSACTION_BYTES_MAX
            && (self.steps() <= SMALL_TRANSACTION_KEYS_MAX || has_few_keys())
    }

    /// Checks all limits. Servers call this for every transaction they receive.
    ///
    /// # Errors
    /// [`InvalidTransaction`] with the first limit that the transaction exceeds.
    pub fn check(&self) -> Result<(), InvalidTransaction> {
        let steps = self.steps();
        if steps > TRANSACTION_STEPS_MAX {
            return Err(InvalidTransaction::TooManySteps(steps));
        }
        if let Some(key) = self.keys().find(|key| key.is_empty() || key.len() > KEY_BYTES_MAX) {
            return Err(InvalidTransaction::KeyLength(key.len()));
        }
        if let Some(bytes) = self.value_lengths().find(|bytes| *bytes > VALUE_BYTES_MAX) {
            return Err(InvalidTransaction::ValueLength(bytes));
        }
        let keys = self.keys().collect::<BTreeSet<_>>().len();
        if keys == 0 {
            return Err(InvalidTransaction::Empty);
        }
        if keys > TRANSACTION_KEYS_MAX {
            return Err(InvalidTransaction::TooManyKeys(keys));
        }
        let bytes = self.bytes();
        if bytes > TRANSACTION_BYTES_MAX {
            return Err(InvalidTransaction::TooManyBytes(bytes));
        }
        for branch in [&self.then, &self.otherwise] {
            let mut written = BTreeSet::new();
            let writes = |op: &&TransactionOperation| op.writes() && !matches!(op, TransactionOperation::Edit { .. });
            if let Some(twice) = branch.iter().filter(writes).find(|op| !written.insert(op.key())) {
                return Err(InvalidTransaction::WrittenTwice(twice.key().escape_ascii().to_string()));
            }
        }
        Ok(())
    }

    /// The lengths of all values, including those in conditions.
    fn value_lengths(&self) -> impl Iterator<Item = usize> + '_ {
        let compared = self.conditions.iter().map(|(_, condition)| condition.value_bytes());
        let written = self.then.iter().chain(&self.otherwise).map(TransactionOperation::value_bytes);
        compared.chain(written)
    }

    /// The lifetimes of all values that the transaction writes begin now.
    pub fn begin_lifetimes(&mut self, now_ms: u64) {
        for operation in self.then.iter_mut().chain(&mut self.otherwise) {
            if let TransactionOperation::Edit { edit, .. } = operation
                && let Some(lifetime) = edit.lifetime_mut()
            {
                lifetime.begin(now_ms);
            }
        }
    }

    /// The size of all keys and values, including those in conditions.
    pub fn bytes(&self) -> usize {
        self.keys().map(Bytes::len).sum::<usize>() + self.value_lengths().sum::<usize>()
    }

    /// As [`Transaction::split`], and each part has the rank.
    pub fn split_ranked(&self, count: PartitionCount, rank: Option<Rank>) -> Vec<(PartitionId, TransactionPart)> {
        self.split(count).into_iter().map(|(partition, part)| (partition, TransactionPart { rank, ..part })).collect()
    }

    /// Divides the transaction among the partitions of its keys. The home's part comes first.
    pub fn split(&self, count: PartitionCount) -> Vec<(PartitionId, TransactionPart)> {
        let mut parts: Vec<(PartitionId, TransactionPart)> = Vec::new();
        let mut places = std::collections::BTreeMap::new();
        let mut part_of = |key: &Bytes| {
            let partition = count.partition_of(key);
            *places.entry(partition).or_insert_with(|| {
                parts.push((partition, TransactionPart { fence: self.fence.clone(), ..TransactionPart::default() }));
                parts.len() - 1
            })
        };
        let conditions: Vec<usize> = self.conditions.iter().map(|(key, _)| part_of(key)).collect();
        let then: Vec<usize> = self.then.iter().map(|op| part_of(op.key())).collect();
        let otherwise: Vec<usize> = self.otherwise.iter().map(|op| part_of(op.key())).collect();
        for (condition, at) in self.conditions.iter().zip(conditions) {
            parts[at].1.conditions.push(condition.clone());
        }
        for (index, (operation, at)) in (0..).zip(self.then.iter().zip(then)) {
            parts[at].1.then.push((index, operation.clone()));
        }
        for (index, (operation, at)) in (0..).zip(self.otherwise.iter().zip(otherwise)) {
            parts[at].1.otherwise.push((index, operation.clone()));
        }
        parts
    }
}

/// The part of a transaction that concerns one partition. Each operation has its index in the branch of the whole
/// transaction.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct TransactionPart {
    /// The conditions on keys of this partition.
    pub conditions: Vec<(Bytes, Condition)>,
    /// This partition's operations if all conditions hold.
    pub then: Vec<(u32, TransactionOperation)>,
    /// This partition's operations if a condition does not hold.
    pub otherwise: Vec<(u32, TransactionOperation)>,
    /// The lock named by the whole transaction.
    pub fence: Option<Fence>,
    /// That of the whole transaction, if its client runs it again after a failed condition.
    pub rank: Option<Rank>,
}

/// P99 (claims): the place of a transaction's function among those that contend for the same keys. All its runs have the same place.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Rank {
    /// When the first run began. Older functions go first.
    pub began: crate::Stamp,
    /// Tells functions apart that began at the same time.
    pub number: u64,
    /// For so long, younger functions may not change what this run has read. With 0, an earlier claim ends.
    pub claim_ticks: u32,
}

impl TransactionPart {
    /// The operations to carry out, depending on whether all conditions hold.
    pub fn branch(&self, succeeded: bool) -> &[(u32, TransactionOperation)] {
        if succeeded { &self.then } else { &self.otherwise }
    }

    /// Every key of this part, with whether one of the branches writes it.
    pub fn keys(&self) -> std::collections::BTreeMap<&Bytes, bool> {
        let mut keys = std::collections::BTreeMap::new();
        for (key, _) in &self.conditions {
            keys.entry(key).or_insert(false);
        }
        for (_, operation) in self.then.iter().chain(&self.otherwise) {
            *keys.entry(operation.key()).or_insert(false) |= operation.writes();
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key(name: &str) -> Bytes {
        Bytes::copy_from_slice(name.as_bytes())
    }

    fn put(name: &str) -> TransactionOperation {
        TransactionOperation::Put { key: key(name), value: key("v") }
    }

    /// Guards against a limit that is not enforced.
    #[test]
    fn transactions_beyond_a_limit_are_rejected() {
        let of = |then: Vec<TransactionOperation>| Transaction { then, ..Transaction::default() }.check();
        assert_eq!(of(vec![]), Err(InvalidTransaction::Empty));
        assert_eq!(of(vec![put("")]), Err(InvalidTransaction::KeyLength(0)));
        assert_eq!(of(vec![put("a"), put("a")]), Err(InvalidTransaction::WrittenTwice("a".into())));
        assert_eq!(of(vec![put("a"), TransactionOperation::Get { key: key("a") }]), Ok(()));
        let append = |bytes: usize| {
            let edit = Edit::Append(vec![0; bytes].into());
            TransactionOperation::Edit { key: key("a"), condition: Condition::None, edit }
        };
        assert_eq!(of(vec![append(1), append(1)]), Ok(()));
        assert_eq!(of(vec![append(VALUE_BYTES_MAX + 1)]), Err(InvalidTransaction::ValueLength(VALUE_BYTES_MAX + 1)));
        let many = (0..=TRANSACTION_KEYS_MAX).map(|n| put(&n.to_string())).collect();
        assert_eq!(of(many), Err(InvalidTransaction::TooManyKeys(TRANSACTION_KEYS_MAX + 1)));
        let reads = (0..=TRANSACTION_STEPS_MAX).map(|_| TransactionOperation::Get { key: key("a") }).collect();
        assert_eq!(of(reads), Err(InvalidTransaction::TooManySteps(TRANSACTION_STEPS_MAX + 1)));
        let big = TransactionOperation::Put { key: key("a"), value: vec![0; VALUE_BYTES_MAX].into() };
        assert_eq!(of(vec![big; 8]), Err(InvalidTransaction::TooManyBytes(TRANSACTION_BYTES_MAX + 8)));
    }

    /// Guards against a condition or an operation that is lost or duplicated, and against a wrong home.
    #[test]
    fn splitting_a_transaction_loses_nothing() {
        let count = PartitionCount::new(4).unwrap();
        let names: Vec<String> = (0..20).map(|n| format!("k{n}")).collect();
        let transaction = Transaction {
            conditions: names.iter().map(|name| (key(name), Condition::Absent)).collect(),
            then: names.iter().map(|name| put(name)).collect(),
            otherwise: vec![TransactionOperation::Delete { key: key("z") }],
            fence: None,
        };
        let parts = transaction.split(count);
        assert_eq!(parts[0].0, count.partition_of(b"k0"));
        let mut then: Vec<_> = parts.iter().flat_map(|(_, part)| part.then.clone()).collect();
        then.sort_by_key(|(index, _)| *index);
        assert_eq!(then.into_iter().map(|(_, op)| op).collect::<Vec<_>>(), transaction.then);
        assert_eq!(parts.iter().map(|(_, part)| part.conditions.len()).sum::<usize>(), 20);
        for (partition, part) in &parts {
            assert!(part.keys().keys().all(|key| count.partition_of(key) == *partition));
        }
    }

    proptest! {
        /// Guards against attempts that are confused after a takeover.
        #[test]
        fn the_id_of_an_attempt_can_be_read_from_its_name(home: u32, term: u64, counter: u64) {
            let attempt = AttemptId { home: PartitionId(home), term: Term(term), counter };
            prop_assert_eq!(AttemptId::from_name(&attempt.to_name()), Some(attempt));
        }
    }
}
