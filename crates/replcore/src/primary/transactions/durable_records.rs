//! The hidden records of transactions: what a participant has locked and staged, and what a home has decided.
//!
//! They are part of the partition's log and state, so a new primary finds them. Their encoding, with integers as LEB128
//! varints and lists with their length in front:
//!
//! ```text
//! prepared: version u8 = 2, keys only read, keys that no branch changes, fence (a list of 0 or 1 lock names);
//!           then for each branch a list of: kind u8, key, value length + 1 or 0 for a delete, value
//!           stored records of version 1 have no kinds
//! decision: version u8 = 1, succeeded u8, participants: partition, seq of its prepared record
//! ```

use super::lock_table::LockedKey;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use types::encoding::{put_varint, take_varint};
use types::{Change, MalformedBatch, PartitionId, RecordKey, RecordKind, Seq};

const VERSION: u8 = 1;
/// For prepared records.
const VERSION_WITH_KINDS: u8 = 2;

const UNKNOWN_VERSION: MalformedBatch = MalformedBatch("unknown version of a transaction's record");

/// What a participant has locked and staged for an attempt.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct PreparedRecord {
    /// Keys that are only read.
    pub(super) read: Vec<Bytes>,
    /// The changes if all conditions hold.
    pub(super) then: Vec<Change>,
    /// The changes if a condition does not hold.
    pub(super) otherwise: Vec<Change>,
    /// Keys that a branch writes without changing them, such as a delete of an absent key.
    pub(super) unchanged: Vec<Bytes>,
    /// The lock whose fencing token the transaction has.
    pub(super) fence: Option<Bytes>,
}

impl PreparedRecord {
    pub(super) fn into_branch(self, succeeded: bool) -> Vec<Change> {
        if succeeded { self.then } else { self.otherwise }
    }

    /// Every key that is locked.
    pub(super) fn locked_keys(&self) -> Vec<LockedKey> {
        let mut written: Vec<Bytes> = self.then.iter().chain(&self.otherwise).map(|c| c.key.name.clone()).collect();
        written.extend(self.unchanged.iter().cloned());
        written.sort_unstable();
        written.dedup();
        let read = self.read.iter().map(|key| (key.clone(), false));
        written.into_iter().map(|key| (key, true)).chain(read).collect()
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(VERSION_WITH_KINDS);
        let put_keys = |out: &mut BytesMut, keys: &[Bytes]| {
            put_varint(out, keys.len() as u64);
            keys.iter().for_each(|key| put_bytes(out, key));
        };
        put_keys(&mut out, &self.read);
        put_keys(&mut out, &self.unchanged);
        put_keys(&mut out, self.fence.as_slice());
        for branch in [&self.then, &self.otherwise] {
            put_varint(&mut out, branch.len() as u64);
            for change in branch {
                out.put_u8(change.key.kind as u8);
                put_bytes(&mut out, &change.key.name);
                match &change.value {
                    None => put_varint(&mut out, 0),
                    Some(value) => {
                        put_varint(&mut out, value.len() as u64 + 1);
                        out.put_slice(value);
                    }
                }
            }
        }
        out.freeze()
    }

    /// Decodes what [`PreparedRecord::encode`] wrote.
    pub(super) fn decode(mut input: Bytes) -> Result<PreparedRecord, MalformedBatch> {
        let input = &mut input;
        let has_kinds = match take_byte(input)? {
            VERSION => false,
            VERSION_WITH_KINDS => true,
            _ => return Err(UNKNOWN_VERSION),
        };
        let read = take_keys(input)?;
        let unchanged = take_keys(input)?;
        let fence = take_keys(input)?.pop();
        let mut branches = [Vec::new(), Vec::new()];
        for branch in &mut branches {
            for _ in 0..take_varint(input)? {
                let kind = if has_kinds { take_byte(input)? } else { RecordKind::User as u8 };
                let kind = RecordKind::from_number(kind).ok_or(MalformedBatch("unknown kind of a staged record"))?;
                let key = RecordKey { kind, name: take_bytes(input)? };
                let value = match take_varint(input)? {
                    0 => None,
                    bytes => Some(take_exactly(input, bytes - 1)?),
                };
                branch.push(Change { key, value });
            }
        }
        expect_end(input)?;
        let [then, otherwise] = branches;
        Ok(PreparedRecord { read, then, otherwise, unchanged, fence })
    }
}

