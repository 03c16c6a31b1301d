//! How records are stored as keys and values of sled, and how they are checked when they are read.
//!
//! ```text
//! keyspace = partition u32 BE, generation u64 BE
//! headers  = 0, block u32 BE, part u32 BE                       of neighbouring partitions
//! record   = 1, keyspace, 0, kind u8, name                      in the order of names
//! chunk    = 1, keyspace, 1, kind u8, name length u16 BE, name, index u32 BE
//! place    = 2, file u32 BE, offset u32 BE                      of a long value
//!
//! every value = crc32c u32 LE of the full key and what follows, then what follows:
//! headers     = headers, one after the other ([`headers`](super::keyspace_headers))
//! record      = seq u64, 0, value
//!             | seq u64, 1, total length u32                    the value is in chunks 0, 1, …
//!             | seq u64, 2, file, offset, length, crc32c u32    the value is in a [file](super::long_values)
//! chunk       = seq u64, part of the value
//! place       = length u32, crc32c u32, key of the record
//! ```
//!
//! Only format 1 writes chunks, for values above [`CHUNK_BYTES_MAX`]. They are read and removed like this:
//!
//! - A chunk's key contains the length of the name, so the chunks of two names can't have the same key.
//! - Chunks are stored apart from records, so a scan over records doesn't have to skip them.
//! - A chunk contains the seq of its record, so parts of two values are never joined.

use super::log_format::SEGMENT_BYTES;
use crate::{Keyspace, NAME_BYTES_MAX, VALUE_BYTES_MAX};
use bytes::Bytes;
use types::{Generation, PartitionId, RecordKey, RecordKind, Seq};

/// Longest part of a value in one item of sled.
pub(super) const CHUNK_BYTES_MAX: usize = 16 << 10;

/// Sled writes tree nodes that are longer than a quarter of a segment to separate files, which it never fsyncs. These
/// assertions make sure that no node gets so long. A leaf is split at its 17th item, and a merge can add 3 more before
/// that (`tree.rs`, `node.rs`). An inner node is split at its 257th key.
const _: () = {
    let inline_max = SEGMENT_BYTES / 4 - 20 - 32;
    let key_max = KEYSPACE_PREFIX_BYTES + 1 + 1 + 2 + NAME_BYTES_MAX + 4;
    let lengths = 2 * 9;
    let bounds = 2 * (key_max + 9) + 64;
    assert!(24 * (key_max + CRC_BYTES + 8 + 1 + CHUNK_BYTES_MAX + lengths) + bounds < inline_max);
    assert!(264 * (key_max + lengths) + bounds < inline_max);
};

const KEYSPACE_PREFIX_BYTES: usize = 1 + 4 + 8;
const CRC_BYTES: usize = 4;
const SPACE_HEADERS: u8 = 0;
const SPACE_RECORDS: u8 = 1;
const SPACE_PLACES: u8 = 2;
const TAG_RECORD: u8 = 0;
const TAG_CHUNK: u8 = 1;
const FORM_INLINE: u8 = 0;
const FORM_CHUNKED: u8 = 1;
const FORM_APART: u8 = 2;

/// Sorts after all headers and before all records and chunks.
pub(super) const RECORDS_BEGIN: [u8; 1] = [SPACE_RECORDS];
/// Sorts after those, and before all places.
pub(super) const PLACES_BEGIN: [u8; 1] = [SPACE_PLACES];

/// The key of one item with headers.
pub(super) fn headers_key(block: u32, part: u32) -> Vec<u8> {
    [&[SPACE_HEADERS], &block.to_be_bytes()[..], &part.to_be_bytes()[..]].concat()
}

pub(super) fn encode_headers(key: &[u8], content: &[u8]) -> Vec<u8> {
    let mut body = vec![0; CRC_BYTES];
    body.extend_from_slice(content);
    sealed(key, body)
}

pub(super) fn decode_headers<'a>(key: &[u8], stored: &'a [u8]) -> Result<&'a [u8], &'static str> {
    opened(key, stored)
}

