//! What only the engine on sled has to watch out for.

use crate::support::{one_busy_store, open};
use bytes::Bytes;
use engine::{ApplyBatch, EngineKind, Keyspace, VersionedChange};
use std::fs;
use types::{EntryId, Generation, PartitionId, RecordKey, Seq, Term};

const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(1), generation: Generation(1) };
const CACHE_BYTES: u64 = 32 << 20;

/// Guards against a store that can't be opened after a crash during a snapshot.
#[test]
fn an_unfinished_snapshot_does_no_harm() {
    let directory = tempfile::tempdir().unwrap();
    let store = directory.path();
    let applied = EntryId { term: Term(1), seq: Seq(2) };
    let engine = open(EngineKind::Sled, store, CACHE_BYTES).unwrap();
    engine.apply(&[ApplyBatch { keyspace: KEYSPACE, through: applied, changes: Vec::new() }]).unwrap();
    engine.checkpoint().unwrap();
    drop(engine);
    for content in [&b""[..], b"0123456789", b"something longer, and no snapshot"] {
        fs::write(store.join("sled/snap.7FFFFFFFFFFFFFFF.generating"), content).unwrap();
        let engine = open(EngineKind::Sled, store, CACHE_BYTES).unwrap();
        assert_eq!(engine.applied(KEYSPACE).unwrap(), applied);
    }
}

/// Guards against content that sled writes to separate files, which it never fsyncs.
#[test]
fn sled_writes_no_blobs() {
    let _alone = one_busy_store(EngineKind::Sled);
    let directory = tempfile::tempdir().unwrap();
    let engine = open(EngineKind::Sled, directory.path(), CACHE_BYTES).unwrap();
    // The longest names, for the largest index nodes, and values of all kinds of lengths.
    for seq in 1..=60u64 {
        let changes = (0..60u64).map(|number| {
            let mut name = vec![b'n'; engine::NAME_BYTES_MAX];
            let place = (seq * 60 + number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            name[..8].copy_from_slice(&place.to_be_bytes());
            let length = [10, 2_047, 2_047, 40_000][(place >> 60 & 3) as usize];
            let value = Some(Bytes::from(vec![seq as u8; length]));
            VersionedChange { key: RecordKey::user(name.into()), value, seq: Seq(seq) }
        });
        let through = EntryId { term: Term(1), seq: Seq(seq) };
        let batch = ApplyBatch { keyspace: KEYSPACE, through, changes: changes.collect() };
        engine.apply(std::slice::from_ref(&batch)).unwrap();
        assert_eq!(fs::read_dir(directory.path().join("sled/blobs")).unwrap().count(), 0, "after entry {seq}");
    }
}
