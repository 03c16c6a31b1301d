//! One run of a transaction's function: what it has read, and what it wants to write.

use crate::error::Error;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use types::{
    Condition, Edit, EditError, Fence, KeyRange, Lifetime, ListedRange, NewLifetime, Seq, Transaction,
    TransactionOperation,
};

#[derive(Debug, Default)]
pub(super) struct Run {
    /// The first read of each key.
    reads: BTreeMap<Bytes, Read>,
    pub(super) ranges: Vec<ListedRange>,
    writes: BTreeMap<Bytes, Write>,
    /// The keys of `writes`, in the order of their first writes. Watches report them in that order.
    written: Vec<Bytes>,
    /// The key that was read first chooses the transaction's home, or else the one that was written first.
    first_read: Option<Bytes>,
    pub(super) fence: Option<Fence>,
    /// At how many different instants the run has read.
    pub(super) instants: usize,
}

#[derive(Debug)]
pub(super) enum Read {
    Absent,
    /// A list has shown the key without its value.
    KeyOnly(Seq),
    Value(Seq, Bytes),
}

#[derive(Clone, Debug)]
pub(super) enum Write {
    Put(Bytes, Option<Lifetime>),
    Delete,
    Add(i64),
}

impl Read {
    fn version(&self) -> Option<Seq> {
        match self {
            Read::Absent => None,
            Read::KeyOnly(version) | Read::Value(version, _) => Some(*version),
        }
    }

    fn value(&self) -> Option<&Bytes> {
        match self {
            Read::Absent | Read::KeyOnly(_) => None,
            Read::Value(_, value) => Some(value),
        }
    }

    /// Takes a missing value from a later read, and keeps its own version. If the key has changed in between, the commit will fail.
    fn complete(&mut self, later: Read) {
        let Read::KeyOnly(version) = *self else { return };
        match later {
            Read::Value(_, value) => *self = Read::Value(version, value),
            Read::Absent => *self = Read::Value(version, Bytes::new()),
            Read::KeyOnly(_) => {}
        }
    }
}

impl Write {
    /// The value of a key after this write.
    pub(super) fn applied_to(&self, stored: Option<&Bytes>) -> Result<Option<Bytes>, Error> {
        match self {
            Write::Put(value, _) => Ok(Some(value.clone())),
            Write::Delete => Ok(None),
            Write::Add(by) => sum(stored, *by).map(Some),
        }
    }

    /// One write with the effect of this one and a following increment.
    fn incremented(&self, by: i64) -> Result<Write, Error> {
        match self {
            Write::Put(value, lifetime) => Ok(Write::Put(sum(Some(value), by)?, *lifetime)),
            Write::Delete => Ok(Write::Put(sum(None, by)?, None)),
            Write::Add(earlier) => Ok(Write::Add(add(*earlier, by)?)),
        }
    }

    fn into_step(self, key: Bytes) -> TransactionOperation {
        let edit = match self {
            Write::Put(value, None) => return TransactionOperation::Put { key, value },
            Write::Delete => return TransactionOperation::Delete { key },
            Write::Put(value, Some(lifetime)) => Edit::Set { value, lifetime: NewLifetime::Begins(lifetime) },
            Write::Add(by) => Edit::Add(by),
        };
        TransactionOperation::Edit { key, condition: Condition::None, edit }
    }
}

impl Run {
    /// Whether [`Run::value`] needs a value from the cluster for this key.
    pub(super) fn must_read(&self, key: &Bytes) -> bool {
        let is_known = matches!(self.reads.get(key), Some(Read::Absent | Read::Value(..)));
        let is_overwritten = matches!(self.writes.get(key), Some(Write::Put(..) | Write::Delete));
        !is_known && !is_overwritten
    }

    pub(super) fn note_read(&mut self, key: Bytes, read: Read) {
        self.first_read.get_or_insert_with(|| key.clone());
        match self.reads.entry(key) {
            Entry::Vacant(unread) => {
                unread.insert(read);
            }
            Entry::Occupied(earlier) => earlier.into_mut().complete(read),
        }
    }

