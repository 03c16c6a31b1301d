//! [`Engine::select`] on every engine, compared with a sorted list.

use crate::support::open;
use bytes::Bytes;
use doubles::MemoryEngine;
use engine::{ApplyBatch, CachedEngine, Engine, EngineKind, Keyspace, Selection, VersionedChange};
use types::{EntryId, Generation, PartitionId, Record, RecordKey, RecordKind, Seq, Term};

/// In byte order.
const NAMES: [&[u8]; 7] = [b"\0", b"a", b"a\0", b"a\xff", b"b", b"\xff", b"\xff\xff"];
/// Bounds that are no names.
const GAPS: [&[u8]; 3] = [b"", b"aa", b"\xff\xff\xff"];

fn keyspace(partition: u32) -> Keyspace {
    Keyspace { partition: PartitionId(partition), generation: Generation(1) }
}

/// One value is so long that the engines on disk store it apart.
fn records() -> Vec<(Bytes, Record)> {
    let record = |(seq, name): (u8, &'static [u8])| {
        let value = vec![seq; if name == b"b" { 40_000 } else { 3 }].into();
        (Bytes::from_static(name), Record { seq: Seq(seq.into()), value })
    };
    (1..).zip(NAMES).map(record).collect()
}

fn expected(selection: &Selection) -> Vec<(Bytes, Record)> {
    let mut records = records();
    records.retain(|(name, _)| *name >= selection.start && selection.end.as_ref().is_none_or(|end| name < end));
    if selection.descending {
        records.reverse();
    }
    if selection.names_only {
        records.iter_mut().for_each(|(_, record)| record.value = Bytes::new());
    }
    let mut bytes = 0;
    let fits = |(name, record): &(Bytes, Record)| {
        let has_room = bytes == 0 || bytes < selection.bytes_max;
        bytes += name.len() + record.value.len();
        has_room
    };
    records.into_iter().take(selection.records_max).take_while(fits).collect()
}

/// Guards against bounds that are off by one or reversed, and against records of a neighbouring kind or keyspace.
fn check(engine: &dyn Engine) {
    let kinds = [RecordKind::User, RecordKind::Expiry];
    let change = |kind, (name, Record { seq, value }): (Bytes, Record)| VersionedChange {
        key: RecordKey { kind, name },
        value: Some(value),
        seq,
    };
    let changes: Vec<_> =
        kinds.into_iter().flat_map(|kind| records().into_iter().map(move |record| change(kind, record))).collect();
    let through = EntryId { term: Term(1), seq: Seq(9) };
    let batches = [1, 2, 3].map(|id| ApplyBatch { keyspace: keyspace(id), through, changes: changes.clone() });
    engine.apply(&batches).unwrap();

    let bounds = || NAMES.into_iter().chain(GAPS).map(Bytes::from_static);
    let ranges = bounds().flat_map(|start| bounds().map(Some).chain([None]).map(move |end| (start.clone(), end)));
    for (start, end) in ranges {
        for (descending, names_only) in [(false, false), (false, true), (true, false), (true, true)] {
            for (records_max, bytes_max) in [(100, 1 << 20), (2, 1 << 20), (0, 1 << 20), (100, 9), (100, 0)] {
                for kind in kinds {
                    let (start, end) = (start.clone(), end.clone());
                    let selection = Selection { kind, start, end, descending, names_only, records_max, bytes_max };
                    // The values are too long to print.
                    assert!(engine.select(keyspace(2), &selection).unwrap() == expected(&selection), "{selection:?}");
                    assert_eq!(engine.select(keyspace(4), &selection).unwrap(), [], "{selection:?}");
                }
            }
        }
    }
}

#[test]
fn memory() {
    check(&MemoryEngine::new());
}

#[test]
fn cached() {
    check(&CachedEngine::new(MemoryEngine::new(), 64 << 10));
}

fn on_disk(kind: EngineKind) {
    let directory = tempfile::tempdir().unwrap();
    check(&*open(kind, &directory.path().join("store"), 1 << 20).unwrap());
}

test_each_engine!(on_disk);
