//! Sends the steps of a plan in the cheapest request that can carry them: a read, a write, or a transaction.

use crate::gateway::Gateway;
use crate::reply::Reply;
use crate::single_request::{operation_of, result_of, unexpected};
use bytes::Bytes;
use dispatcher::memory::Held;
use dispatcher::{Answer, KeyVersion, Operation};
use futures::future::try_join_all;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use types::limits::TRANSACTION_READ_BYTES_MAX;
use types::{
    Condition, Excerpt, ListedRange, OnFailure, OperationResult, PartitionCount, PartitionId, Seq, Transaction,
    TransactionOperation,
};

/// How often keys of several partitions are read without locks before they are locked.
const UNLOCKED_READS_MAX: usize = 5;
/// Partitions that one command reads at the same time.
const PARTITIONS_AT_ONCE: usize = 16;
/// Two such readings of a key don't show that it was unchanged between them.
const UNSETTLED: KeyVersion = KeyVersion::Absent { since: None };

pub(crate) const REPLY_TOO_LARGE: &str = "ERR the reply would be larger than 8 MiB; ask for fewer keys";

/// The results of the steps and the memory that they hold, or an error reply.
type Results = Result<(Vec<OperationResult>, Vec<Held>), Reply>;

/// Keys as their partition has reported them.
type Collected = BTreeMap<Bytes, KeyVersion>;

impl Gateway {
    /// Carries out steps together. Those that only read may see each partition at an instant of its own, unless they return
    /// values.
    pub(crate) async fn carry_out(&self, steps: Vec<TransactionOperation>) -> Results {
        // Most commands have a single step, and most of those need no transaction.
        if let [step] = &steps[..]
            && let Some(operation) = operation_of(step)
        {
            let (answer, memory) = self.call(operation).await?;
            return Ok((vec![result_of(step, answer)?], vec![memory]));
        }
        // Boxed, so that the future of a plain command stays small.
        Box::pin(self.carry_out_several(steps)).await
    }

    async fn carry_out_several(&self, steps: Vec<TransactionOperation>) -> Results {
        if steps.iter().any(TransactionOperation::writes) {
            return self.transact_always(steps).await;
        }
        let keys: Vec<Bytes> = steps.iter().map(|step| step.key().clone()).collect();
        let parts = by_partition(self.partition_count()?, &keys);
        if parts.len() == 1 {
            return self.transact_always(steps).await;
        }
        if steps.iter().any(|step| matches!(step, TransactionOperation::Inspect { value: Excerpt::Whole, .. })) {
            return match self.read_together(&parts, &keys).await? {
                Some(read) => Ok(read),
                None => self.transact_always(steps).await,
            };
        }
        let inspections = parts.into_values().map(|keys| async {
            let steps =
                keys.iter().map(|key| TransactionOperation::Inspect { key: key.clone(), value: Excerpt::Nothing });
            let (results, _) = self.transact_always(steps.collect()).await?;
            Ok::<_, Reply>(keys.into_iter().zip(results).collect::<Vec<_>>())
        });
        let found: BTreeMap<Bytes, OperationResult> = try_join_all(inspections).await?.into_iter().flatten().collect();
        let results = keys.iter().map(|key| found.get(key).cloned().unwrap_or(OperationResult::NotFound));
        Ok((results.collect(), Vec::new()))
    }

    /// Carries out steps together, whatever their results are.
    pub(crate) async fn change(&self, steps: Vec<TransactionOperation>) -> Result<(), Reply> {
        self.transact_always(steps).await.map(|_| ())
    }

    async fn transact_always(&self, steps: Vec<TransactionOperation>) -> Results {
        let (results, memory) = self.transact(Vec::new(), steps).await?;
        Ok((results.unwrap_or_default(), memory))
    }

    /// Returns no results if a condition does not hold.
    pub(crate) async fn transact(
        &self,
        conditions: Vec<(Bytes, Condition)>,
        then: Vec<TransactionOperation>,
    ) -> Result<(Option<Vec<OperationResult>>, Vec<Held>), Reply> {
        let count = then.len();
        let transaction = Transaction { conditions, then, ..Transaction::default() };
        results_of(self.call(Operation::Transact(transaction, OnFailure::Continue)).await?, count)
    }

    /// Carries out the steps if the conditions hold and the ranges are unchanged, and returns whether it did.
    pub(crate) async fn commit(
        &self,
        mut conditions: Vec<(Bytes, Condition)>,
        ranges: Vec<ListedRange>,
        then: Vec<TransactionOperation>,
    ) -> Result<bool, Reply> {
        let Some(first) = ranges.first() else { return Ok(self.transact(conditions, then).await?.0.is_some()) };
        // P76 (ranges in transactions): the first key must have the tag of the ranges.
        conditions.insert(0, (first.range.prefix.clone(), Condition::None));
        let count = then.len();
        let transaction = Transaction { conditions, then, ..Transaction::default() };
        Ok(results_of(self.call(Operation::TransactWithRanges(transaction, ranges)).await?, count)?.0.is_some())
    }

