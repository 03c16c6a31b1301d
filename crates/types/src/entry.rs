//! Log entries. An entry is a batch of changes that the primary has already decided; replicas only apply it.
//!
//! The primary encodes a batch once. The log on disk, every message, and the keys and values of the state share those
//! bytes. The layout, with integers as LEB128 varints:
//!
//! ```text
//! version u8 = 1
//! flags u8                        bit 0: request, bit 1: forgotten_before, bit 2: transaction
//! [request: client, counter, stamp, version, replaced u8]
//! [forgotten_before]
//! [transaction: length, outcome]
//! count, then per change: kind u8, key length, key, value length + 1 or 0 for a delete, value
//! ```

use crate::encoding::{MalformedBatch, put_varint, take_varint};
use crate::encoding::{take_byte, take_bytes, varint_bytes};
use crate::ids::{Seq, Term};
use crate::limits::RECORD_NAME_BYTES_MAX;
use crate::record::{RecordKey, RecordKind};
use crate::request::{RequestId, Stamp, WriteOutcome};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Term and seq of an entry. They are compared by term, then by seq, so the larger id is the more advanced end of a
/// log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct EntryId {
    /// The term of the primary that appended the entry.
    pub term: Term,
    /// The entry's position in the log.
    pub seq: Seq,
}

impl EntryId {
    /// The end of an empty log; smaller than the id of any entry.
    pub const ZERO: EntryId = EntryId { term: Term(0), seq: Seq(0) };
}

impl fmt::Debug for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.term, self.seq)
    }
}

/// An entry of a partition's log.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The entry's term and seq.
    pub id: EntryId,
    /// The encoded [`Batch`]; it has been checked to decode.
    pub payload: Bytes,
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}({}B)", self.id, self.payload.len())
    }
}

/// A change of one record.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Change {
    /// The record's full name.
    pub key: RecordKey,
    /// The new value, or `None` to delete the record.
    pub value: Option<Bytes>,
}

/// P28 (request IDs): a finished request with its answer, remembered so that a retry gets the same answer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Remembered {
    /// The ID that a retry repeats.
    pub id: RequestId,
    /// The client's timestamp; it decides when the request is forgotten.
    pub stamp: Stamp,
    /// The answer.
    pub outcome: WriteOutcome,
}

/// The contents of a log entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Batch {
    /// The changes to apply, at most one per record.
    pub changes: Vec<Change>,
    /// The client request that this entry carries out, if any.
    pub request: Option<Remembered>,
    /// P28 (request IDs): from this entry on, the partition rejects requests with an older timestamp and forgets their
    /// answers.
    pub forgotten_before: Option<Stamp>,
    /// If the request is a transaction: its encoded [`crate::TransactionOutcome`].
    pub transaction: Option<Bytes>,
}

const VERSION: u8 = 1;
const HAS_REQUEST: u8 = 1;
const HAS_FORGOTTEN: u8 = 2;
const HAS_TRANSACTION: u8 = 4;

