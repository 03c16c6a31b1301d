//! P1 (committed state only) across crashes: after a restart, the store contains exactly the changes up to some entry,
//! and this entry isn't before the last checkpoint.

use crate::support::{copy, data_files, one_busy_store, open};
use bytes::Bytes;
use engine::{ApplyBatch, Engine, EngineError, EngineKind, Keyspace, VersionedChange};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use types::{EntryId, Generation, PartitionId, Record, RecordKey, RecordKind, Seq, Term};

test_each_engine!(
    a_killed_process_leaves_a_prefix,
    a_full_disk_ends_in_an_error_and_loses_nothing,
    #[ignore = "slow"]
    a_power_failure_leaves_a_prefix_or_is_noticed,
);

const KEYSPACES: [Keyspace; 2] = [keyspace(1, 1), keyspace(9, 3)];
const CACHE_BYTES: u64 = 4 << 20;

const fn keyspace(partition: u32, generation: u64) -> Keyspace {
    Keyspace { partition: PartitionId(partition), generation: Generation(generation) }
}

/// A generation that exists for ten entries and is then deleted.
fn short_lived(seq: u64) -> Keyspace {
    keyspace(4, seq / 10)
}

fn id(seq: u64) -> EntryId {
    EntryId { term: Term(1), seq: Seq(seq) }
}

