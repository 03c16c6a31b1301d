//! Transactions: several keys change together, or none does.
//!
//! [`Client::transaction`] builds a transaction, and [`Client::transact`] executes one.
//! [`Client::run_transaction`] is for changes that depend on the current values.
//!
//! A transaction that conflicts with another one is repeated under the same request ID until its time is up. Then it is
//! *not done*.
//!
//! A read-only transaction over several partitions needs no locks. The client reads all keys twice; if nothing changed,
//! the values are those of the instant between the two reads. If the keys keep changing, the client falls back to
//! locks.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::fences::both;
use crate::keys::outcome::{CollectedKey, Found, Transacted};
use crate::keys::retry::Answer;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::{
    Condition, Edit, Fence, FencingToken, Lifetime, ListedRange, NewLifetime, NodeId, OnFailure, OperationResult,
    PartitionId, Record, Seq, Stamp, Term, Transaction, TransactionOperation,
};
use wire::requests::{ClientOperation, LogOutcome};

/// How often keys are read without locks before the client falls back to locks.
const UNLOCKED_READS_MAX: usize = 5;

/// Builds a transaction. Steps are executed if all conditions hold. Steps after [`TransactionBuilder::otherwise`] are
/// executed if one does not.
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct TransactionBuilder<'a> {
    client: &'a Client,
    transaction: Transaction,
    in_otherwise: bool,
}

impl TransactionBuilder<'_> {
    /// Requires that the key has this value.
    pub fn if_value(self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.condition(key, Condition::Value(value.into()))
    }

    /// Requires that the key has this version.
    pub fn if_version(self, key: impl Into<Bytes>, version: Seq) -> Self {
        self.condition(key, Condition::Version(version))
    }

    /// Requires that the key does not exist.
    pub fn if_absent(self, key: impl Into<Bytes>) -> Self {
        self.condition(key, Condition::Absent)
    }

    /// Requires that the key exists.
    pub fn if_present(self, key: impl Into<Bytes>) -> Self {
        self.condition(key, Condition::Present)
    }

    fn condition(mut self, key: impl Into<Bytes>, condition: Condition) -> Self {
        self.transaction.conditions.push((key.into(), condition));
        self
    }

    /// Requires that this grant of a lock has not ended. If it is called several times, all count.
    pub fn fence(mut self, name: impl Into<Bytes>, token: FencingToken) -> Self {
        self.transaction.fence = Some(both(Fence::new(name, token), self.transaction.fence.as_ref()));
        self
    }

    /// Writes a key.
    pub fn put(self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.step(TransactionOperation::Put { key: key.into(), value: value.into() })
    }

    /// Writes a key that is deleted after `ttl`.
    pub fn put_with_ttl(self, key: impl Into<Bytes>, value: impl Into<Bytes>, ttl: Duration) -> Self {
        self.edit(key, Edit::Set { value: value.into(), lifetime: NewLifetime::Begins(Lifetime::from(ttl)) })
    }

    /// Adds to a decimal integer. A key without a value counts as 0.
    pub fn increment(self, key: impl Into<Bytes>, by: i64) -> Self {
        self.edit(key, Edit::Add(by))
    }

    fn edit(self, key: impl Into<Bytes>, edit: Edit) -> Self {
        self.step(TransactionOperation::Edit { key: key.into(), condition: Condition::None, edit })
    }

    /// Deletes a key.
    pub fn delete(self, key: impl Into<Bytes>) -> Self {
        self.step(TransactionOperation::Delete { key: key.into() })
    }

    /// Reads the value that a key had before the transaction.
    pub fn get(self, key: impl Into<Bytes>) -> Self {
        self.step(TransactionOperation::Get { key: key.into() })
    }

    /// Begins the steps that are executed if a condition does not hold.
    pub fn otherwise(mut self) -> Self {
        self.in_otherwise = true;
        self
    }

    fn step(mut self, step: TransactionOperation) -> Self {
        let branch = if self.in_otherwise { &mut self.transaction.otherwise } else { &mut self.transaction.then };
        branch.push(step);
        self
    }

    /// The transaction, for [`Client::transact`].
    pub fn build(self) -> Transaction {
        self.transaction
    }

    /// Executes the transaction, all or nothing.
    ///
    /// # Errors
    /// As [`Client::transact`].
    pub async fn commit(self) -> Result<Transacted, Error> {
        self.client.transact(self.transaction).await
    }
}

