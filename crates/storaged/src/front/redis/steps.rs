//! Sends the steps of a plan in the cheapest request that can carry them: a read, a write, or a transaction.

use super::gateway::Gateway;
use super::reply::Reply;
use super::single_request::{SingleRequest, unexpected};
use crate::mail::outbox::shared_memory::Held;
use crate::routing::admission::AcceptedNode;
use bytes::Bytes;
use futures::future::try_join_all;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use prost::Message;
use std::collections::BTreeMap;
use types::limits::TRANSACTION_READ_BYTES_MAX;
use types::{Condition, Excerpt, OperationResult, PartitionId, Transaction, TransactionOperation};
use wire::v1;
use wire::v1::request::Operation;
use wire::v1::response::Result as Outcome;

/// How often keys of several partitions are read without locks before they are locked.
const UNLOCKED_READS_MAX: usize = 5;
/// Partitions that one command reads at the same time.
const PARTITIONS_AT_ONCE: usize = 16;

pub(super) const REPLY_TOO_LARGE: &str = "ERR the reply would be larger than 8 MiB; ask for fewer keys";

/// The results of the steps and the memory that they hold, or an error reply.
type Results = Result<(Vec<OperationResult>, Vec<Held>), Reply>;

/// Keys as their partition has reported them.
type Collected = BTreeMap<Bytes, v1::CollectedKey>;

impl Gateway {
    /// Carries out steps together. Those that only read may see each partition at an instant of its own, unless they return
    /// values.
    pub(super) async fn carry_out(&self, mut steps: Vec<TransactionOperation>) -> Results {
        if steps.len() == 1
            && let Some(step) = steps.pop()
        {
            return self.carry_out_one(step).await;
        }
        if steps.iter().any(TransactionOperation::writes) {
            return self.transact_always(steps).await;
        }
        let keys: Vec<Bytes> = steps.iter().map(|step| step.key().clone()).collect();
        let parts = by_partition(self.node()?, &keys);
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

    /// Most commands have a single step, and most of those need no transaction.
    async fn carry_out_one(&self, step: TransactionOperation) -> Results {
        let Some(request) = SingleRequest::of(&step, self) else { return self.transact_always(vec![step]).await };
        let (outcome, memory) = self.call(request.operation.clone()).await?;
        Ok((vec![request.result(outcome)?], vec![memory]))
    }

    /// Carries out steps together, whatever their results are.
    pub(super) async fn change(&self, steps: Vec<TransactionOperation>) -> Result<(), Reply> {
        self.transact_always(steps).await.map(|_| ())
    }

    async fn transact_always(&self, steps: Vec<TransactionOperation>) -> Results {
        let (results, memory) = self.transact(Vec::new(), steps).await?;
        Ok((results.unwrap_or_default(), memory))
    }

    /// Returns no results if a condition does not hold.
    pub(super) async fn transact(
        &self,
        conditions: Vec<(Bytes, Condition)>,
        then: Vec<TransactionOperation>,
    ) -> Result<(Option<Vec<OperationResult>>, Vec<Held>), Reply> {
        let count = then.len();
        let transaction = Transaction { conditions, then, ..Transaction::default() };
        transaction.check().map_err(|error| Reply::error(format!("ERR {error}")))?;
        let transact = v1::Transact { request: self.request_id(), ..transaction.into() };
        let (outcome, memory) = self.call(Operation::Transact(transact)).await?;
        let Outcome::Transacted(transacted) = outcome else { return Err(unexpected(&outcome)) };
        if !transacted.succeeded {
            return Ok((None, vec![memory]));
        }
        let results: Result<Vec<_>, _> = transacted.results.into_iter().map(OperationResult::try_from).collect();
        match results {
            Ok(results) if results.len() == count => Ok((Some(results), vec![memory])),
            _ => Err(Reply::error("UNKNOWN a node gave a malformed answer to a transaction; this is a bug")),
        }
    }

    /// Reads keys of several partitions as they were at one instant: reads them until nothing has changed in between. Returns
    /// `None` if they keep changing.
    async fn read_together(
        &self,
        parts: &BTreeMap<PartitionId, Vec<Bytes>>,
        keys: &[Bytes],
    ) -> Result<Option<(Vec<OperationResult>, Vec<Held>)>, Reply> {
        use v1::collected_key::Found::{Absent, Value};
        let (mut before, mut _memory_before) = self.collect(parts).await?;
        for _ in 1..UNLOCKED_READS_MAX {
            let (found, memory) = self.collect(parts).await?;
            let is_comparable = |key: &v1::CollectedKey| match &key.found {
                Some(Absent(absence)) => absence.since.is_some(),
                found => found.is_some(),
            };
            if found == before && found.values().all(is_comparable) {
                let results = keys.iter().map(|key| match found.get(key).and_then(|key| key.found.clone()) {
                    Some(Value(found)) => {
                        let length = found.value.len() as u64;
                        OperationResult::Inspected { length, value: Some(found.value), lifetime: None }
                    }
                    _ => OperationResult::NotFound,
                });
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
            bytes += keys.values().map(Message::encoded_len).sum::<usize>();
            if bytes > TRANSACTION_READ_BYTES_MAX {
                return Err(Reply::error(REPLY_TOO_LARGE));
            }
            found.extend(keys);
            memory.push(held);
        }
        Ok((found, memory))
    }

    /// Yields the keys of each partition as soon as they arrive.
    pub(super) fn collect_each(
        &self,
        parts: BTreeMap<PartitionId, Vec<Bytes>>,
    ) -> impl Stream<Item = Result<(Collected, Held), Reply>> + Unpin + Send {
        let reads = parts.into_values().map(move |keys| async move {
            let (outcome, memory) = self.call(Operation::Collect(v1::Collect { keys: keys.clone() })).await?;
            match outcome {
                Outcome::Collected(found) if found.keys.len() == keys.len() => {
                    Ok((keys.into_iter().zip(found.keys).collect(), memory))
                }
                other => Err(unexpected(&other)),
            }
        });
        stream::iter(reads).buffer_unordered(PARTITIONS_AT_ONCE)
    }
}

/// The keys of each partition, each key once.
pub(super) fn by_partition(node: &AcceptedNode, keys: &[Bytes]) -> BTreeMap<PartitionId, Vec<Bytes>> {
    let count = node.view.borrow().partition_count;
    let mut parts: BTreeMap<PartitionId, Vec<Bytes>> = BTreeMap::new();
    for key in keys {
        let part = parts.entry(count.partition_of(key)).or_default();
        if !part.contains(key) {
            part.push(key.clone());
        }
    }
    parts
}