impl Batch {
    /// Encodes the batch in the layout described in this module's documentation.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.encoded_bytes());
        out.put_u8(VERSION);
        let flags = if self.request.is_some() { HAS_REQUEST } else { 0 }
            | if self.forgotten_before.is_some() { HAS_FORGOTTEN } else { 0 }
            | if self.transaction.is_some() { HAS_TRANSACTION } else { 0 };
        out.put_u8(flags);
        if let Some(request) = &self.request {
            put_varint(&mut out, request.id.client);
            put_varint(&mut out, request.id.counter);
            put_varint(&mut out, request.stamp.0);
            put_varint(&mut out, request.outcome.version.0);
            out.put_u8(u8::from(request.outcome.replaced));
        }
        if let Some(stamp) = self.forgotten_before {
            put_varint(&mut out, stamp.0);
        }
        if let Some(outcome) = &self.transaction {
            put_varint(&mut out, outcome.len() as u64);
            out.put_slice(outcome);
        }
        put_varint(&mut out, self.changes.len() as u64);
        for change in &self.changes {
            out.put_u8(change.key.kind as u8);
            put_varint(&mut out, change.key.name.len() as u64);
            out.put_slice(&change.key.name);
            match &change.value {
                None => put_varint(&mut out, 0),
                Some(value) => {
                    put_varint(&mut out, value.len() as u64 + 1);
                    out.put_slice(value);
                }
            }
        }
        debug_assert_eq!(out.len(), self.encoded_bytes());
        out.freeze()
    }

    /// Exact, because the log keeps the payload with all its spare capacity.
    fn encoded_bytes(&self) -> usize {
        let with_length = |bytes: &Bytes| varint_bytes(bytes.len() as u64) + bytes.len();
        let request = self.request.as_ref().map_or(0, |Remembered { id, stamp, outcome }| {
            [id.client, id.counter, stamp.0, outcome.version.0].map(varint_bytes).iter().sum::<usize>()
                + size_of::<bool>()
        });
        let changes = self.changes.iter().map(|Change { key, value }| {
            let value = value.as_ref().map_or(1, |value| varint_bytes(value.len() as u64 + 1) + value.len());
            size_of::<RecordKind>() + with_length(&key.name) + value
        });
        let version_and_flags = 2;
        version_and_flags
            + request
            + self.forgotten_before.map_or(0, |stamp| varint_bytes(stamp.0))
            + self.transaction.as_ref().map_or(0, with_length)
            + varint_bytes(self.changes.len() as u64)
            + changes.sum::<usize>()
    }

    /// Encodes the batch, and lets its keys and values share the memory of the result, as if they were decoded from it.
    pub fn encode_shared(&mut self) -> Bytes {
        let payload = self.encode();
        // The changes are at the end of the payload.
        let mut end = payload.len();
        for Change { key, value } in self.changes.iter_mut().rev() {
            let mut value_length = 0;
            if let Some(value) = value {
                end = share_end(value, &payload, end);
                value_length = value.len() as u64 + 1;
            }
            end -= varint_bytes(value_length);
            end = share_end(&mut key.name, &payload, end);
            end -= varint_bytes(key.name.len() as u64) + size_of::<RecordKind>();
        }
        payload
    }

    /// Decodes a batch. Its keys and values share the memory of `payload`.
    ///
    /// # Errors
    /// [`MalformedBatch`] if the bytes are not a complete batch. No input causes a panic.
    pub fn decode(payload: &Bytes) -> Result<Batch, MalformedBatch> {
        let mut input = payload.clone();
        if take_byte(&mut input)? != VERSION {
            return Err(MalformedBatch("unknown version"));
        }
        let flags = take_byte(&mut input)?;
        if flags & !(HAS_REQUEST | HAS_FORGOTTEN | HAS_TRANSACTION) != 0 {
            return Err(MalformedBatch("unknown flags"));
        }
        let request = if flags & HAS_REQUEST != 0 {
            let id = RequestId { client: take_varint(&mut input)?, counter: take_varint(&mut input)? };
            let stamp = Stamp(take_varint(&mut input)?);
            let version = Seq(take_varint(&mut input)?);
            let replaced = match take_byte(&mut input)? {
                0 => false,
                1 => true,
                _ => return Err(MalformedBatch("replaced is neither 0 nor 1")),
            };
            Some(Remembered { id, stamp, outcome: WriteOutcome { version, replaced } })
        } else {
            None
        };
        let forgotten_before = if flags & HAS_FORGOTTEN != 0 { Some(Stamp(take_varint(&mut input)?)) } else { None };
        let transaction = if flags & HAS_TRANSACTION != 0 {
            let bytes = take_varint(&mut input)?;
            Some(take_bytes(&mut input, bytes)?)
        } else {
            None
        };
        let count = take_varint(&mut input)?;
        let mut changes = Vec::new();
        for _ in 0..count {
            let kind = RecordKind::from_number(take_byte(&mut input)?).ok_or(MalformedBatch("unknown record kind"))?;
            let key_bytes = take_varint(&mut input)?;
            // No store could apply the entry, so every replica that has it would end, again at each start.
            if key_bytes > RECORD_NAME_BYTES_MAX as u64 {
                return Err(MalformedBatch("a name is too long"));
            }
            let name = take_bytes(&mut input, key_bytes)?;
            let value = match take_varint(&mut input)? {
                0 => None,
                bytes => Some(take_bytes(&mut input, bytes - 1)?),
            };
            changes.push(Change { key: RecordKey { kind, name }, value });
        }
        if input.has_remaining() {
            return Err(MalformedBatch("bytes after the end"));
        }
        Ok(Batch { changes, request, forgotten_before, transaction })
    }
}

