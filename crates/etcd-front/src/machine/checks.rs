//! Checks of requests that don't depend on the state, and whether a transaction may write or scan.

use crate::api::compare::{CompareResult, CompareTarget};
use crate::api::range_request::{SortOrder, SortTarget};
use crate::api::request_op::Request;
use crate::api::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use crate::refusal::Refusal;
use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use std::collections::BTreeSet;

/// etcd's default for `--max-txn-ops`.
const OPERATIONS_MAX: usize = 128;
/// The most comparisons and operations in a transaction and all nested ones, and how deep these may be nested.
const PARTS_MAX: usize = 4096;
const DEPTH_MAX: usize = 32;
/// etcd's default for `--max-request-bytes`.
pub(crate) const REQUEST_BYTES_MAX: usize = 3 << 19;
/// etcd counts this much for the envelope of a write.
const ENVELOPE_BYTES: usize = 17;

fn require(holds: bool, otherwise: Refusal) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(otherwise) }
}

pub(crate) fn write_size(request: &impl prost::Message) -> Result<(), Refusal> {
    require(request.encoded_len() + ENVELOPE_BYTES <= REQUEST_BYTES_MAX, Refusal::RequestTooLarge)
}

pub(crate) fn range(request: &RangeRequest) -> Result<(), Refusal> {
    require(!request.key.is_empty(), Refusal::EmptyKey)?;
    let is_known = SortOrder::try_from(request.sort_order).is_ok() && SortTarget::try_from(request.sort_target).is_ok();
    require(is_known, Refusal::InvalidSort)
}

pub(crate) fn put(request: &PutRequest) -> Result<(), Refusal> {
    require(!request.key.is_empty(), Refusal::EmptyKey)?;
    require(!request.ignore_value || request.value.is_empty(), Refusal::ValueProvided)?;
    require(!request.ignore_lease || request.lease == 0, Refusal::LeaseProvided)
}

pub(crate) fn delete(request: &DeleteRangeRequest) -> Result<(), Refusal> {
    require(!request.key.is_empty(), Refusal::EmptyKey)
}

pub(crate) fn transaction(request: &TxnRequest) -> Result<(), Refusal> {
    operations(request, OPERATIONS_MAX)?;
    Written::by(&request.success)?;
    Written::by(&request.failure)?;
    Ok(())
}

/// Nested transactions get what their parent leaves of the limit.
fn operations(request: &TxnRequest, count_max: usize) -> Result<(), Refusal> {
    let count = request.compare.len().max(request.success.len()).max(request.failure.len());
    require(count <= count_max, Refusal::TooManyOperations)?;
    for compare in &request.compare {
        require(!compare.key.is_empty(), Refusal::EmptyKey)?;
        if CompareResult::try_from(compare.result).is_err() || CompareTarget::try_from(compare.target).is_err() {
            return Err(Refusal::malformed("a comparison has an unknown result or target"));
        }
    }
    request.success.iter().chain(&request.failure).try_for_each(|operation| match &operation.request {
        Some(Request::RequestRange(inner)) => range(inner),
        Some(Request::RequestPut(inner)) => put(inner),
        Some(Request::RequestDeleteRange(inner)) => delete(inner),
        Some(Request::RequestTxn(inner)) => operations(inner, count_max - count),
        None => Err(Refusal::KeyNotFound),
    })
}

/// What one branch of a transaction may write. It must not put a key that it also puts or deletes elsewhere.
#[derive(Default)]
struct Written<'a> {
    puts: BTreeSet<&'a Bytes>,
    deletes: Vec<&'a DeleteRangeRequest>,
}

impl<'a> Written<'a> {
    /// Looks at deletes, nested transactions and puts in this order, as etcd does. Like etcd, it misses a put in one nested
    /// transaction and a delete in a later one.
    fn by(branch: &'a [RequestOp]) -> Result<Written<'a>, Refusal> {
        let requests = || branch.iter().filter_map(|operation| operation.request.as_ref());
        let mut written = Written::default();
        for request in requests() {
            if let Request::RequestDeleteRange(delete) = request {
                written.deletes.push(delete);
            }
        }
        for request in requests() {
            if let Request::RequestTxn(nested) = request {
                let then = Written::by(&nested.success)?;
                let otherwise = Written::by(&nested.failure)?;
                for key in then.puts.union(&otherwise.puts) {
                    written.put(key)?;
                }
                written.deletes.extend(then.deletes.into_iter().chain(otherwise.deletes));
            }
        }
        for request in requests() {
            if let Request::RequestPut(put) = request {
                written.put(&put.key)?;
            }
        }
        Ok(written)
    }

    /// etcd takes the end `\0` literally here, so a delete up to the last key conflicts with no later key.
    fn put(&mut self, key: &'a Bytes) -> Result<(), Refusal> {
        let covers = |delete: &&DeleteRangeRequest| {
            if delete.range_end.is_empty() {
                delete.key == key
            } else {
                (&delete.key..&delete.range_end).contains(&key)
            }
        };
        require(!self.deletes.iter().any(covers) && self.puts.insert(key), Refusal::DuplicateKey)
    }
}

/// What a request may do, in any branch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Shape {
    pub(crate) writes: bool,
    /// It looks at a range of keys, which can take long.
    pub(crate) scans: bool,
}

impl Shape {
    pub(crate) fn of(transaction: &TxnRequest) -> Shape {
        let scans = transaction.compare.iter().any(|compare| !compare.range_end.is_empty());
        let mut shape = Shape { writes: false, scans };
        for operation in transaction.success.iter().chain(&transaction.failure) {
            let part = match &operation.request {
                Some(Request::RequestRange(range)) => Shape { writes: false, scans: !range.range_end.is_empty() },
                Some(Request::RequestPut(_)) => Shape { writes: true, scans: false },
                Some(Request::RequestDeleteRange(delete)) => {
                    Shape { writes: true, scans: !delete.range_end.is_empty() }
                }
                Some(Request::RequestTxn(nested)) => Shape::of(nested),
                None => continue,
            };
            shape.writes |= part.writes;
            shape.scans |= part.scans;
        }
        shape
    }
}

/// Counts the parts of a transaction before it is decoded, because decoding makes an empty part fifty times as large.
pub(crate) fn encoded_transaction(bytes: &[u8]) -> Result<(), Refusal> {
    const BRANCHES: [u32; 2] = [2, 3];
    const NESTED: u32 = 4;
    let mut open = vec![(bytes, 0)];
    let mut parts = 0;
    while let Some((transaction, depth)) = open.pop() {
        for (number, part) in inner_messages(transaction) {
            parts += 1;
            let nested = inner_messages(part).filter(|(inner, _)| BRANCHES.contains(&number) && *inner == NESTED);
            for (_, nested) in nested {
                parts += 1;
                require(parts <= PARTS_MAX && depth < DEPTH_MAX, Refusal::TooManyOperations)?;
                open.push((nested, depth + 1));
            }
            require(parts <= PARTS_MAX, Refusal::TooManyOperations)?;
        }
    }
    Ok(())
}

/// The fields of a message that have a length, with their numbers. Malformed bytes end it; decoding reports them.
fn inner_messages(mut bytes: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        loop {
            let (number, kind) = decode_key(&mut bytes).ok()?;
            if kind == WireType::LengthDelimited {
                let length = prost::decode_length_delimiter(&mut bytes).ok()?;
                return Some((number, bytes.split_off(..length)?));
            }
            skip_field(kind, number, &mut bytes, DecodeContext::default()).ok()?;
        }
    })
}
