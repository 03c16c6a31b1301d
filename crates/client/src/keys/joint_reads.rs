//! Reads several keys as they were at one instant.
//!
//! The keys of one partition take one request. Those of several partitions need no locks either. The client reads all keys twice; if
//! nothing changed, the values are those of the instant between the two reads. If the keys keep changing, the client falls back to
//! locks. A read with a fence is always a transaction.

use crate::error::Error;
use crate::keys::answer::Answer;
use crate::keys::client::Client;
use crate::keys::outcome::{CollectedKey, Found, Transacted};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use types::{Condition, Fence, NodeId, OperationResult, PartitionId, Record, Term, Transaction, TransactionOperation};
use wire::requests::ClientOperation;

/// How often keys are read without locks before the client falls back to locks.
const UNLOCKED_READS_MAX: usize = 5;

/// What one round of reads has found.
#[derive(PartialEq, Eq)]
struct Round<'a>(BTreeMap<&'a Bytes, CollectedKey>);

impl Round<'_> {
    fn found(&self, key: &Bytes) -> Option<&Found> {
        match self.0.get(key) {
            Some(CollectedKey::Found(found)) => Some(found),
            Some(CollectedKey::Absent(_)) | None => None,
        }
    }

    /// Whether an equal round proves that no key has changed in between.
    fn is_comparable(&self) -> bool {
        self.0.values().all(|key| *key != CollectedKey::Absent(None))
    }

    fn holds(&self, key: &Bytes, condition: &Condition) -> bool {
        let found = self.found(key);
        match condition {
            Condition::None => true,
            Condition::Absent => found.is_none(),
            Condition::Present => found.is_some(),
            Condition::Version(version) => found.is_some_and(|found| found.version == *version),
            Condition::Value(value) => found.is_some_and(|found| found.value == *value),
        }
    }

    /// The outcome of a read-only transaction whose keys have these values.
    fn evaluate(&self, transaction: &Transaction) -> Transacted {
        let succeeded = transaction.conditions.iter().all(|(key, condition)| self.holds(key, condition));
        let branch = if succeeded { &transaction.then } else { &transaction.otherwise };
        let result = |step: &TransactionOperation| match self.found(step.key()) {
            Some(found) => OperationResult::Found(Record { seq: found.version, value: found.value.clone() }),
            None => OperationResult::NotFound,
        };
        let results = branch.iter().map(result).collect();
        Transacted { succeeded, results, durable_on: 0, term: Term(0), node: NodeId(0) }
    }
}

impl Client {
    /// Reads several keys as they were at one instant. Linearizable. The results have the order of `keys`.
    ///
    /// # Errors
    /// As [`Client::transact`].
    pub async fn read_together(&self, keys: &[Bytes]) -> Result<Vec<Option<Found>>, Error> {
        self.read_together_fenced(keys, None).await
    }

    /// As [`Client::get`], on behalf of a lock holder. It fails once the grant has ended, and costs as much as a write.
    ///
    /// # Errors
    /// Also [`Error::Fenced`].
    pub async fn get_fenced(&self, key: impl Into<Bytes>, fence: Option<Fence>) -> Result<Option<Found>, Error> {
        match fence {
            Some(fence) => self.read_with_fence(key.into(), fence).await,
            None => self.get(key).await,
        }
    }

    pub(super) async fn read_with_fence(&self, key: Bytes, fence: Fence) -> Result<Option<Found>, Error> {
        let mut found = self.read_together_fenced(&[key], Some(fence)).await?;
        Ok(found.pop().flatten())
    }

    /// As [`Client::read_together`], on behalf of a lock holder; see [`Client::get_fenced`].
    ///
    /// # Errors
    /// As [`Client::transact`].
    pub async fn read_together_fenced(
        &self,
        keys: &[Bytes],
        fence: Option<Fence>,
    ) -> Result<Vec<Option<Found>>, Error> {
        let fence = self.fence_of_read(fence);
        if fence.is_none() && !self.spans_partitions(keys.iter()) {
            return self.read_each(keys).await;
        }
        let outcome = self.transact(Transaction { fence, ..transaction_of_gets(keys) }).await?;
        let found = |result| match result {
            OperationResult::Found(record) => Some(Found { value: record.value, version: record.seq }),
            _ => None,
        };
        Ok(outcome.results.into_iter().map(found).collect())
    }

    /// Reads the keys of each partition at one instant. The results have the order of `keys`.
    pub(crate) async fn read_each(&self, keys: &[Bytes]) -> Result<Vec<Option<Found>>, Error> {
        transaction_of_gets(keys).check().map_err(Error::invalid)?;
        let by_partition = self.keys_by_partition(keys.iter());
        let round = self.read_round(&by_partition).await?;
        Ok(keys.iter().map(|key| round.found(key).cloned()).collect())
    }

    /// Whether reading twice can execute this transaction, and would save its locks. Within one partition, it takes none anyway.
    pub(super) fn can_read_without_locks(&self, transaction: &Transaction) -> bool {
        let mut steps = transaction.then.iter().chain(&transaction.otherwise);
        let only_gets = steps.all(|step| matches!(step, TransactionOperation::Get { .. }));
        only_gets && transaction.fence.is_none() && self.spans_partitions(transaction.keys())
    }

    /// Executes a read-only transaction by reading all keys twice. Returns `None` if they keep changing.
    pub(super) async fn read_without_locks(&self, transaction: &Transaction) -> Result<Option<Transacted>, Error> {
        let by_partition = self.keys_by_partition(transaction.keys());
        let mut previous = None;
        for _ in 0..UNLOCKED_READS_MAX {
            // All partitions must answer before the next round of reads begins.
            let round = self.read_round(&by_partition).await?;
            if previous.as_ref() == Some(&round) && round.is_comparable() {
                return Ok(Some(round.evaluate(transaction)));
            }
            previous = Some(round);
        }
        Ok(None)
    }

    /// Whether the keys are in more than one partition.
    fn spans_partitions<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> bool {
        let count = self.view().partition_count;
        let mut partitions = keys.map(|key| count.partition_of(key));
        let Some(first) = partitions.next() else { return false };
        partitions.any(|partition| partition != first)
    }

    /// The distinct keys of each partition.
    fn keys_by_partition<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> BTreeMap<PartitionId, Vec<Bytes>> {
        let count = self.view().partition_count;
        let mut by_partition: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for key in BTreeSet::from_iter(keys) {
            by_partition.entry(count.partition_of(key)).or_default().push(key.clone());
        }
        by_partition
    }

    /// Reads all partitions in parallel.
    async fn read_round<'a>(&self, by_partition: &'a BTreeMap<PartitionId, Vec<Bytes>>) -> Result<Round<'a>, Error> {
        let reads = by_partition.values().map(|keys| self.collect(keys));
        let answers = futures::future::try_join_all(reads).await?;
        let keys = by_partition.values().flatten();
        Ok(Round(keys.zip(answers.into_iter().flatten()).collect()))
    }

    /// Reads keys of one partition.
    async fn collect(&self, keys: &[Bytes]) -> Result<Vec<CollectedKey>, Error> {
        match self.request(ClientOperation::Collect(keys.to_vec())).await? {
            Answer::Collected(found) if found.len() == keys.len() => Ok(found),
            other => Err(other.mismatch()),
        }
    }
}

fn transaction_of_gets(keys: &[Bytes]) -> Transaction {
    let then = keys.iter().map(|key| TransactionOperation::Get { key: key.clone() }).collect();
    Transaction { then, ..Transaction::default() }
}