/// Replaces `bytes` by the equal part of `payload` that ends at `end`. Returns where that part starts.
fn share_end(bytes: &mut Bytes, payload: &Bytes, end: usize) -> usize {
    let start = end - bytes.len();
    *bytes = payload.slice(start..end);
    start
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn batches() -> impl Strategy<Value = Batch> {
        let bytes = || proptest::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from);
        let change = (any::<bool>(), bytes(), proptest::option::of(bytes())).prop_map(|(user, name, value)| Change {
            key: RecordKey { kind: if user { RecordKind::User } else { RecordKind::Requests }, name },
            value,
        });
        let request =
            (any::<[u64; 4]>(), any::<bool>()).prop_map(|([client, counter, stamp, seq], replaced)| Remembered {
                id: RequestId { client, counter },
                stamp: Stamp(stamp),
                outcome: WriteOutcome { version: Seq(seq), replaced },
            });
        (
            proptest::collection::vec(change, 0..5),
            proptest::option::of(request),
            proptest::option::of(any::<u64>().prop_map(Stamp)),
            proptest::option::of(bytes()),
        )
            .prop_map(|(changes, request, forgotten_before, transaction)| Batch {
                changes,
                request,
                forgotten_before,
                transaction,
            })
    }

    proptest! {
        /// Guards against an encoder and a decoder that disagree.
        #[test]
        fn an_encoded_batch_decodes_to_the_same_batch(batch in batches()) {
            prop_assert_eq!(Batch::decode(&batch.encode()), Ok(batch));
        }

        /// Guards against keys and values that change, or keep other memory in use, when a batch is encoded.
        #[test]
        fn an_encoded_batch_can_share_the_memory(mut batch in batches()) {
            let original = batch.clone();
            let payload = batch.encode_shared();
            prop_assert_eq!(&payload, &original.encode());
            prop_assert_eq!(&batch, &original);
            let keys = batch.changes.iter().map(|change| &change.key.name);
            for bytes in keys.chain(batch.changes.iter().filter_map(|change| change.value.as_ref())) {
                prop_assert!(bytes.is_empty() || payload.as_ptr_range().contains(&bytes.as_ptr()));
            }
        }

        /// Guards against a panic or a huge allocation on garbage.
        #[test]
        fn garbage_never_causes_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            let mut payload = vec![VERSION];
            payload.extend(bytes);
            // The result does not matter, only that there is one.
            let _ = Batch::decode(&Bytes::from(payload));
        }

        /// Guards against an entry that no store can apply.
        #[test]
        fn a_long_name_is_refused(name_bytes in RECORD_NAME_BYTES_MAX - 2..RECORD_NAME_BYTES_MAX + 3) {
            let key = RecordKey { kind: RecordKind::User, name: Bytes::from(vec![b'k'; name_bytes]) };
            let batch = Batch { changes: vec![Change { key, value: None }], ..Batch::default() };
            prop_assert_eq!(Batch::decode(&batch.encode()).is_ok(), name_bytes <= RECORD_NAME_BYTES_MAX);
        }

        /// Guards against a truncated batch that decodes.
        #[test]
        fn a_truncated_batch_is_rejected(batch in batches(), cut in any::<prop::sample::Index>()) {
            let whole = batch.encode();
            let cut = cut.index(whole.len());
            prop_assert!(Batch::decode(&whole.slice(..cut)).is_err());
        }
    }
}
