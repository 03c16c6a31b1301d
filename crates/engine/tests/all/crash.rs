//! P1 (committed state only) across crashes: after a restart, the store contains exactly the changes up to some entry,
//! and this entry isn't before the last checkpoint.

use crate::support::{copy, data_files, one_busy_store, open};
use bytes::Bytes;
use engine::{ApplyBatch, Engine, EngineError, EngineKind, Keyspace, VersionedChange};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use types::{EntryId, Generation, PartitionId, Record, RecordKey, RecordKind, Seq, Term};

test_each_engine!(
    a_killed_process_leaves_a_prefix,
    a_full_disk_ends_in_an_error_and_loses_nothing,
    a_power_cut_leaves_at_least_the_last_checkpoint,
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

/// What a power cut leaves of a file that was `synced`, and `written` since: any mix of their sectors, and any length
/// between theirs. `seed` chooses.
fn after_power_cut(kind: EngineKind, synced: &[u8], written: &[u8], seed: u64) -> Vec<u8> {
    let unit_bytes = [512, 4096, 4096, 1 << 16, 1 << 20][(mixed(seed) % 5) as usize];
    let lost_of_256 = [0, 1, 1, 16, 128, 240, 255][(mixed(seed + 1) % 7) as usize];
    let longer = written.len().saturating_sub(synced.len());
    let added = match mixed(seed + 2) % 4 {
        0 => 0,
        // redb extends its file in one step.
        1 if kind == EngineKind::Sled => mixed(seed + 3) as usize % (longer + 1) / 512 * 512,
        _ => longer,
    };
    let mut left = synced.to_vec();
    left.resize(synced.len() + added, 0);
    for (index, (old, new)) in (4..).zip(left.chunks_mut(unit_bytes).zip(written.chunks(unit_bytes))) {
        if mixed(seed + index) % 256 >= lost_of_256 {
            let bytes = old.len().min(new.len());
            old[..bytes].copy_from_slice(&new[..bytes]);
        }
    }
    left
}

/// Applies entries after `seq`. On sled they end with the next segment's header, because the engine syncs then.
fn write_without_checkpoint(engine: &dyn Engine, store: &Path, seq: &mut u64) {
    let headers = || {
        let Ok(file) = fs::File::open(store.join("sled/db")) else { return Vec::new() };
        let header = |segment: u64| {
            let mut header = [0; 20];
            file.read_exact_at(&mut header, segment << 21).ok().map(|()| header)
        };
        (0..).map_while(header).collect()
    };
    let before = headers();
    for _ in 0..30 {
        *seq += 1;
        step(engine, *seq);
        if headers().iter().any(|header| !before.contains(header)) {
            break;
        }
    }
}

/// Guards against relying on data that was never synced. The store must open, whatever was lost. Each round continues on
/// what the last power cut has left.
fn a_power_cut_leaves_at_least_the_last_checkpoint(kind: EngineKind) {
    let _alone = one_busy_store(kind);
    let directory = tempfile::tempdir().unwrap();
    let [live, synced, tried] = ["live", "synced", "tried"].map(|name| directory.path().join(name));
    let mut engine = open(kind, &live, CACHE_BYTES).unwrap();
    let mut seq = 0;
    for round in 0..rounds(3) {
        for _ in 0..40 + mixed(round) % 20 {
            seq += 1;
            step(engine.as_ref(), seq);
        }
        engine.checkpoint().unwrap();
        let durable = seq;
        copy(&live, &synced);
        write_without_checkpoint(engine.as_ref(), &live, &mut seq);
        let read = |store: &Path, name| fs::read(store.join(name)).unwrap();
        let written: Vec<_> = data_files(kind).iter().map(|name| read(&live, name)).collect();
        drop(engine);
        for choice in 0..6 {
            copy(&synced, &tried);
            if kind == EngineKind::Sled {
                // Each call syncs its long values. The chaos harness's power cuts check that.
                copy(&live.join("values"), &tried.join("values"));
            }
            for (number, (name, written)) in (0..).zip(data_files(kind).iter().zip(&written)) {
                let seed = mixed(round << 16 | choice << 8 | number);
                fs::write(tried.join(name), after_power_cut(kind, &read(&synced, name), written, seed >> 1)).unwrap();
            }
            let engine = open(kind, &tried, CACHE_BYTES).unwrap_or_else(|error| panic!("{round} {choice}: {error}"));
            seq = verify(engine.as_ref()).unwrap_or_else(|wrong| panic!("{round} {choice}: {wrong}"));
            assert!(seq >= durable, "{round} {choice}: applied {seq}, durable {durable}");
        }
        copy(&tried, &live);
        engine = open(kind, &live, CACHE_BYTES).unwrap();
        if seq % 10 == 9 {
            engine.delete(short_lived(seq)).unwrap();
        }
    }
}
