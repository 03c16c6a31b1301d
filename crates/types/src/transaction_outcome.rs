//! The answer to a transaction, and its encoding for the log and for the memory of answered requests.

use crate::edit::EditError;
use crate::encoding::{MalformedBatch, put_varint, take_bytes, take_varint};
use crate::expiry::Lifetime;
use crate::ids::Seq;
use crate::record::Record;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The result of one operation.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum OperationResult {
    /// The value was set.
    Put {
        /// The key's new version, if the home wrote it. Other partitions write after the answer has been sent.
        version: Option<Seq>,
        /// Whether the key existed before.
        replaced: bool,
    },
    /// The key was deleted.
    Deleted {
        /// Whether the key existed before.
        existed: bool,
    },
    /// The value that the key had before the transaction.
    Found(Record),
    /// The key did not exist before the transaction, or does not exist when it is inspected.
    NotFound,
    /// An edit has changed the key.
    Edited {
        /// The length of the new value.
        length: u64,
        /// After an addition: the sum. After other edits of a hash: how many fields were added or deleted, in decimal.
        sum: Option<Bytes>,
    },
    /// An edit had nothing to do, or its own condition does not hold.
    Skipped,
    /// An edit can't be applied to the key's value.
    Refused(EditError),
    /// The key exists when it is inspected.
    Inspected {
        /// The length of its value.
        length: u64,
        /// As much of its value as was wanted.
        value: Option<Bytes>,
        /// Its lifetime, unless it lives forever.
        lifetime: Option<Lifetime>,
    },
}

impl OperationResult {
    /// Whether the operation has changed its key.
    pub fn has_changed(&self) -> bool {
        use OperationResult::{Deleted, Edited, Put};
        matches!(self, Put { .. } | Deleted { existed: true } | Edited { .. })
    }

    /// The size of the value that the result contains.
    pub fn value_bytes(&self) -> usize {
        match self {
            OperationResult::Found(record) => record.value.len(),
            OperationResult::Edited { sum: Some(value), .. }
            | OperationResult::Inspected { value: Some(value), .. } => value.len(),
            _ => 0,
        }
    }
}

/// The answer to a transaction that took effect. A retry gets the same answer.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct TransactionOutcome {
    /// Whether all conditions held, so that `then` was carried out.
    pub succeeded: bool,
    /// The results of the branch's operations, in the same order.
    pub results: Vec<OperationResult>,
}

impl TransactionOutcome {
    /// Encodes the outcome for the log and for the memory of answered requests.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(u8::from(self.succeeded));
        put_varint(&mut out, self.results.len() as u64);
        for result in &self.results {
            match result {
                OperationResult::Put { version, replaced } => {
                    out.put_u8(u8::from(*replaced));
                    put_varint(&mut out, version.map_or(0, |version| version.0));
                }
                OperationResult::Deleted { existed } => out.put_u8(2 + u8::from(*existed)),
                OperationResult::Found(record) => {
                    out.put_u8(4);
                    put_varint(&mut out, record.seq.0);
                    put_varint(&mut out, record.value.len() as u64);
                    out.put_slice(&record.value);
                }
                OperationResult::NotFound => out.put_u8(5),
                OperationResult::Edited { length, sum } => {
                    out.put_u8(6);
                    put_varint(&mut out, *length);
                    put_optional(&mut out, sum.as_ref());
                }
                OperationResult::Skipped => out.put_u8(7),
                OperationResult::Refused(error) => {
                    out.put_u8(8);
                    out.put_u8(error.number());
                }
                OperationResult::Inspected { length, value, lifetime } => {
                    out.put_u8(9 + u8::from(lifetime.is_some()));
                    put_varint(&mut out, *length);
                    put_optional(&mut out, value.as_ref());
                    if let Some(lifetime) = lifetime {
                        lifetime.encode(&mut out);
                    }
                }
            }
        }
        out.freeze()
    }

    /// Decodes what [`TransactionOutcome::encode`] wrote.
    ///
    /// # Errors
    /// [`MalformedBatch`] for anything else. No input causes a panic.
    pub fn decode(mut input: Bytes) -> Result<TransactionOutcome, MalformedBatch> {
        let input = &mut input;
        let byte = |input: &mut Bytes| input.try_get_u8().map_err(|_| MalformedBatch("an outcome ends too early"));
        let succeeded = byte(input)? == 1;
        let count = take_varint(input)?;
        let mut results = Vec::new();
        for _ in 0..count {
            results.push(match byte(input)? {
                replaced @ (0 | 1) => {
                    let version = take_varint(input)?;
                    OperationResult::Put { version: (version > 0).then_some(Seq(version)), replaced: replaced == 1 }
                }
                existed @ (2 | 3) => OperationResult::Deleted { existed: existed == 3 },
                4 => {
                    let seq = Seq(take_varint(input)?);
                    let bytes = take_varint(input)?;
                    OperationResult::Found(Record { seq, value: take_bytes(input, bytes)? })
                }
                5 => OperationResult::NotFound,
                6 => OperationResult::Edited { length: take_varint(input)?, sum: take_optional(input)? },
                7 => OperationResult::Skipped,
                8 => OperationResult::Refused(
                    EditError::from_number(byte(input)?).ok_or(MalformedBatch("unknown reason to refuse an edit"))?,
                ),
                limited @ (9 | 10) => OperationResult::Inspected {
                    length: take_varint(input)?,
                    value: take_optional(input)?,
                    lifetime: if limited == 10 { Some(Lifetime::decode(input)?) } else { None },
                },
                _ => return Err(MalformedBatch("unknown result of an operation")),
            });
        }
        if input.has_remaining() {
            return Err(MalformedBatch("bytes after an outcome's end"));
        }
        Ok(TransactionOutcome { succeeded, results })
    }
}

