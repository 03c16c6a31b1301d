//! Client requests to storage nodes, checked against all limits.

use crate::convert::{Malformed, malformed, required};
use crate::lifetimes::lifetime_to_wire;
use crate::ranges::{RangeRead, check_range};
use crate::v1;
use bytes::Bytes;
use types::access::Action;
use types::limits::{
    COMPARED_VALUE_BYTES_MAX, FENCE_LOCKS_MAX, KEY_BYTES_MAX, LOCK_NAME_BYTES_MAX, TRANSACTION_BYTES_MAX,
    TRANSACTION_KEYS_MAX, TRANSACTION_RANGES_MAX, TTL_MAX, VALUE_BYTES_MAX,
};
use types::{
    Condition, Edit, Fence, FencingToken, LeaseId, Lifetime, ListedRange, Mutation, MutationKind, OnFailure,
    PartitionCount, PartitionId, RequestId, Seq, Stamp, Transaction, TransactionOperation, idempotency,
};

/// # Errors
/// [`Malformed`] unless the key has 1 to 1,024 bytes.
pub fn check_key(key: &[u8]) -> Result<(), Malformed> {
    match key.len() {
        0 => Err(malformed("the key is empty; keys must have 1 to 1024 bytes")),
        bytes if bytes > KEY_BYTES_MAX => {
            Err(malformed(format!("the key has {bytes} bytes, the limit is {KEY_BYTES_MAX}")))
        }
        _ => Ok(()),
    }
}

/// # Errors
/// [`Malformed`] if the value has more than a mebibyte.
pub fn check_value(value: &[u8]) -> Result<(), Malformed> {
    if value.len() > VALUE_BYTES_MAX {
        return Err(malformed(format!("the value has {} bytes, the limit is {VALUE_BYTES_MAX}", value.len())));
    }
    Ok(())
}

/// Accepts 0, which stands for a value without expiry.
///
/// # Errors
/// [`Malformed`] if the time to live exceeds [`TTL_MAX`].
pub fn check_ttl(ttl_ms: u64) -> Result<(), Malformed> {
    if u128::from(ttl_ms) > TTL_MAX.as_millis() {
        return Err(malformed("the time to live is longer than 10 years; omit it to keep the value forever"));
    }
    Ok(())
}

impl From<Condition> for v1::Condition {
    fn from(condition: Condition) -> Self {
        use v1::condition::Condition as Wire;
        let condition = match condition {
            Condition::None => None,
            Condition::Absent => Some(Wire::Absent(true)),
            Condition::Present => Some(Wire::Present(true)),
            Condition::Version(seq) => Some(Wire::Version(seq.0)),
            Condition::Value(value) => Some(Wire::Value(value)),
        };
        v1::Condition { condition }
    }
}

pub(crate) fn condition_from_wire(condition: Option<v1::Condition>) -> Result<Condition, Malformed> {
    use v1::condition::Condition as Wire;
    match condition.and_then(|c| c.condition) {
        None => Ok(Condition::None),
        Some(Wire::Absent(true)) => Ok(Condition::Absent),
        Some(Wire::Present(true)) => Ok(Condition::Present),
        Some(Wire::Absent(false) | Wire::Present(false)) => {
            Err(malformed("a condition is set to false; omit it or set it to true"))
        }
        Some(Wire::Version(version)) => Ok(Condition::Version(Seq(version))),
        Some(Wire::Value(value)) => {
            let condition = Condition::Value(value);
            check_condition(&condition).map(|()| condition)
        }
    }
}

fn check_condition(condition: &Condition) -> Result<(), Malformed> {
    if condition.value_bytes() > COMPARED_VALUE_BYTES_MAX {
        return Err(malformed(format!("the condition's value is longer than {COMPARED_VALUE_BYTES_MAX} bytes")));
    }
    Ok(())
}

pub(crate) fn check_lifetime(lifetime: Lifetime) -> Result<(), Malformed> {
    match lifetime {
        Lifetime::Milliseconds(0) | Lifetime::Lease(LeaseId(0)) => Err(malformed("a lifetime is 0")),
        Lifetime::Milliseconds(ttl_ms) => check_ttl(ttl_ms),
        Lifetime::Lease(_) | Lifetime::Until(_) => Ok(()),
    }
}

fn check_fence(fence: &Fence) -> Result<(), Malformed> {
    if fence.name.is_empty() || fence.name.len() > LOCK_NAME_BYTES_MAX || fence.tokens().any(|token| token.0 == 0) {
        let most = LOCK_NAME_BYTES_MAX;
        return Err(malformed(format!("a fence needs a lock name of 1 to {most} bytes and a nonzero token")));
    }
    if fence.others.len() >= FENCE_LOCKS_MAX {
        let count = fence.others.len() + 1;
        return Err(malformed(format!("the fence names {count} locks, the limit is {FENCE_LOCKS_MAX}; use fewer")));
    }
    Ok(())
}

