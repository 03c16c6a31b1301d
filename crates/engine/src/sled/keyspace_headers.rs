//! Where sled keeps the header of each keyspace.
//!
//! Headers are read when the store is opened, and then kept in memory. On disk, the headers of neighbouring partitions
//! share one item. One `apply` touches many partitions, and sled needs as long for a few bytes as for a page. An item
//! is written in the same batch as the records, so `applied` always matches them (P1, committed state only).

use super::failure::sled_error;
use super::layout::{self, CHUNK_BYTES_MAX};
use crate::keyspace_header::{HEADER_BYTES, KeyspaceHeader, decode, encode};
use crate::prefix_range::end_of;
use crate::{EngineError, Keyspace};
use ::sled::{Batch, Db};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::Path;
use types::{Generation, PartitionId};

/// How many neighbouring partitions share an item.
const PARTITIONS_PER_BLOCK: u32 = 16;
/// If partitions have many generations, their headers continue in further items.
const HEADERS_PER_PART: usize = 300;
const _: () = assert!(HEADERS_PER_PART * HEADER_BYTES <= CHUNK_BYTES_MAX);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum KeyspaceState {
    Sound(KeyspaceHeader),
    /// There are records, but the header is missing.
    HeaderMissing,
}

/// All existing keyspaces.
pub(super) type KeyspaceStates = BTreeMap<Keyspace, KeyspaceState>;
/// New headers. `None` removes a header.
pub(super) type HeaderChanges = BTreeMap<Keyspace, Option<KeyspaceHeader>>;

/// Adds the changed headers to `batch`. `keyspaces` contains the present ones.
pub(super) fn add(batch: &mut Batch, keyspaces: &KeyspaceStates, changes: &HeaderChanges) {
    let blocks: BTreeSet<u32> = changes.keys().map(|keyspace| block_of(*keyspace)).collect();
    for block in blocks {
        let mut headers = headers_in(keyspaces, block);
        let parts_before = headers.len().div_ceil(HEADERS_PER_PART);
        for (keyspace, header) in changes.iter().filter(|(keyspace, _)| block_of(**keyspace) == block) {
            match header {
                Some(header) => headers.insert(*keyspace, *header),
                None => headers.remove(keyspace),
            };
        }
        let headers: Vec<_> = headers.into_iter().collect();
        let mut parts = 0;
        for part in headers.chunks(HEADERS_PER_PART) {
            let key = layout::headers_key(block, parts);
            let content: Vec<u8> = part.iter().flat_map(|(keyspace, header)| encode(*keyspace, header)).collect();
            let stored = layout::encode_headers(&key, &content);
            batch.insert(key, stored);
            parts += 1;
        }
        for part in parts..parts_before as u32 {
            batch.remove(layout::headers_key(block, part));
        }
    }
}

/// Reads all headers, and finds keyspaces without one.
pub(super) fn read(db: &Db, path: &Path) -> Result<KeyspaceStates, EngineError> {
    let mut keyspaces = KeyspaceStates::new();
    let corrupt = |what: &str| EngineError::corrupt(format!("{}: headers: {what}", path.display()));
    for item in db.range(..layout::RECORDS_BEGIN.to_vec()) {
        let (key, stored) = item.map_err(|error| sled_error("read", path, error))?;
        let content = layout::decode_headers(&key, &stored).map_err(corrupt)?;
        let headers = content.chunks_exact(HEADER_BYTES);
        if !headers.remainder().is_empty() {
            return Err(corrupt("an item ends too early"));
        }
        for header in headers {
            let (keyspace, header) = decode(header).map_err(corrupt)?;
            keyspaces.insert(keyspace, KeyspaceState::Sound(header));
        }
    }
    let mut from = Bound::Included(layout::RECORDS_BEGIN.to_vec());
    while let Some(key) = db.range((from, Bound::Excluded(layout::PLACES_BEGIN.to_vec()))).keys().next() {
        let key = key.map_err(|error| sled_error("read", path, error))?;
        let keyspace = layout::keyspace_of(&key).ok_or_else(|| corrupt("a key that this program never writes"))?;
        keyspaces.entry(keyspace).or_insert(KeyspaceState::HeaderMissing);
        from = match end_of(&layout::keyspace_prefix(keyspace)) {
            Bound::Excluded(next) => Bound::Included(next),
            _ => break,
        };
    }
    Ok(keyspaces)
}