/// The prefix of all keys of a keyspace.
pub(super) fn keyspace_prefix(keyspace: Keyspace) -> [u8; KEYSPACE_PREFIX_BYTES] {
    let mut prefix = [SPACE_RECORDS; KEYSPACE_PREFIX_BYTES];
    prefix[1..5].copy_from_slice(&keyspace.partition.0.to_be_bytes());
    prefix[5..].copy_from_slice(&keyspace.generation.0.to_be_bytes());
    prefix
}

/// The keyspace of a record's or chunk's key. `None` for a key that this program never writes.
pub(super) fn keyspace_of(key: &[u8]) -> Option<Keyspace> {
    let (partition, rest) = key.strip_prefix(&RECORDS_BEGIN)?.split_first_chunk()?;
    let (generation, _) = rest.split_first_chunk()?;
    Some(Keyspace {
        partition: PartitionId(u32::from_be_bytes(*partition)),
        generation: Generation(u64::from_be_bytes(*generation)),
    })
}

pub(super) fn records_prefix(keyspace: Keyspace, kind: RecordKind) -> Vec<u8> {
    let mut key = Vec::with_capacity(KEYSPACE_PREFIX_BYTES + 2);
    key.extend_from_slice(&keyspace_prefix(keyspace));
    key.extend_from_slice(&[TAG_RECORD, kind as u8]);
    key
}

pub(super) fn record_key(keyspace: Keyspace, key: &RecordKey) -> Vec<u8> {
    let mut stored = Vec::with_capacity(KEYSPACE_PREFIX_BYTES + 2 + key.name.len());
    stored.extend_from_slice(&keyspace_prefix(keyspace));
    stored.extend_from_slice(&[TAG_RECORD, key.kind as u8]);
    stored.extend_from_slice(&key.name);
    stored
}

/// Whether a key of a keyspace is that of a record, and not of a chunk.
pub(super) fn is_record(key: &[u8]) -> bool {
    key.get(KEYSPACE_PREFIX_BYTES) == Some(&TAG_RECORD)
}

/// The name in a record's key.
pub(super) fn record_name(key: &[u8]) -> &[u8] {
    &key[KEYSPACE_PREFIX_BYTES + 2..]
}

pub(super) fn chunk_key(keyspace: Keyspace, kind: RecordKind, name: &[u8], index: u32) -> Vec<u8> {
    let mut key = Vec::with_capacity(KEYSPACE_PREFIX_BYTES + 8 + name.len());
    key.extend_from_slice(&keyspace_prefix(keyspace));
    key.extend_from_slice(&[TAG_CHUNK, kind as u8]);
    // The length was checked when the record came in.
    key.extend_from_slice(&(name.len() as u16).to_be_bytes());
    key.extend_from_slice(name);
    key.extend_from_slice(&index.to_be_bytes());
    key
}

/// How many chunks a value of this length has. 0 if it is stored in its record.
pub(super) fn chunks_of(value_bytes: usize) -> u32 {
    if value_bytes <= CHUNK_BYTES_MAX { 0 } else { value_bytes.div_ceil(CHUNK_BYTES_MAX) as u32 }
}

/// A record as it is stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct StoredRecord<'a> {
    pub seq: Seq,
    pub content: StoredValue<'a>,
}

/// Where a record's value is stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum StoredValue<'a> {
    Inline(&'a [u8]),
    Chunked { value_bytes: usize },
    Apart(Place),
}

/// Where a long value is, and how to recognise it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Place {
    pub(super) file: u32,
    pub(super) offset: u32,
    pub(super) bytes: u32,
    pub(super) checksum: u32,
}

impl Place {
    pub(super) fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.bytes)
    }

    pub(super) fn holds(&self, value: &[u8]) -> bool {
        crc32c::crc32c(value) == self.checksum
    }
}

impl StoredValue<'_> {
    pub(super) fn value_bytes(&self) -> usize {
        match self {
            StoredValue::Inline(value) => value.len(),
            StoredValue::Chunked { value_bytes } => *value_bytes,
            StoredValue::Apart(place) => place.bytes as usize,
        }
    }
}