fn check_transaction(transaction: &Transaction) -> Result<(), Malformed> {
    transaction.check().map_err(|error| malformed(error.to_string()))?;
    transaction.conditions.iter().try_for_each(|(_, condition)| check_condition(condition))?;
    // Each may get a copy of the outcome.
    if [&transaction.then, &transaction.otherwise]
        .iter()
        .any(|steps| steps.iter().filter(|it| it.is_once()).count() > 2)
    {
        return Err(malformed("a branch has more than two edits `once`"));
    }
    for step in transaction.then.iter().chain(&transaction.otherwise) {
        if let TransactionOperation::Edit { condition, edit, .. } = step {
            check_condition(condition)?;
            edit.lifetime().map_or(Ok(()), check_lifetime)?;
            check_once(step.key(), edit)?;
        }
    }
    Ok(())
}

fn check_once(key: &[u8], edit: &Edit) -> Result<(), Malformed> {
    match edit {
        Edit::Once { value, .. } if idempotency::is_record(key) && value.len() <= idempotency::VALUE_BYTES_MAX => {
            Ok(())
        }
        Edit::Once { .. } => Err(malformed("the edit `once` is only for the short records of idempotency keys")),
        Edit::UnlessHash(edit) if matches!(**edit, Edit::Once { .. }) => {
            Err(malformed("`once` takes no `unless_hash`"))
        }
        _ => Ok(()),
    }
}

fn check_ranges(ranges: &[ListedRange]) -> Result<(), Malformed> {
    if ranges.len() > TRANSACTION_RANGES_MAX {
        let count = ranges.len();
        return Err(malformed(format!(
            "the transaction has {count} lists, the limit is {TRANSACTION_RANGES_MAX}; split it"
        )));
    }
    ranges.iter().try_for_each(|listed| check_range(&listed.range))
}

pub fn fence_to_wire(fence: &Fence) -> v1::Fence {
    let others = fence.others.iter().map(|token| token.0).collect();
    v1::Fence { name: String::from_utf8_lossy(&fence.name).into_owned(), token: fence.token.0, others }
}

/// # Errors
/// [`Malformed`] unless the name has 1 to 255 bytes and the token is nonzero.
pub fn fence_from_wire(fence: v1::Fence) -> Result<Fence, Malformed> {
    let others = fence.others.into_iter().map(FencingToken).collect();
    let fence = Fence { name: fence.name.into(), token: FencingToken(fence.token), others };
    check_fence(&fence).map(|()| fence)
}

/// A client's request, with all limits checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientOperation {
    /// Reads a key.
    Get(Bytes),
    /// Writes a key. The ID and the timestamp identify retries.
    Mutate(Mutation, RequestId, Stamp),
    /// Changes or reads several keys atomically. The ID and the timestamp identify retries. P76 (ranges in transactions): it is
    /// one more condition that the ranges are unchanged. A transaction with ranges is all or nothing.
    Transact(Box<Transaction>, OnFailure, LogOutcome, Vec<ListedRange>, Option<types::Rank>, RequestId, Stamp),
    /// Reads several keys of one partition at the same instant. There is at least one key.
    Collect(Vec<Bytes>),
    /// Reads a page of each of one or more partitions.
    ReadRange(Box<RangeRead>),
}

/// P71 (settled retries): when a transaction's outcome goes into the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogOutcome {
    #[default]
    IfChanged,
    /// For a retry after a lost answer.
    Always,
}

impl ClientOperation {
    /// The partition whose primary handles the request.
    pub fn partition(&self, count: PartitionCount) -> PartitionId {
        match self {
            ClientOperation::Get(key) => count.partition_of(key),
            ClientOperation::Mutate(mutation, ..) => count.partition_of(&mutation.key),
            ClientOperation::Transact(transaction, ..) => {
                count.partition_of(transaction.first_key().expect("checked when the request arrived"))
            }
            ClientOperation::Collect(keys) => {
                count.partition_of(keys.first().expect("checked when the request arrived"))
            }
            ClientOperation::ReadRange(read) => read.partitions.first().expect("checked when the request arrived").0,
        }
    }