/// A well-mixed number that depends only on the seed.
fn mixed(seed: u64) -> u64 {
    let mut number = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// Entry `seq` of every keyspace's log: about twenty changes, with long and short values, and deletes.
fn batches(seq: u64) -> Vec<ApplyBatch> {
    let changes = |of: Keyspace| {
        let change = |number: u64| {
            let drawn = mixed(seq << 16 | u64::from(of.partition.0) << 8 | number);
            let length = match drawn % 40 {
                0 => 70_000,
                1 => 16 << 10,
                _ => drawn as usize >> 20 & 0x7ff,
            };
            let value = (drawn >> 40 & 7 != 0).then(|| Bytes::from(vec![drawn as u8; length]));
            let name = Bytes::from(format!("key {}", drawn >> 8 & 0x1ff));
            VersionedChange { key: RecordKey::user(name), value, seq: Seq(seq) }
        };
        (0..20).map(change).collect()
    };
    let keyspaces = KEYSPACES.into_iter().chain([short_lived(seq)]);
    keyspaces.map(|keyspace| ApplyBatch { keyspace, through: id(seq), changes: changes(keyspace) }).collect()
}

/// Applies entry `seq` like a server, and deletes the generation that ends with it.
fn step(engine: &dyn Engine, seq: u64) {
    engine.apply(&batches(seq)).unwrap();
    if seq % 10 == 9 {
        engine.delete(short_lived(seq)).unwrap();
    }
}

/// Compares everything in the store with what the entries should have produced. Returns how far they are applied.
fn verify(engine: &dyn Engine) -> Result<u64, String> {
    compare(engine, true)
}

fn compare(engine: &dyn Engine, deletions: bool) -> Result<u64, String> {
    let applied = engine.applied(KEYSPACES[0]).map_err(|e| e.to_string())?.seq.0;
    let mut expected: BTreeMap<Keyspace, BTreeMap<Bytes, Record>> = BTreeMap::new();
    for seq in 1..=applied {
        for batch in batches(seq) {
            let records = expected.entry(batch.keyspace).or_default();
            for change in batch.changes {
                match change.value {
                    Some(value) => records.insert(change.key.name, Record { seq: change.seq, value }),
                    None => records.remove(&change.key.name),
                };
            }
        }
        if deletions && seq % 10 == 9 && seq < applied {
            expected.remove(&short_lived(seq));
        }
    }
    // The last deletion may have started, be finished, or neither.
    let in_doubt = (deletions && applied % 10 == 9).then(|| short_lived(applied));
    for keyspace in engine.keyspaces().map_err(|e| e.to_string())? {
        if !expected.contains_key(&keyspace) {
            return Err(format!("applied {applied}: {keyspace} should not exist"));
        }
    }
    for (keyspace, records) in &expected {
        let page = engine.scan(*keyspace, RecordKind::User, None, usize::MAX, usize::MAX).map_err(|e| e.to_string())?;
        if page.is_empty() && in_doubt == Some(*keyspace) {
            continue;
        }
        let at = engine.applied(*keyspace).map_err(|e| e.to_string())?;
        if !page.iter().map(|(n, r)| (n, r)).eq(records) {
            return Err(format!("applied {applied}: {keyspace}, itself at {at:?}, holds something else"));
        }
        for (name, record) in records {
            let found = engine.get(*keyspace, &RecordKey::user(name.clone())).map_err(|e| e.to_string())?;
            if found.as_ref() != Some(record) {
                return Err(format!("applied {applied}: {keyspace} {name:?} is something else"));
            }
        }
        let counted = engine.statistics().keyspaces.get(keyspace).map(|counts| counts.user_records);
        if counted != Some(records.len() as u64) {
            return Err(format!("applied {applied}: {keyspace} counts {counted:?}, holds {}", records.len()));
        }
    }
    Ok(applied)
}

fn rounds(default: u64) -> u64 {
    std::env::var("ROUNDS").ok().and_then(|rounds| rounds.parse().ok()).unwrap_or(default)
}

/// The engine and the directory that a test has given to its child process.
fn from_parent() -> Option<(EngineKind, std::path::PathBuf)> {
    let kind = std::env::var("ENGINE_CRASH_KIND").ok()?.parse().unwrap();
    Some((kind, std::env::var_os("ENGINE_CRASH_DIRECTORY")?.into()))
}

/// Not a test, but the process that the next test kills. It prints what it has done.
#[test]
#[ignore = "runs for ever; started by a_killed_process_leaves_a_prefix"]
fn writes_until_killed() {
    let Some((kind, directory)) = from_parent() else { return };
    let engine = open(kind, &directory, CACHE_BYTES).unwrap();
    let mut out = std::io::stdout();
    let applied = engine.applied(KEYSPACES[0]).unwrap().seq.0;
    if applied % 10 == 9 {
        engine.delete(short_lived(applied)).unwrap();
    }
    for seq in applied + 1.. {
        step(engine.as_ref(), seq);
        writeln!(out, "applied {seq}").unwrap();
        if seq % 25 == 0 {
            engine.checkpoint().unwrap();
            writeln!(out, "durable {seq}").unwrap();
        }
    }
}

/// Guards against a half-applied batch after SIGKILL, a checkpoint that isn't durable, and a store that can't be
/// opened.
fn a_killed_process_leaves_a_prefix(kind: EngineKind) {
    let directory = tempfile::tempdir().unwrap();
    let mut durable = 0;
    for round in 0..rounds(6) {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["crash::writes_until_killed", "--exact", "--ignored", "--nocapture"])
            .env("ENGINE_CRASH_KIND", kind.name())
            .env("ENGINE_CRASH_DIRECTORY", directory.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut left = mixed(round) % 120;
        for line in lines.map_while(Result::ok) {
            if let Some(seq) = line.strip_prefix("durable ") {
                durable = seq.parse().unwrap();
            }
            left = left.saturating_sub(1);
            if left == 0 {
                break;
            }
        }
        child.kill().unwrap();
        child.wait().unwrap();
        let engine = open(kind, directory.path(), CACHE_BYTES).unwrap_or_else(|error| panic!("round {round}: {error}"));
        let applied = verify(engine.as_ref()).unwrap_or_else(|wrong| panic!("round {round}: {wrong}"));
        assert!(applied >= durable, "round {round}: applied {applied}, durable {durable}");
    }
    assert!(durable > 0, "the process was always killed before its first checkpoint");
}

/// Not a test, but a process that may only write a few megabytes. It prints what was durable until then.
#[test]
#[ignore = "started by a_full_disk_ends_in_an_error_and_loses_nothing"]
fn writes_until_refused() {
    let Some((kind, directory)) = from_parent() else { return };
    let engine = open(kind, &directory, CACHE_BYTES).unwrap();
    let mut out = std::io::stdout();
    let refused = (1..).find_map(|seq| {
        if let Err(error) = engine.apply(&batches(seq)) {
            return Some(error);
        }
        if seq % 5 == 0 {
            if let Err(error) = engine.checkpoint() {
                return Some(error);
            }
            writeln!(out, "durable {seq}").unwrap();
        }
        None
    });
    assert!(matches!(refused, Some(EngineError::Io { .. })), "{refused:?}");
    // P2 (durable before answered): after that, nothing is answered and nothing is retried.
    assert!(matches!(engine.apply(&batches(1)), Err(EngineError::Io { .. })));
    assert!(matches!(engine.checkpoint(), Err(EngineError::Io { .. })));
    assert!(matches!(engine.applied(KEYSPACES[0]), Err(EngineError::Io { .. })));
    writeln!(out, "refused").unwrap();
}

/// Guards against a failed write that nobody notices or that hangs forever, and against a store that can't be read
/// after a full disk. The shell makes the write fail instead of killing the process.
fn a_full_disk_ends_in_an_error_and_loses_nothing(kind: EngineKind) {
    for blocks in [9_000, 14_000, 20_500] {
        let directory = tempfile::tempdir().unwrap();
        let output = Command::new("sh")
            .args(["-c", &format!("trap '' XFSZ; ulimit -f {blocks}; exec \"$0\" \"$@\"")])
            .arg(std::env::current_exe().unwrap())
            .args(["crash::writes_until_refused", "--exact", "--ignored", "--nocapture"])
            .env("ENGINE_CRASH_KIND", kind.name())
            .env("ENGINE_CRASH_DIRECTORY", directory.path())
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains("refused\n"), "{said} {}", String::from_utf8_lossy(&output.stderr));
        let durable = said.lines().filter_map(|line| line.strip_prefix("durable ")?.parse::<u64>().ok()).max();
        let engine = open(kind, directory.path(), CACHE_BYTES).unwrap();
        let applied = compare(engine.as_ref(), false).unwrap();
        assert!(applied >= durable.unwrap_or(0), "applied {applied}, durable {durable:?}");
    }
}