    pub(super) fn write(&mut self, key: Bytes, write: Write) {
        if self.writes.insert(key.clone(), write).is_none() {
            self.written.push(key);
        }
    }

    pub(super) fn increment(&mut self, key: Bytes, by: i64) -> Result<(), Error> {
        let write = match self.writes.get(&key) {
            Some(earlier) => earlier.incremented(by)?,
            None => Write::Add(by),
        };
        self.write(key, write);
        Ok(())
    }

    /// The key's value after this run's writes.
    pub(super) fn value(&self, key: &Bytes) -> Result<Option<Bytes>, Error> {
        let stored = self.reads.get(key).and_then(Read::value);
        match self.writes.get(key) {
            Some(write) => write.applied_to(stored),
            None => Ok(stored.cloned()),
        }
    }

    pub(super) fn writes_in(&self, range: &KeyRange) -> BTreeMap<Bytes, Write> {
        let within = self.writes.iter().filter(|(key, _)| range.contains(key));
        within.map(|(key, write)| (key.clone(), write.clone())).collect()
    }

    /// Whether the run has nothing to write, and nothing that only a commit could check.
    pub(super) fn needs_no_commit(&self) -> bool {
        let are_reads_valid = match self.instants {
            0 => true,
            // What was read at one instant has existed together. But the read did not carry the fence.
            1 => self.fence.is_none(),
            _ => false,
        };
        self.writes.is_empty() && are_reads_valid && self.ranges.iter().all(|listed| listed.draft_of.is_none())
    }

    pub(super) fn drop_writes(&mut self) {
        self.writes.clear();
        self.written.clear();
        self.fence = None;
    }

    /// The transaction that makes the writes if the keys that were read are unchanged. Its first key chooses its home.
    pub(super) fn transaction(&self) -> Transaction {
        let mut conditions = Vec::new();
        // P76 (ranges in transactions): only the home checks ranges.
        if let Some(listed) = self.ranges.first() {
            conditions.push((listed.range.prefix.clone(), Condition::None));
        }
        for (key, read) in beginning_with(self.first_read.as_ref(), &self.reads) {
            conditions.push((key.clone(), unchanged(read.version())));
        }
        let then = self.written.iter().map(|key| self.writes[key].clone().into_step(key.clone())).collect();
        Transaction { conditions, then, otherwise: Vec::new(), fence: self.fence.clone() }
    }
}

/// The entry of `first`, and then the other entries in the order of their keys.
fn beginning_with<'a, T>(
    first: Option<&'a Bytes>,
    entries: &'a BTreeMap<Bytes, T>,
) -> impl Iterator<Item = (&'a Bytes, &'a T)> {
    let first_entry = first.and_then(|key| entries.get_key_value(key));
    let others = entries.iter().filter(move |(key, _)| Some(*key) != first);
    first_entry.into_iter().chain(others)
}

/// The condition that a key still has this version, or is still absent.
pub(super) fn unchanged(version: Option<Seq>) -> Condition {
    version.map_or(Condition::Absent, Condition::Version)
}

/// Adds to a value in the same way as a primary.
fn sum(value: Option<&Bytes>, by: i64) -> Result<Bytes, Error> {
    let number = match value {
        Some(value) => parse_integer(value).ok_or_else(|| Error::invalid(EditError::NotAnInteger))?,
        None => 0,
    };
    Ok(add(number, by)?.to_string().into())
}

/// Accepts only the way in which a primary writes the number: no plus sign, and no leading zero.
fn parse_integer(value: &[u8]) -> Option<i64> {
    let text = str::from_utf8(value).ok()?;
    let number: i64 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}

fn add(number: i64, by: i64) -> Result<i64, Error> {
    number.checked_add(by).ok_or_else(|| Error::invalid(EditError::Overflow))
}
