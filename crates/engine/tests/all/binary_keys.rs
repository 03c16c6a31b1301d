//! [`Engine::select`] in both directions on trees with many leaves, whose keys are rich in 0x00 and 0xFF.

use crate::support::{one_busy_store, open};
use bytes::Bytes;
use engine::{ApplyBatch, CHANGES_PER_CALL, Engine, EngineKind, Keyspace, Selection, VersionedChange};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};
use types::{EntryId, Generation, PartitionId, RecordKey, RecordKind, Seq, Term};

/// The names are written, and then those between two bounds are deleted. The bounds of their leaves may stay.
type Round = (Vec<Bytes>, (Bytes, Bytes));

fn name() -> impl Strategy<Value = Bytes> {
    let piece = prop_oneof![
        3 => Just(vec![0xff; 5]),
        2 => Just(vec![0xff]),
        2 => Just(vec![0]),
        1 => Just(vec![0; 5]),
        1 => Just(vec![0xfe]),
        1 => Just(vec![1]),
        1 => vec(any::<u8>(), 1),
    ];
    vec(piece, 0..7).prop_map(|pieces| pieces.concat().into())
}

fn selection() -> impl Strategy<Value = Selection> {
    let start = prop_oneof![Just(Bytes::new()), name()];
    let records_max = prop_oneof![1..40_usize, Just(usize::MAX)];
    (start, any::<bool>(), name(), any::<bool>(), records_max).prop_map(
        |(start, has_end, end, descending, records_max)| {
            let all = Selection::after(RecordKind::User, None, records_max, usize::MAX);
            Selection { start, end: has_end.then_some(end), descending, ..all }
        },
    )
}

fn write(engine: &dyn Engine, keyspace: Keyspace, names: &[Bytes], value: impl Fn(&Bytes) -> Option<Bytes>) {
    for names in names.chunks(CHANGES_PER_CALL) {
        let change =
            |name: &Bytes| VersionedChange { key: RecordKey::user(name.clone()), value: value(name), seq: Seq(1) };
        let through = EntryId { term: Term(1), seq: Seq(1) };
        engine.apply(&[ApplyBatch { keyspace, through, changes: names.iter().map(change).collect() }]).unwrap();
    }
}

fn compare(engine: &dyn Engine, keyspace: Keyspace, rounds: Vec<Round>, selections: &[Selection]) {
    let mut model = BTreeSet::new();
    for (names, (from, to)) in rounds {
        write(engine, keyspace, &names, |name| Some(name.clone()));
        model.extend(names);
        let deleted: Vec<Bytes> = model.extract_if(.., |name| (&from..&to).contains(&name)).collect();
        write(engine, keyspace, &deleted, |_| None);
        for selection in selections {
            let is_within =
                |name: &&Bytes| **name >= selection.start && selection.end.as_ref().is_none_or(|end| *name < end);
            let mut expected: Vec<_> =
                model.iter().filter(is_within).map(|name| (name.clone(), name.clone())).collect();
            if selection.descending {
                expected.reverse();
            }
            expected.truncate(selection.records_max);
            let page = engine.select(keyspace, selection).unwrap();
            let found: Vec<_> = page.into_iter().map(|(name, record)| (name, record.value)).collect();
            assert_eq!(found, expected, "{selection:?}");
        }
    }
}

/// Guards against a read that loses its way between leaves, as sled's own backward iteration does. The keyspaces of earlier cases
/// stay, as neighbours on both sides.
fn selections_equal_a_sorted_list(kind: EngineKind) {
    let (_busy, directory) = (one_busy_store(kind), tempfile::tempdir().unwrap());
    let engine = open(kind, &directory.path().join("store"), 8 << 20).unwrap();
    let cases = (vec((vec(name(), 0..600), (name(), name())), 1..4), vec(selection(), 30));
    let count = AtomicU32::new(0);
    let config = ProptestConfig { cases: 24, max_shrink_iters: 50, failure_persistence: None, ..Default::default() };
    let outcome = TestRunner::new(config).run(&cases, |(rounds, selections)| {
        let number = count.fetch_add(1, Ordering::Relaxed);
        let keyspace = Keyspace { partition: PartitionId(number % 3), generation: Generation(number.into()) };
        compare(&*engine, keyspace, rounds, &selections);
        Ok(())
    });
    outcome.unwrap();
}

test_each_engine!(selections_equal_a_sorted_list);