impl Client {
    /// Begins to build a transaction.
    pub fn transaction(&self) -> TransactionBuilder<'_> {
        TransactionBuilder { client: self, transaction: Transaction::default(), in_otherwise: false }
    }

    /// Executes a transaction: all steps of one branch, or nothing.
    ///
    /// # Errors
    /// [`Error::Invalid`] if it exceeds a limit, or if an edit can't be applied, such as an increment of a text;
    /// [`Error::NotBootstrapped`]; [`Error::NotDone`], with [`ErrorCode::Conflict`](types::ErrorCode::Conflict) if other
    /// transactions were in the way until the time was up; [`Error::Unknown`]; [`Error::Fenced`].
    pub async fn transact(&self, transaction: Transaction) -> Result<Transacted, Error> {
        let on_failure = all_or_nothing(&transaction);
        self.execute(transaction, on_failure, Vec::new(), None).await
    }

    /// As [`Client::transact`], but an edit that can't be applied has the result [`OperationResult::Refused`], and the other
    /// steps take effect.
    ///
    /// # Errors
    /// The other errors of [`Client::transact`].
    pub async fn transact_partially(&self, transaction: Transaction) -> Result<Transacted, Error> {
        self.execute(transaction, OnFailure::Continue, Vec::new(), None).await
    }

    /// It is one more condition that the ranges are unchanged. With the `stamp` of an earlier request, it counts as that old.
    pub(crate) async fn execute(
        &self,
        mut transaction: Transaction,
        on_failure: OnFailure,
        ranges: Vec<ListedRange>,
        stamp: Option<Stamp>,
    ) -> Result<Transacted, Error> {
        transaction.check().map_err(|error| Error::Invalid(error.to_string()))?;
        let writes = transaction.then.iter().chain(&transaction.otherwise).any(TransactionOperation::writes);
        let given = transaction.fence.take();
        transaction.fence = if writes { self.fence_of_write(given) } else { self.fence_of_read(given) };
        let count = self.view().partition_count;
        let home = transaction.first_key().map(|key| count.partition_of(key));
        let is_get = |step: &TransactionOperation| matches!(step, TransactionOperation::Get { .. });
        let needs_no_locks = transaction.then.iter().chain(&transaction.otherwise).all(is_get)
            && transaction.fence.is_none()
            && ranges.is_empty()
            && transaction.keys().any(|key| Some(count.partition_of(key)) != home);
        let client = needs_no_locks.then(|| self.with_one_deadline());
        if let Some(client) = &client
            && let Some(outcome) = client.read_without_locks(&transaction).await?
        {
            return Ok(outcome);
        }
        let token = transaction.fence.as_ref().map_or(FencingToken(0), |fence| fence.token);
        let (id, now) = self.new_request_id();
        let (transaction, stamp) = (Box::new(transaction), stamp.unwrap_or(now));
        let operation = ClientOperation::Transact(transaction, on_failure, LogOutcome::IfChanged, ranges, id, stamp);
        match client.as_ref().unwrap_or(self).request(operation).await? {
            Answer::Transacted(outcome) => Ok(outcome),
            Answer::Fenced(newest) => Err(Error::Fenced { token, newest }),
            other => Err(other.mismatch()),
        }
    }

    /// Adds to a decimal integer, and returns the sum. A key without a value counts as 0. Retries never add twice.
    ///
    /// # Errors
    /// As [`Client::transact`]; [`Error::Invalid`] if the value is not an integer or the sum is out of range.
    pub async fn increment(&self, key: impl Into<Bytes>, by: i64) -> Result<i64, Error> {
        let step = TransactionOperation::Edit { key: key.into(), condition: Condition::None, edit: Edit::Add(by) };
        let outcome = self.transact_partially(Transaction { then: vec![step], ..Transaction::default() }).await?;
        match outcome.results.into_iter().next() {
            Some(OperationResult::Edited { sum: Some(sum), .. }) => {
                let sum = std::str::from_utf8(&sum).ok().and_then(|sum| sum.parse().ok());
                sum.ok_or_else(|| Error::Unknown { message: "a node answered with a sum that is no number".to_owned() })
            }
            Some(OperationResult::Refused(error)) => Err(Error::Invalid(format!("{error}; nothing was changed"))),
            other => Err(Error::Unknown { message: format!("a node answered an addition with {other:?}") }),
        }
    }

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
        if fence.is_none() {
            return self.get(key).await;
        }
        Ok(self.read_together_fenced(&[key.into()], fence).await?.pop().flatten())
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
        let (count, fence) = (self.view().partition_count, self.fence_of_read(fence));
        if let (None, Some((first, others))) = (&fence, keys.split_first())
            && others.iter().all(|key| count.partition_of(key) == count.partition_of(first))
        {
            return self.read_each(keys).await;
        }
        let then = keys.iter().map(|key| TransactionOperation::Get { key: key.clone() }).collect();
        let outcome = self.transact(Transaction { then, fence, ..Transaction::default() }).await?;
        let found = |result| match result {
            OperationResult::Found(record) => Some(Found { value: record.value, version: record.seq }),
            _ => None,
        };
        Ok(outcome.results.into_iter().map(found).collect())
    }

    /// Reads the keys of each partition at one instant. The results have the order of `keys`.
    pub(crate) async fn read_each(&self, keys: &[Bytes]) -> Result<Vec<Option<Found>>, Error> {
        let then = keys.iter().map(|key| TransactionOperation::Get { key: key.clone() }).collect();
        let transaction = Transaction { then, ..Transaction::default() };
        transaction.check().map_err(|error| Error::Invalid(error.to_string()))?;
        let by_partition = self.keys_by_partition(&transaction);
        let collected = self.collect(&by_partition).await?;
        let by_key: BTreeMap<_, _> = by_partition.values().flatten().zip(collected.into_iter().flatten()).collect();
        let found =
            |key| if let Some(CollectedKey::Found(found)) = by_key.get(key) { Some(found.clone()) } else { None };
        Ok(keys.iter().map(found).collect())
    }

    fn keys_by_partition(&self, transaction: &Transaction) -> BTreeMap<PartitionId, Vec<Bytes>> {
        let (count, mut by_partition) = (self.view().partition_count, BTreeMap::<_, Vec<_>>::new());
        for key in BTreeSet::from_iter(transaction.keys()) {
            by_partition.entry(count.partition_of(key)).or_default().push(key.clone());
        }
        by_partition
    }

    async fn collect(&self, by_partition: &BTreeMap<PartitionId, Vec<Bytes>>) -> Result<Vec<Vec<CollectedKey>>, Error> {
        let reads = by_partition.values().map(|keys| async move {
            match self.request(ClientOperation::Collect(keys.clone())).await? {
                Answer::Collected(found) if found.len() == keys.len() => Ok(found),
                other => Err(other.mismatch()),
            }
        });
        futures::future::try_join_all(reads).await
    }

    /// Executes a read-only transaction by reading all keys twice. Returns `None` if they keep changing.
    async fn read_without_locks(&self, transaction: &Transaction) -> Result<Option<Transacted>, Error> {
        let by_partition = self.keys_by_partition(transaction);
        let mut previous: Option<Vec<Vec<CollectedKey>>> = None;
        for _ in 0..UNLOCKED_READS_MAX {
            // All partitions must answer before the next round of reads begins.
            let found = self.collect(&by_partition).await?;
            let is_comparable = |key: &CollectedKey| !matches!(key, CollectedKey::Absent(None));
            if previous.as_ref() == Some(&found) && found.iter().flatten().all(is_comparable) {
                let by_key = by_partition.values().flatten().zip(found.into_iter().flatten()).collect();
                return Ok(Some(evaluate(transaction, &by_key)));
            }
            previous = Some(found);
        }
        Ok(None)
    }
}