/// A home's decision to commit a transaction, kept until every participant has written its part.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct DecisionRecord {
    /// Which branch is carried out.
    pub(super) succeeded: bool,
    /// The participants that have something to write, with the seqs of their prepared records.
    pub(super) participants: Vec<(PartitionId, Seq)>,
}

impl DecisionRecord {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(VERSION);
        out.put_u8(u8::from(self.succeeded));
        put_varint(&mut out, self.participants.len() as u64);
        for (partition, prepared) in &self.participants {
            put_varint(&mut out, u64::from(partition.0));
            put_varint(&mut out, prepared.0);
        }
        out.freeze()
    }

    /// Decodes what [`DecisionRecord::encode`] wrote.
    pub(super) fn decode(mut input: Bytes) -> Result<DecisionRecord, MalformedBatch> {
        let input = &mut input;
        take_version(input)?;
        let succeeded = take_byte(input)? == 1;
        let mut participants = Vec::new();
        for _ in 0..take_varint(input)? {
            let partition = u32::try_from(take_varint(input)?).map_err(|_| MalformedBatch("a partition's number"))?;
            participants.push((PartitionId(partition), Seq(take_varint(input)?)));
        }
        expect_end(input)?;
        Ok(DecisionRecord { succeeded, participants })
    }
}

fn put_bytes(out: &mut BytesMut, bytes: &Bytes) {
    put_varint(out, bytes.len() as u64);
    out.put_slice(bytes);
}

fn take_byte(input: &mut Bytes) -> Result<u8, MalformedBatch> {
    input.try_get_u8().map_err(|_| MalformedBatch("a transaction's record ends too early"))
}

fn take_version(input: &mut Bytes) -> Result<(), MalformedBatch> {
    if take_byte(input)? == VERSION { Ok(()) } else { Err(UNKNOWN_VERSION) }
}

fn take_exactly(input: &mut Bytes, bytes: u64) -> Result<Bytes, MalformedBatch> {
    let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= input.len());
    Ok(input.split_to(bytes.ok_or(MalformedBatch("a transaction's record ends too early"))?))
}

fn take_bytes(input: &mut Bytes) -> Result<Bytes, MalformedBatch> {
    let bytes = take_varint(input)?;
    take_exactly(input, bytes)
}

fn take_keys(input: &mut Bytes) -> Result<Vec<Bytes>, MalformedBatch> {
    let count = take_varint(input)?;
    (0..count).map(|_| take_bytes(input)).collect()
}

fn expect_end(input: &Bytes) -> Result<(), MalformedBatch> {
    if input.has_remaining() { Err(MalformedBatch("bytes after a transaction's record")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a stored transaction that a new primary can't finish.
    #[test]
    fn a_prepared_record_of_version_1_changes_user_records() {
        let stored = Bytes::from_static(b"\x01\x00\x00\x00\x01\x01a\x02v\x00");
        let then = vec![Change { key: RecordKey::user("a".into()), value: Some("v".into()) }];
        assert_eq!(PreparedRecord::decode(stored), Ok(PreparedRecord { then, ..PreparedRecord::default() }));
    }

    /// Guards against an encoder and a decoder that disagree, and against a truncated record that decodes.
    #[test]
    fn records_decode_to_what_was_encoded() {
        let key = |name: &'static [u8]| Bytes::from_static(name);
        let change = |name, value| Change { key: RecordKey::user(key(name)), value };
        let staged = PreparedRecord {
            read: vec![key(b"r"), key(b"s")],
            then: vec![change(b"a", Some(key(b"1"))), change(b"b", None)],
            otherwise: vec![change(b"a", Some(Bytes::new()))],
            unchanged: vec![key(b"i")],
            fence: Some(key(b"f")),
        };
        let bytes = staged.encode();
        assert_eq!(PreparedRecord::decode(bytes.clone()), Ok(staged.clone()));
        assert!((0..bytes.len()).all(|cut| PreparedRecord::decode(bytes.slice(..cut)).is_err()));
        let names: Vec<_> = staged.locked_keys();
        assert_eq!(
            names,
            [(key(b"a"), true), (key(b"b"), true), (key(b"i"), true), (key(b"r"), false), (key(b"s"), false)]
        );
        let decision = DecisionRecord {
            succeeded: true,
            participants: vec![(PartitionId(3), Seq(300)), (PartitionId(9), Seq(1))],
        };
        let bytes = decision.encode();
        assert_eq!(DecisionRecord::decode(bytes.clone()), Ok(decision));
        assert!((0..bytes.len()).all(|cut| DecisionRecord::decode(bytes.slice(..cut)).is_err()));
    }
}