impl StoredRecord<'_> {
    /// Encodes a record that contains its value.
    pub(super) fn encode(key: &[u8], seq: Seq, value: &[u8]) -> Vec<u8> {
        sealed(key, [&[0; CRC_BYTES][..], &seq.0.to_le_bytes(), &[FORM_INLINE], value].concat())
    }

    pub(super) fn encode_apart(key: &[u8], seq: Seq, place: Place) -> Vec<u8> {
        let numbers = [place.file, place.offset, place.bytes, place.checksum].map(u32::to_le_bytes);
        sealed(key, [&[0; CRC_BYTES][..], &seq.0.to_le_bytes(), &[FORM_APART], numbers.as_flattened()].concat())
    }

    pub(super) fn decode<'a>(key: &[u8], stored: &'a [u8]) -> Result<StoredRecord<'a>, &'static str> {
        let mut body = opened(key, stored)?;
        let seq = Seq(u64::from_le_bytes(take(&mut body)?));
        let content = match take::<1>(&mut body)?[0] {
            FORM_INLINE => StoredValue::Inline(body),
            FORM_CHUNKED => {
                let value_bytes = u32::from_le_bytes(take(&mut body)?) as usize;
                if !body.is_empty() || chunks_of(value_bytes) == 0 {
                    return Err("a record in an unknown format");
                }
                StoredValue::Chunked { value_bytes }
            }
            FORM_APART => {
                let mut number = || take(&mut body).map(u32::from_le_bytes);
                let place = Place { file: number()?, offset: number()?, bytes: number()?, checksum: number()? };
                StoredValue::Apart(plausible(place)?)
            }
            _ => return Err("a record in an unknown format"),
        };
        Ok(StoredRecord { seq, content })
    }
}

pub(super) fn place_key(file: u32, offset: u32) -> Vec<u8> {
    [&PLACES_BEGIN[..], &file.to_be_bytes(), &offset.to_be_bytes()].concat()
}

pub(super) fn encode_place(key: &[u8], place: Place, record_key: &[u8]) -> Vec<u8> {
    sealed(key, [&[0; CRC_BYTES][..], &place.bytes.to_le_bytes(), &place.checksum.to_le_bytes(), record_key].concat())
}

/// The place, and the key of its record.
pub(super) fn decode_place(key: &[u8], stored: &[u8]) -> Result<(Place, Vec<u8>), &'static str> {
    let (mut body, mut numbers) = (opened(key, stored)?, key.get(PLACES_BEGIN.len()..).unwrap_or_default());
    let (file, offset) = (u32::from_be_bytes(take(&mut numbers)?), u32::from_be_bytes(take(&mut numbers)?));
    let (bytes, checksum) = (u32::from_le_bytes(take(&mut body)?), u32::from_le_bytes(take(&mut body)?));
    Ok((plausible(Place { file, offset, bytes, checksum })?, body.to_vec()))
}

fn plausible(place: Place) -> Result<Place, &'static str> {
    if place.bytes as usize <= VALUE_BYTES_MAX { Ok(place) } else { Err("a value is too long") }
}

/// The items of a long value in format 1.
#[cfg_attr(not(test), allow(dead_code, reason = "tests and the fuzzer need such items"))]
pub(super) fn chunked(keyspace: Keyspace, key: &RecordKey, seq: Seq, value: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let item = |key: Vec<u8>, rest: &[u8]| {
        let stored = sealed(&key, [&[0; CRC_BYTES][..], &seq.0.to_le_bytes(), rest].concat());
        (key, stored)
    };
    let record = item(record_key(keyspace, key), &[&[FORM_CHUNKED][..], &(value.len() as u32).to_le_bytes()].concat());
    let parts = (0..).zip(value.chunks(CHUNK_BYTES_MAX));
    parts.map(|(index, part)| item(chunk_key(keyspace, key.kind, &key.name, index), part)).chain([record]).collect()
}

/// The part of the value in a chunk, which must belong to the record written by `seq`.
pub(super) fn decode_chunk<'a>(key: &[u8], stored: &'a [u8], seq: Seq) -> Result<&'a [u8], &'static str> {
    let mut body = opened(key, stored)?;
    if u64::from_le_bytes(take(&mut body)?) != seq.0 {
        return Err("it belongs to another value");
    }
    Ok(body)
}