    /// Carries out steps together, but gives up at the first obstacle, such as a locked key.
    pub(crate) async fn try_to_write(&self, then: Vec<TransactionOperation>) -> Results {
        let (count, transaction) = (then.len(), Transaction { then, ..Transaction::default() });
        let answered = self.try_call(Operation::Transact(transaction, OnFailure::Continue)).await?;
        let (results, memory) = results_of(answered, count)?;
        Ok((results.unwrap_or_default(), memory))
    }

    /// The last entry of the partition's log.
    pub(crate) async fn position(&self, partition: PartitionId) -> Result<Seq, Reply> {
        match self.call(Operation::position_of(partition)).await? {
            (Answer::RangeParts(parts), _) if parts.len() == 1 => Ok(parts[0].page.at),
            (other, _) => Err(unexpected(&other)),
        }
    }

    /// Reads keys as they were at one instant. Leaves out those that change meanwhile.
    pub(crate) async fn read_unchanged(&self, keys: &[Bytes]) -> Result<(Collected, Vec<Held>), Reply> {
        let parts = by_partition(self.partition_count()?, keys);
        let (mut found, memory) = self.collect(&parts).await?;
        if parts.len() > 1 {
            let (later, _memory) = self.collect(&parts).await?;
            found.retain(|key, version| *version != UNSETTLED && later.get(key) == Some(version));
        }
        Ok((found, memory))
    }

    /// Reads keys of several partitions as they were at one instant: reads them until nothing has changed in between. Returns
    /// `None` if they keep changing.
    async fn read_together(
        &self,
        parts: &BTreeMap<PartitionId, Vec<Bytes>>,
        keys: &[Bytes],
    ) -> Result<Option<(Vec<OperationResult>, Vec<Held>)>, Reply> {
        let (mut before, mut _memory_before) = self.collect(parts).await?;
        for _ in 1..UNLOCKED_READS_MAX {
            let (found, memory) = self.collect(parts).await?;
            if found == before && found.values().all(|key| *key != UNSETTLED) {
                let results = keys.iter().map(|key| found.get(key).map_or(OperationResult::NotFound, inspected));
                return Ok(Some((results.collect(), memory)));
            }
            (before, _memory_before) = (found, memory);
        }
        Ok(None)
    }

    /// Reads all keys once, each partition at an instant of its own.
    async fn collect(&self, parts: &BTreeMap<PartitionId, Vec<Bytes>>) -> Result<(Collected, Vec<Held>), Reply> {
        let (mut found, mut memory, mut bytes) = (BTreeMap::new(), Vec::new(), 0);
        let mut reads = self.collect_each(parts.clone());
        while let Some((keys, held)) = reads.try_next().await? {
            bytes += keys
                .values()
                .map(|key| if let KeyVersion::Found(it) = key { it.value.len() } else { 0 })
                .sum::<usize>();
            if bytes > TRANSACTION_READ_BYTES_MAX {
                return Err(Reply::error(REPLY_TOO_LARGE));
            }
            found.extend(keys);
            memory.push(held);
        }
        Ok((found, memory))
    }

    /// Yields the keys of each partition as soon as they arrive.
    pub(crate) fn collect_each(
        &self,
        parts: BTreeMap<PartitionId, Vec<Bytes>>,
    ) -> impl Stream<Item = Result<(Collected, Held), Reply>> + Unpin + Send {
        let reads = parts.into_values().map(move |keys| async move {
            let (outcome, memory) = self.call(Operation::Collect(keys.clone())).await?;
            match outcome {
                Answer::Keys(found) if found.len() == keys.len() => Ok((keys.into_iter().zip(found).collect(), memory)),
                other => Err(unexpected(&other)),
            }
        });
        stream::iter(reads).buffer_unordered(PARTITIONS_AT_ONCE)
    }
}

/// The results of a transaction with so many steps. `None` if a condition does not hold.
fn results_of(
    (answer, memory): (Answer, Held),
    count: usize,
) -> Result<(Option<Vec<OperationResult>>, Vec<Held>), Reply> {
    match answer {
        Answer::Transacted { outcome, .. } if !outcome.succeeded || outcome.results.len() == count => {
            Ok((outcome.succeeded.then_some(outcome.results), vec![memory]))
        }
        other => Err(unexpected(&other)),
    }
}

/// What a step that reads the value would have returned.
pub(crate) fn inspected(key: &KeyVersion) -> OperationResult {
    let KeyVersion::Found(record) = key else { return OperationResult::NotFound };
    OperationResult::Inspected { length: record.value.len() as u64, value: Some(record.value.clone()), lifetime: None }
}

/// The keys of each partition, each key once.
pub(crate) fn by_partition(count: PartitionCount, keys: &[Bytes]) -> BTreeMap<PartitionId, Vec<Bytes>> {
    let mut parts: BTreeMap<PartitionId, Vec<Bytes>> = BTreeMap::new();
    for key in BTreeSet::from_iter(keys) {
        parts.entry(count.partition_of(key)).or_default().push(key.clone());
    }
    parts
}