/// Guards against relying on data that was never synced. A power failure keeps any combination of the files' blocks that
/// have changed since the checkpoint.
fn a_power_failure_leaves_a_prefix_or_is_noticed(kind: EngineKind) {
    const BLOCK_BYTES: usize = 4096;
    let _alone = one_busy_store(kind);
    let directory = tempfile::tempdir().unwrap();
    let [live, at_checkpoint, tried] = ["live", "checkpoint", "tried"].map(|name| directory.path().join(name));
    let engine = open(kind, &live, CACHE_BYTES).unwrap();
    let mut seq = 0;
    let (mut refused, mut beyond) = (0, 0);
    for round in 0..rounds(6) {
        for _ in 0..40 {
            seq += 1;
            step(engine.as_ref(), seq);
        }
        engine.checkpoint().unwrap();
        let durable = seq;
        copy(&live, &at_checkpoint);
        for _ in 0..mixed(round) % 60 {
            seq += 1;
            step(engine.as_ref(), seq);
        }
        for choice in 0..8 {
            copy(&at_checkpoint, &tried);
            let keep_of_eight = mixed(round << 8 | choice) % 9;
            for (number, name) in (0..).zip(data_files(kind)) {
                let before = fs::read(at_checkpoint.join(name)).unwrap();
                let after = fs::read(live.join(name)).unwrap();
                let file = File::options().write(true).open(tried.join(name)).unwrap();
                if kind == EngineKind::Redb && choice % 2 == 0 {
                    // redb extends its file in one step, long before it needs the space.
                    file.set_len(after.len().max(before.len()) as u64).unwrap();
                }
                let length = file.metadata().unwrap().len() as usize;
                for (index, block) in after.chunks(BLOCK_BYTES).enumerate() {
                    let at = index * BLOCK_BYTES;
                    let fits = kind == EngineKind::Sled || at < length;
                    let drawn = mixed(round << 40 | choice << 32 | number << 24 | index as u64) % 8;
                    if fits && before.get(at..at + block.len()) != Some(block) && drawn < keep_of_eight {
                        file.write_all_at(block, at as u64).unwrap();
                    }
                }
            }
            match open(kind, &tried, CACHE_BYTES) {
                Ok(engine) => {
                    let applied =
                        verify(engine.as_ref()).unwrap_or_else(|wrong| panic!("round {round} {choice}: {wrong}"));
                    assert!(applied >= durable, "round {round}: applied {applied}, durable {durable}");
                    beyond += applied - durable;
                }
                Err(EngineError::Corrupt { .. }) => refused += 1,
                Err(other) => panic!("round {round} {choice}: {other}"),
            }
        }
    }
    println!("refused {refused}, entries kept beyond checkpoints {beyond}");
}