    /// What the request does, as far as permissions are concerned.
    pub fn actions(&self) -> impl Iterator<Item = Action<'_>> {
        let main = match self {
            ClientOperation::Get(key) => Action::Read(key),
            ClientOperation::Mutate(mutation, ..) => Action::Mutate(mutation),
            ClientOperation::Transact(transaction, ..) => Action::Transact(transaction),
            ClientOperation::Collect(keys) => Action::Collect(keys),
            ClientOperation::ReadRange(read) => read.action(),
        };
        std::iter::once(main).chain(self.ranges().iter().map(|listed| Action::Read(&listed.range.prefix)))
    }

    /// The ranges on which a transaction depends.
    pub fn ranges(&self) -> &[ListedRange] {
        if let ClientOperation::Transact(_, _, _, ranges, ..) = self { ranges } else { &[] }
    }

    /// P113 (idempotency keys): whether it creates records.
    pub fn is_once(&self) -> bool {
        matches!(self, ClientOperation::Transact(it, ..) if it.operations().any(TransactionOperation::is_once))
    }

    /// Whether the request may change data.
    pub fn changes(&self) -> bool {
        match self {
            Self::Get(_) | Self::Collect(_) | Self::ReadRange(_) => false,
            ClientOperation::Mutate(..) => true,
            ClientOperation::Transact(transaction, ..) => !transaction.is_read_only(),
        }
    }

    /// As [`RangeRead::partitions`], if it reads a range.
    pub fn partitions_of_range(&self) -> &[(PartitionId, Seq)] {
        if let ClientOperation::ReadRange(read) = self { &read.partitions } else { &[] }
    }

    /// P71 (settled retries): an attempt may have taken effect, so the next ones must settle whether it did.
    pub fn answer_was_lost(&mut self) {
        if let ClientOperation::Transact(_, _, log, ..) = self {
            *log = LogOutcome::Always;
        }
    }

    /// The size of what the request writes and compares, about.
    pub fn bytes(&self) -> usize {
        let tokens = self.fence().map_or(0, |fence| size_of_val(fence.others.as_slice()));
        tokens
            + match self {
                Self::Get(_) | Self::Collect(_) | Self::ReadRange(_) => 0,
                ClientOperation::Mutate(mutation, ..) => {
                    mutation.key.len() + mutation.kind.value().map_or(0, Bytes::len)
                }
                ClientOperation::Transact(transaction, ..) => transaction.bytes(),
            }
    }

    /// By what to multiply the usual time for an attempt.
    pub fn time_factor(&self) -> u32 {
        let ClientOperation::Transact(transaction, ..) = self else { return 1 };
        types::limits::transaction_time_factor(transaction.steps(), transaction.bytes())
    }

    /// The fencing token, if the request has one.
    pub fn fence(&self) -> Option<&Fence> {
        match self {
            Self::Get(_) | Self::Collect(_) | Self::ReadRange(_) => None,
            ClientOperation::Mutate(mutation, ..) => mutation.fence.as_ref(),
            ClientOperation::Transact(transaction, ..) => transaction.fence.as_ref(),
        }
    }

    /// P28 (request IDs): the client's timestamp; reads have none.
    pub fn stamp(&self) -> Option<Stamp> {
        match self {
            Self::Get(_) | Self::Collect(_) | Self::ReadRange(_) => None,
            ClientOperation::Mutate(_, _, stamp) | ClientOperation::Transact(.., stamp) => Some(*stamp),
        }
    }

    /// For an operation that was made in this process. [`ClientOperation::from_wire`] checks the same.
    ///
    /// # Errors
    /// [`Malformed`] if a limit is exceeded.
    pub fn check(&self) -> Result<(), Malformed> {
        self.fence().map_or(Ok(()), check_fence)?;
        check_ranges(self.ranges())?;
        match self {
            ClientOperation::Get(key) => check_key(key),
            ClientOperation::Transact(transaction, ..) => check_transaction(transaction),
            ClientOperation::Mutate(Mutation { key, kind, condition, .. }, ..) => {
                check_key(key)?;
                kind.value().map_or(Ok(()), |value| check_value(value))?;
                check_condition(condition)?;
                if let MutationKind::PutExpiring { lifetime, .. } = kind { check_lifetime(*lifetime) } else { Ok(()) }
            }
            ClientOperation::Collect(keys) => {
                let bytes: usize = keys.iter().map(Bytes::len).sum();
                if keys.is_empty() || keys.len() > TRANSACTION_KEYS_MAX || bytes > TRANSACTION_BYTES_MAX {
                    return Err(malformed(format!(
                        "a multi-key read needs 1 to {TRANSACTION_KEYS_MAX} keys, of at most {TRANSACTION_BYTES_MAX} bytes together"
                    )));
                }
                keys.iter().try_for_each(|key| check_key(key))
            }
            ClientOperation::ReadRange(read) => read.check(),
        }
    }

    fn request_id(id: RequestId, stamp: Stamp) -> Option<v1::RequestId> {
        Some(v1::RequestId { client: id.client, counter: id.counter, stamp: stamp.0 })
    }

    pub fn to_wire(&self) -> v1::request::Operation {
        match self.clone() {
            ClientOperation::Get(key) => v1::request::Operation::Get(v1::Get { key }),
            ClientOperation::Mutate(Mutation { key, kind, condition, fence }, id, stamp) => {
                let fence = fence.as_ref().map(fence_to_wire);
                let condition = (condition != Condition::None).then(|| condition.into());
                let request = Self::request_id(id, stamp);
                match kind {
                    MutationKind::Put(value) => {
                        let (ttl_ms, lease) = (0, 0);
                        v1::request::Operation::Put(v1::Put { key, value, condition, request, fence, ttl_ms, lease })
                    }
                    MutationKind::PutExpiring { value, lifetime } => {
                        let (ttl_ms, lease) = lifetime_to_wire(Some(lifetime));
                        v1::request::Operation::Put(v1::Put { key, value, condition, request, fence, ttl_ms, lease })
                    }
                    MutationKind::Delete => {
                        v1::request::Operation::Delete(v1::Delete { key, condition, request, fence })
                    }
                }
            }
            ClientOperation::Transact(transaction, on_failure, log, ranges, rank, id, stamp) => {
                let (request, log_outcome) = (Self::request_id(id, stamp), log == LogOutcome::Always);
                let transact =
                    v1::Transact { request, log_outcome, rank: rank.map(Into::into), ..(*transaction).into() };
                match on_failure {
                    _ if !ranges.is_empty() => v1::request::Operation::TransactWithRanges(v1::TransactWithRanges {
                        transact: Some(transact),
                        ranges: ranges.into_iter().map(Into::into).collect(),
                    }),
                    OnFailure::Continue => v1::request::Operation::Transact(transact),
                    OnFailure::Cancel => v1::request::Operation::TransactAllOrNothing(transact),
                }
            }
            ClientOperation::Collect(keys) => v1::request::Operation::Collect(v1::Collect { keys }),
            ClientOperation::ReadRange(read) => v1::request::Operation::ReadRange((*read).into()),
        }
    }

    /// # Errors
    /// [`Malformed`] if a part is missing or a limit is exceeded.
    pub fn from_wire(operation: Option<v1::request::Operation>) -> Result<ClientOperation, Malformed> {
        use v1::request::Operation as Wire;
        let identity = |request: Option<v1::RequestId>| {
            let request = required(request, "the request ID")?;
            Ok((RequestId { client: request.client, counter: request.counter }, Stamp(request.stamp)))
        };
        let transaction = |transact: v1::Transact, on_failure, ranges| {
            let (id, stamp) = identity(transact.request)?;
            let log = if transact.log_outcome { LogOutcome::Always } else { LogOutcome::IfChanged };
            let rank = transact.rank.map(Into::into);
            Ok(ClientOperation::Transact(Box::new(transact.try_into()?), on_failure, log, ranges, rank, id, stamp))
        };
        let operation = match required(operation, "the operation")? {
            Wire::Transact(transact) => return transaction(transact, OnFailure::Continue, Vec::new()),
            Wire::TransactAllOrNothing(transact) => return transaction(transact, OnFailure::Cancel, Vec::new()),
            Wire::TransactWithRanges(v1::TransactWithRanges { transact, ranges }) => {
                let ranges: Vec<_> = ranges.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
                check_ranges(&ranges)?;
                return transaction(required(transact, "the transaction")?, OnFailure::Cancel, ranges);
            }
            Wire::ReadRange(read) => ClientOperation::ReadRange(Box::new(read.try_into()?)),
            Wire::Collect(collect) => ClientOperation::Collect(collect.keys),
            Wire::Get(get) => ClientOperation::Get(get.key),
            Wire::Scan(scan) => ClientOperation::ReadRange(Box::new(scan.into())),
            Wire::Put(put) => {
                let condition = condition_from_wire(put.condition)?;
                let (id, stamp) = identity(put.request)?;
                let lifetime = match (put.ttl_ms, put.lease) {
                    (0, 0) => None,
                    (ttl_ms, 0) => Some(Lifetime::Milliseconds(ttl_ms)),
                    (0, lease) => Some(Lifetime::Lease(LeaseId(lease))),
                    _ => return Err(malformed("a value can have a time to live or a lease, not both")),
                };
                let value = put.value;
                let kind = match lifetime {
                    None => MutationKind::Put(value),
                    Some(lifetime) => MutationKind::PutExpiring { value, lifetime },
                };
                let fence = put.fence.map(fence_from_wire).transpose()?;
                let mutation = Mutation { key: put.key, kind, condition, fence };
                ClientOperation::Mutate(mutation, id, stamp)
            }
            Wire::Delete(delete) => {
                let condition = condition_from_wire(delete.condition)?;
                let (id, stamp) = identity(delete.request)?;
                let fence = delete.fence.map(fence_from_wire).transpose()?;
                let mutation = Mutation { key: delete.key, kind: MutationKind::Delete, condition, fence };
                ClientOperation::Mutate(mutation, id, stamp)
            }
        };
        operation.check().map(|()| operation)
    }
}