/// Only edits can fail, so other transactions also work with nodes of version 0.2.
pub(crate) fn all_or_nothing(transaction: &Transaction) -> OnFailure {
    let is_edit = |step: &TransactionOperation| matches!(step, TransactionOperation::Edit { .. });
    if transaction.then.iter().chain(&transaction.otherwise).any(is_edit) {
        OnFailure::Cancel
    } else {
        OnFailure::Continue
    }
}

/// The outcome of a read-only transaction if its keys have these values.
fn evaluate(transaction: &Transaction, found: &BTreeMap<&Bytes, CollectedKey>) -> Transacted {
    let found = |key: &Bytes| match found.get(key) {
        Some(CollectedKey::Found(found)) => Some(found),
        _ => None,
    };
    let holds = |(key, condition): &(Bytes, Condition)| match (condition, found(key)) {
        (Condition::None, _) => true,
        (Condition::Absent, found) => found.is_none(),
        (Condition::Present, found) => found.is_some(),
        (Condition::Version(version), found) => found.is_some_and(|found| found.version == *version),
        (Condition::Value(value), found) => found.is_some_and(|found| found.value == *value),
    };
    let succeeded = transaction.conditions.iter().all(holds);
    let branch = if succeeded { &transaction.then } else { &transaction.otherwise };
    let result = |step: &TransactionOperation| match found(step.key()) {
        Some(found) => OperationResult::Found(Record { seq: found.version, value: found.value.clone() }),
        None => OperationResult::NotFound,
    };
    Transacted {
        succeeded,
        results: branch.iter().map(result).collect(),
        durable_on: 0,
        term: Term(0),
        node: NodeId(0),
    }
}
