//! Compares the engines on disk with the one in memory: the same calls must give the same answers, across restarts.

use crate::support::{one_busy_store, open};
use bytes::Bytes;
use doubles::MemoryEngine;
use engine::{ApplyBatch, Engine, EngineError, EngineKind, Keyspace, VersionedChange};
use proptest::collection::vec;
use proptest::prelude::*;
use types::{EntryId, Generation, PartitionId, Record, RecordKey, RecordKind, Seq, Term};

#[derive(Clone, Debug)]
enum Call {
    Apply(Vec<ApplyBatch>),
    Delete(Keyspace),
    /// A snapshot in parts, which replaces the keyspace.
    Load {
        keyspace: Keyspace,
        parts: Vec<Vec<(RecordKey, Record)>>,
        through: EntryId,
    },
    Checkpoint,
    Reopen,
    Scan {
        keyspace: Keyspace,
        after: Option<Bytes>,
        records: usize,
        bytes: usize,
    },
}

fn keyspaces() -> impl Strategy<Value = Keyspace> {
    (0u32..3, 0u64..2).prop_map(|(partition, generation)| Keyspace {
        // Two partitions whose headers share an item, and one that has its own.
        partition: PartitionId(partition * 15),
        generation: Generation(generation),
    })
}

/// Only a few names, many of them prefixes of others, so that calls affect the same records.
fn names() -> impl Strategy<Value = Bytes> {
    vec(prop::sample::select(vec![0u8, 1, b'a', 0xff]), 0..4).prop_map(Bytes::from)
}

fn values() -> impl Strategy<Value = Bytes> {
    let lengths = prop_oneof![4 => 0usize..200, 1 => 1_000usize..5_200, 1 => 16_380usize..16_390, 1 => 32_760usize..32_780, 1 => 0usize..100_000];
    (lengths, any::<u8>()).prop_map(|(length, fill)| Bytes::from(vec![fill; length]))
}

fn changes() -> impl Strategy<Value = VersionedChange> {
    let kinds = prop::sample::select(vec![RecordKind::User, RecordKind::User, RecordKind::Requests]);
    (kinds, names(), prop::option::weighted(0.8, values()), 0u64..100)
        .prop_map(|(kind, name, value, seq)| VersionedChange { key: RecordKey { kind, name }, value, seq: Seq(seq) })
}

fn records() -> impl Strategy<Value = Vec<(RecordKey, Record)>> {
    let record = (names(), values(), 0u64..100)
        .prop_map(|(name, value, seq)| (RecordKey::user(name), Record { seq: Seq(seq), value }));
    vec(record, 0..12)
}

fn calls() -> impl Strategy<Value = Call> {
    // Seqs that mostly grow. Both engines must reject the same batches.
    let batch = (keyspaces(), 0u64..6, vec(changes(), 0..8)).prop_map(|(keyspace, seq, changes)| ApplyBatch {
        keyspace,
        through: EntryId { term: Term(seq / 3), seq: Seq(seq) },
        changes,
    });
    let scan = (keyspaces(), prop::option::of(names()), 0usize..12, 0usize..50_000)
        .prop_map(|(keyspace, after, records, bytes)| Call::Scan { keyspace, after, records, bytes });
    let load = (keyspaces(), vec(records(), 1..4), 0u64..6).prop_map(|(keyspace, parts, seq)| Call::Load {
        keyspace,
        parts,
        through: EntryId { term: Term(seq / 3), seq: Seq(seq) },
    });
    prop_oneof![
        8 => vec(batch, 0..4).prop_map(Call::Apply),
        1 => keyspaces().prop_map(Call::Delete),
        1 => Just(Call::Checkpoint),
        1 => Just(Call::Reopen),
        3 => scan,
        1 => load,
    ]
}

fn outcome<T: PartialEq>(result: Result<T, EngineError>) -> Result<T, std::mem::Discriminant<EngineError>> {
    result.map_err(|error| std::mem::discriminant(&error))
}

/// Everything that an engine stores.
fn contents(engine: &dyn Engine) -> impl PartialEq + std::fmt::Debug {
    let keyspaces = engine.keyspaces().unwrap();
    let of = |keyspace: Keyspace| {
        let records = [RecordKind::User, RecordKind::Requests]
            .map(|kind| engine.scan(keyspace, kind, None, usize::MAX, usize::MAX).unwrap());
        (keyspace, engine.applied(keyspace).unwrap(), records)
    };
    (keyspaces.into_iter().map(of).collect::<Vec<_>>(), engine.statistics().keyspaces)
}

/// Makes the same calls on an engine on disk and on one in memory.
fn compare(kind: EngineKind, calls: Vec<Call>) -> Result<(), TestCaseError> {
    let _alone = one_busy_store(kind);
    let directory = tempfile::tempdir().unwrap();
    let open = || open(kind, directory.path(), 256 << 10).unwrap();
    let mut engine = Some(open());
    let memory = MemoryEngine::new();
    for call in calls {
        if let Call::Reopen = call {
            // The old engine must be gone before the new one opens the directory.
            engine = None;
        }
        let engine = engine.get_or_insert_with(open);
        match call {
            Call::Apply(batches) => {
                prop_assert_eq!(outcome(engine.apply(&batches)), outcome(memory.apply(&batches)));
                for (keyspace, key) in batches.iter().flat_map(|b| b.changes.iter().map(|c| (b.keyspace, &c.key))) {
                    prop_assert_eq!(outcome(engine.get(keyspace, key)), outcome(memory.get(keyspace, key)));
                }
            }
            Call::Delete(keyspace) => {
                prop_assert_eq!(outcome(engine.delete(keyspace)), outcome(memory.delete(keyspace)));
            }
            Call::Load { keyspace, parts, through } => {
                for engine in [engine.as_ref(), &memory as &dyn Engine] {
                    engine.delete(keyspace).unwrap();
                    for (number, part) in parts.iter().enumerate() {
                        let is_last = number + 1 == parts.len();
                        let through = if is_last { through } else { EntryId::ZERO };
                        engine.load(keyspace, part.clone(), through).unwrap();
                    }
                }
                prop_assert_eq!(contents(engine.as_ref()), contents(&memory));
            }
            Call::Checkpoint => {
                prop_assert_eq!(outcome(engine.checkpoint()), outcome(memory.checkpoint()));
            }
            Call::Reopen => {
                prop_assert_eq!(contents(engine.as_ref()), contents(&memory));
            }
            Call::Scan { keyspace, after, records, bytes } => {
                let scan = |engine: &dyn Engine| {
                    outcome(engine.scan(keyspace, RecordKind::User, after.as_deref(), records, bytes))
                };
                prop_assert_eq!(scan(engine.as_ref()), scan(&memory));
            }
        }
    }
    let engine = engine.get_or_insert_with(open);
    prop_assert_eq!(contents(engine.as_ref()), contents(&memory));
    Ok(())
}

// Both guard against any answer that a plain map wouldn't give.
proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn sled_behaves_like_a_map(calls in vec(calls(), 1..40)) {
        compare(EngineKind::Sled, calls)?;
    }

    #[test]
    fn redb_behaves_like_a_map(calls in vec(calls(), 1..40)) {
        compare(EngineKind::Redb, calls)?;
    }
}