/// Writes the checksum into the space at the start.
fn sealed(key: &[u8], mut body: Vec<u8>) -> Vec<u8> {
    let crc = crc32c::crc32c_append(crc32c::crc32c(key), &body[CRC_BYTES..]);
    body[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
    body
}

/// Checks the checksum and removes it.
fn opened<'a>(key: &[u8], mut stored: &'a [u8]) -> Result<&'a [u8], &'static str> {
    let crc = u32::from_le_bytes(take(&mut stored)?);
    if crc != crc32c::crc32c_append(crc32c::crc32c(key), stored) {
        return Err("the checksum doesn't match");
    }
    Ok(stored)
}

/// Removes bytes from the front.
fn take<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], &'static str> {
    let (taken, rest) = input.split_first_chunk().ok_or("an item ends too early")?;
    *input = rest;
    Ok(*taken)
}

/// Joins a value from its chunks. `part` reads the item with the given key.
pub(super) fn join_chunks<I: AsRef<[u8]>>(
    keyspace: Keyspace,
    key: (RecordKind, &[u8]),
    seq: Seq,
    value_bytes: usize,
    mut part: impl FnMut(&[u8]) -> Result<Option<I>, crate::EngineError>,
) -> Result<Bytes, crate::EngineError> {
    let corrupt = |index: u32, what: &str| {
        let name = key.1.escape_ascii();
        crate::EngineError::corrupt_in(keyspace, format!("chunk {index} of {:?} \"{name}\": {what}", key.0))
    };
    // Grows with each chunk, so that a damaged length can't allocate a lot of memory.
    let mut value = Vec::new();
    for index in 0..chunks_of(value_bytes) {
        let chunk_key = chunk_key(keyspace, key.0, key.1, index);
        let stored = part(&chunk_key)?.ok_or_else(|| corrupt(index, "it is missing"))?;
        let part = decode_chunk(&chunk_key, stored.as_ref(), seq).map_err(|what| corrupt(index, what))?;
        if part.len() != CHUNK_BYTES_MAX.min(value_bytes - value.len()) {
            return Err(corrupt(index, "it has the wrong length"));
        }
        value.extend_from_slice(part);
    }
    Ok(Bytes::from(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(7), generation: Generation(9) };

    /// Guards against a checksum that doesn't cover every bit of key and value.
    #[test]
    fn every_bit_is_covered() {
        let key = record_key(KEYSPACE, &RecordKey::user(Bytes::from_static(b"name")));
        let stored = StoredRecord::encode(&key, Seq(5), b"value");
        let whole = StoredRecord { seq: Seq(5), content: StoredValue::Inline(b"value") };
        assert_eq!(StoredRecord::decode(&key, &stored), Ok(whole));
        for bit in 0..stored.len() * 8 {
            let mut damaged = stored.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(StoredRecord::decode(&key, &damaged).is_err(), "bit {bit} of the value");
        }
        for bit in 0..key.len() * 8 {
            let mut other = key.clone();
            other[bit / 8] ^= 1 << (bit % 8);
            assert!(StoredRecord::decode(&other, &stored).is_err(), "bit {bit} of the key");
        }
    }

    /// Guards against chunks of different names that have the same key.
    #[test]
    fn chunk_keys_are_distinct() {
        let names: [&[u8]; 5] = [b"", b"\0", b"\0\0\0\0", b"\0\0\0\0\0\0\0\0", b"\0\x01\0\0\0\0"];
        let mut keys: Vec<_> = names
            .iter()
            .flat_map(|name| (0..4).map(|index| chunk_key(KEYSPACE, RecordKind::User, name, index << 8 | index)))
            .collect();
        let all = keys.len();
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), all);
    }

    /// Guards against a chunk of an older value in a newer one.
    #[test]
    fn a_chunk_belongs_to_one_write() {
        let (key, stored) = chunked(KEYSPACE, &RecordKey::user("name".into()), Seq(4), b"part").remove(0);
        assert_eq!(decode_chunk(&key, &stored, Seq(4)), Ok(&b"part"[..]));
        assert!(decode_chunk(&key, &stored, Seq(5)).is_err());
    }
}