fn block_of(keyspace: Keyspace) -> u32 {
    keyspace.partition.0 / PARTITIONS_PER_BLOCK
}

fn headers_in(keyspaces: &KeyspaceStates, block: u32) -> BTreeMap<Keyspace, KeyspaceHeader> {
    let first = PartitionId(block * PARTITIONS_PER_BLOCK);
    let last = PartitionId(first.0 + (PARTITIONS_PER_BLOCK - 1));
    let range = Keyspace { partition: first, generation: Generation(0) }..=Keyspace {
        partition: last,
        generation: Generation(u64::MAX),
    };
    let sound = keyspaces.range(range).filter_map(|(keyspace, slot)| match slot {
        KeyspaceState::Sound(header) => Some((*keyspace, *header)),
        KeyspaceState::HeaderMissing => None,
    });
    sound.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyspaceStatistics;
    use types::{EntryId, Seq, Term};

    fn keyspace(partition: u32, generation: u64) -> Keyspace {
        Keyspace { partition: PartitionId(partition), generation: Generation(generation) }
    }

    fn header(number: u64) -> KeyspaceHeader {
        KeyspaceHeader {
            applied: EntryId { term: Term(number), seq: Seq(u64::MAX - number) },
            deleting: number.is_multiple_of(2),
            counts: KeyspaceStatistics { user_records: number * 3, user_bytes: number * 5 },
        }
    }

    /// Guards against losing headers when they need another item, and against keeping old ones when they need fewer.
    #[test]
    fn headers_come_back() {
        let directory = tempfile::tempdir().unwrap();
        let db = ::sled::Config::new().path(directory.path()).flush_every_ms(None).open().unwrap();
        let mut keyspaces = KeyspaceStates::new();
        let mut change = |changes: HeaderChanges| {
            let mut batch = Batch::default();
            add(&mut batch, &keyspaces, &changes);
            db.apply_batch(batch).unwrap();
            for (keyspace, header) in changes {
                match header {
                    Some(header) => keyspaces.insert(keyspace, KeyspaceState::Sound(header)),
                    None => keyspaces.remove(&keyspace),
                };
            }
            assert_eq!(read(&db, directory.path()).unwrap(), keyspaces);
        };
        let edges = [keyspace(0, 0), keyspace(15, u64::MAX), keyspace(16, 0), keyspace(u32::MAX, u64::MAX)];
        change(edges.into_iter().zip(1..).map(|(keyspace, number)| (keyspace, Some(header(number)))).collect());
        let many = || (0..1000).map(|number| (keyspace(3, number), number));
        change(many().map(|(keyspace, number)| (keyspace, Some(header(number)))).collect());
        change(many().map(|(keyspace, number)| (keyspace, (number < 5).then(|| header(number + 1)))).collect());
        change(many().map(|(keyspace, _)| (keyspace, None)).collect());
        change(edges.into_iter().map(|keyspace| (keyspace, None)).collect());
        assert!(db.is_empty());
    }

    /// Guards against mistaking records without a header for an empty keyspace.
    #[test]
    fn records_without_a_header_are_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let db = ::sled::Config::new().path(directory.path()).flush_every_ms(None).open().unwrap();
        for lost in [keyspace(7, 7), keyspace(7, 8), keyspace(u32::MAX, u64::MAX)] {
            db.insert(layout::chunk_key(lost, types::RecordKind::User, b"n", 1), b"").unwrap();
        }
        let keyspaces = read(&db, directory.path()).unwrap();
        assert_eq!(keyspaces.len(), 3);
        assert!(keyspaces.values().all(|slot| *slot == KeyspaceState::HeaderMissing));
    }
}
