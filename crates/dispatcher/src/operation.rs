//! What a front can ask for, and how large the answer may become.

use bytes::Bytes;
use std::collections::BTreeSet;
use types::limits::{RANGE_ANSWER_BYTES, TRANSACTION_READ_BYTES_MAX, TRANSACTION_RESULT_BYTES_MAX, VALUE_BYTES_MAX};
use types::{
    Excerpt, ListedRange, Mutation, OnFailure, PartitionCount, PartitionId, RangePurpose, RangeQuery, RequestId, Stamp,
    Transaction, TransactionOperation, namespaces,
};
use wire::ranges::RangeRead;
use wire::requests::{ClientOperation, LogOutcome};

/// A [`ClientOperation`] before the dispatcher has checked its limits and given it an ID.
#[derive(Clone, Debug)]
pub enum Operation {
    Get(Bytes),
    Mutate(Mutation),
    Transact(Transaction, OnFailure),
    /// P76 (ranges in transactions): all or nothing, and only if the ranges are unchanged. The first key has their hash tag.
    TransactWithRanges(Transaction, Vec<ListedRange>),
    /// Reads several keys of one partition at the same instant.
    Collect(Vec<Bytes>),
    /// Reads a page of each of these partitions that has the same primary as the first one.
    ReadRange(Box<RangeRead>),
}

impl Operation {
    /// Asks for an empty page, which only tells the partition's position. Any user may do that.
    pub fn position_of(partition: PartitionId) -> Operation {
        Operation::ReadRange(Box::new(RangeRead::of_partition(partition, RangeQuery::position())))
    }

    pub fn transaction(&self) -> Option<&Transaction> {
        match self {
            Operation::Transact(transaction, _) | Operation::TransactWithRanges(transaction, _) => Some(transaction),
            _ => None,
        }
    }

    /// The partitions that it concerns.
    pub fn partitions(&self, count: PartitionCount) -> BTreeSet<PartitionId> {
        match self {
            Operation::Get(key) | Operation::Mutate(Mutation { key, .. }) => [count.partition_of(key)].into(),
            Operation::Transact(transaction, _) | Operation::TransactWithRanges(transaction, _) => {
                transaction.keys().map(|key| count.partition_of(key)).collect()
            }
            Operation::Collect(keys) => keys.first().map(|key| count.partition_of(key)).into_iter().collect(),
            Operation::ReadRange(read) => read.partitions.iter().map(|(partition, _)| *partition).collect(),
        }
    }

    pub(crate) fn identified(self, identity: impl FnOnce() -> (RequestId, Stamp)) -> ClientOperation {
        match self {
            Operation::Get(key) => ClientOperation::Get(key),
            Operation::Collect(keys) => ClientOperation::Collect(keys),
            Operation::Mutate(mutation) => {
                let (id, stamp) = identity();
                ClientOperation::Mutate(mutation, id, stamp)
            }
            Operation::Transact(transaction, on_failure) => {
                let (id, stamp) = identity();
                ClientOperation::Transact(
                    Box::new(transaction),
                    on_failure,
                    LogOutcome::IfChanged,
                    Vec::new(),
                    None,
                    id,
                    stamp,
                )
            }
            Operation::TransactWithRanges(transaction, ranges) => {
                let (id, stamp) = identity();
                ClientOperation::Transact(
                    Box::new(transaction),
                    OnFailure::Cancel,
                    LogOutcome::IfChanged,
                    ranges,
                    None,
                    id,
                    stamp,
                )
            }
            Operation::ReadRange(read) => ClientOperation::ReadRange(read),
        }
    }
}

/// Whether this is a read that can simply be repeated if there is no memory for its answer. It needs no reservation at first.
pub fn is_repeatable_read(operation: &ClientOperation) -> bool {
    match operation {
        ClientOperation::Get(_) | ClientOperation::Collect(_) => true,
        // A scan asks for many such pages at once. They wait for memory, so that none is read in vain.
        ClientOperation::ReadRange(read) if read.query.purpose == RangePurpose::Scan => read.partitions.len() > 1,
        ClientOperation::ReadRange(_) => true,
        ClientOperation::Mutate(..) | ClientOperation::Transact(..) => false,
    }
}

pub(crate) fn writes_namespace(operation: &ClientOperation) -> bool {
    match operation {
        ClientOperation::Mutate(mutation, ..) => namespaces::contains(&mutation.key),
        ClientOperation::Transact(transaction, ..) => {
            let mut steps = transaction.then.iter().chain(&transaction.otherwise);
            steps.any(|step| step.writes() && namespaces::contains(step.key()))
        }
        ClientOperation::Get(_) | ClientOperation::Collect(_) | ClientOperation::ReadRange(_) => false,
    }
}

/// The most bytes of keys and values in the answer.
pub fn answer_bytes_max(operation: &ClientOperation) -> usize {
    match operation {
        ClientOperation::Get(_) => VALUE_BYTES_MAX,
        ClientOperation::Collect(keys) => TRANSACTION_READ_BYTES_MAX.min(keys.len() * VALUE_BYTES_MAX),
        ClientOperation::ReadRange(read) => match read.query.purpose {
            RangePurpose::Count | RangePurpose::Check | RangePurpose::Open | RangePurpose::Keep => 0,
            _ if read.query.records_max == 0 => 0,
            _ => (read.partitions.len() * read.query.bytes_max).min(RANGE_ANSWER_BYTES + read.query.bytes_max),
        },
        ClientOperation::Mutate(..) => 0,
        ClientOperation::Transact(transaction, ..) => {
            result_bytes_max(&transaction.then).max(result_bytes_max(&transaction.otherwise))
        }
    }
}

/// A transaction that writes returns much less than one that only reads.
fn result_bytes_max(steps: &[TransactionOperation]) -> usize {
    use TransactionOperation::{Get, Inspect};
    // Edits return numbers at most.
    let returns_value = |step: &&TransactionOperation| {
        matches!(step, Get { .. } | Inspect { value: Excerpt::Whole | Excerpt::Fields(_), .. })
    };
    match steps.iter().filter(returns_value).count() {
        0 => 0,
        _ if steps.iter().any(TransactionOperation::writes) => TRANSACTION_RESULT_BYTES_MAX,
        values => TRANSACTION_READ_BYTES_MAX.min(values * VALUE_BYTES_MAX),
    }
}