/// Writes the length increased by one, and the value; or 0 if there is none.
fn put_optional(out: &mut BytesMut, value: Option<&Bytes>) {
    put_varint(out, value.map_or(0, |value| value.len() as u64 + 1));
    out.put_slice(value.map_or(&[], |value| value));
}

fn take_optional(input: &mut Bytes) -> Result<Option<Bytes>, MalformedBatch> {
    match take_varint(input)? {
        0 => Ok(None),
        bytes => take_bytes(input, bytes - 1).map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::LeaseId;
    use proptest::prelude::*;

    proptest! {
        /// Guards against an encoder and a decoder that disagree, and against a truncated outcome that decodes.
        #[test]
        fn an_encoded_outcome_decodes_to_the_same_outcome(succeeded: bool, kinds in proptest::collection::vec((0u8..12, 1u64..9), 0..9)) {
            let results = kinds.iter().map(|(kind, seq)| {
                let bytes = || Bytes::from(vec![7; *seq as usize - 1]);
                match kind {
                    0 => OperationResult::Put { version: None, replaced: true },
                    1 => OperationResult::Put { version: Some(Seq(*seq)), replaced: false },
                    2 => OperationResult::Deleted { existed: seq % 2 == 0 },
                    3 => OperationResult::Found(Record { seq: Seq(*seq), value: bytes() }),
                    4 => OperationResult::Edited { length: *seq, sum: Some(bytes()) },
                    5 => OperationResult::Edited { length: *seq, sum: None },
                    6 => OperationResult::Skipped,
                    7 => OperationResult::Refused(EditError::Overflow),
                    8 => OperationResult::Inspected { length: *seq, value: Some(bytes()), lifetime: None },
                    9 => {
                        let lifetime = Some(Lifetime::until(*seq << 45));
                        OperationResult::Inspected { length: *seq, value: None, lifetime }
                    }
                    10 => {
                        let lifetime = Some(Lifetime::Lease(LeaseId(*seq)));
                        OperationResult::Inspected { length: *seq, value: Some(bytes()), lifetime }
                    }
                    _ => OperationResult::NotFound,
                }
            });
            let outcome = TransactionOutcome { succeeded, results: results.collect() };
            let bytes = outcome.encode();
            prop_assert_eq!(TransactionOutcome::decode(bytes.clone()), Ok(outcome));
            for cut in 0..bytes.len() {
                prop_assert!(TransactionOutcome::decode(bytes.slice(..cut)).is_err());
            }
        }
    }
}
