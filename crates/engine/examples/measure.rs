//! Measures what the engines on disk cost: speed, memory, disk space and written bytes. The result is a table for
//! `docs/reference/benchmarks.md`.
//!
//! `cargo run --release -p engine --example measure -- [ENGINE,… [KEYS [VALUE_BYTES [CHANGES_PER_CALL]]]]`
//!
//! `TMPDIR` chooses the disk. Each engine runs in a process of its own.

#![allow(clippy::print_stdout, reason = "this is a program that prints")]

use bytes::Bytes;
use engine::{ApplyBatch, Engine, EngineKind, EngineOptions, Keyspace, VersionedChange};
use std::error::Error;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Instant;
use std::{env, fs};
use types::{EntryId, Generation, PartitionId, Record, RecordKey, RecordKind, Seq, Term};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const PARTITIONS: u64 = 256;
/// A server makes a checkpoint about this often.
const BYTES_PER_CHECKPOINT: u64 = 64 << 20;
/// The records of one part of a snapshot.
const RECORDS_PER_PART: usize = 1000;
/// Set for the process that measures one engine.
const CHILD: &str = "ENGINE_MEASURE";

struct Size {
    keys: u64,
    value_bytes: u64,
    per_call: u64,
}

fn main() -> Result<()> {
    let mut arguments = env::args().skip(1);
    let engines = arguments.next().unwrap_or_else(|| "sled,redb".to_owned());
    let mut number = |default| arguments.next().map_or(Ok(default), |argument| argument.parse::<u64>());
    let size = Size { keys: number(200_000)?, value_bytes: number(256)?, per_call: number(128)? };
    if env::var_os(CHILD).is_some() {
        return measure(engines.parse()?, &size);
    }
    let kinds = engines.split(',').map(str::parse).collect::<std::result::Result<Vec<EngineKind>, _>>()?;
    let mut columns = Vec::new();
    for kind in &kinds {
        let arguments =
            [kind.to_string(), size.keys.to_string(), size.value_bytes.to_string(), size.per_call.to_string()];
        let child =
            Command::new(env::current_exe()?).args(arguments).env(CHILD, "1").stderr(Stdio::inherit()).output()?;
        if !child.status.success() {
            return Err(format!("measuring {kind} has failed").into());
        }
        let lines = String::from_utf8(child.stdout)?;
        columns.push(lines.lines().filter_map(|line| line.split_once('\t').map(own)).collect::<Vec<_>>());
    }
    println!("| {} keys, values of {} bytes | {} |", size.keys, size.value_bytes, engines.replace(',', " | "));
    println!("| --- {}|", "| --- ".repeat(kinds.len()));
    for (row, (what, _)) in columns.first().into_iter().flatten().enumerate() {
        let cells = columns.iter().map(|column| column.get(row).map_or("–", |(_, value)| value.as_str()));
        println!("| {what} | {} |", cells.collect::<Vec<_>>().join(" | "));
    }
    Ok(())
}

fn own((what, value): (&str, &str)) -> (String, String) {
    (what.to_owned(), value.to_owned())
}

fn measure(kind: EngineKind, size: &Size) -> Result<()> {
    let directory = env::temp_dir().join(format!("engine-measure-{}", std::process::id()));
    let measured = measure_in(&directory, kind, size);
    fs::remove_dir_all(directory)?;
    measured
}

fn measure_in(directory: &Path, kind: EngineKind, size: &Size) -> Result<()> {
    let open = || engine::open(directory, Some(kind), &EngineOptions::default());
    let engine = open()?;
    let mut writer = Writer { engine: engine.clone(), size, seq: 0, longest_ms: 0.0 };
    writer.put("put new keys", |number| number)?;
    writer.put("put keys again, at random", |number| mixed(number) % size.keys)?;
    println!("longest call while writing\t{:.0} ms", writer.longest_ms);
    drop(writer);
    rate("get, at random", size.keys, || {
        for number in 0..size.keys {
            let number = mixed(number) % size.keys;
            engine.get(keyspace(number, 1), &key(number))?.ok_or("a key is missing")?;
        }
        Ok(())
    })?;
    println!(
        "memory\t{} MiB resident, {} MiB by the engine's own count",
        resident_mib()?,
        engine.statistics().memory_bytes >> 20
    );
    println!("disk\t{:.1} × the data", engine.statistics().disk_bytes as f64 / (size.keys * size.value_bytes) as f64);
    // As for a new node: read in the order of names, and loaded in parts.
    let (mut moved, mut loading) = (0, 0.0);
    for partition in 0..PARTITIONS / 4 {
        let (from, to) = (keyspace(partition, 1), keyspace(partition, 2));
        let mut after: Option<Bytes> = None;
        loop {
            let page = engine.scan(from, RecordKind::User, after.as_deref(), RECORDS_PER_PART, 1 << 20)?;
            let Some((last, _)) = page.last() else { break };
            after = Some(last.clone());
            moved += page.len();
            let records =
                page.into_iter().map(|(name, record)| (RecordKey::user(name), record)).collect::<Vec<(_, Record)>>();
            let begun = Instant::now();
            engine.load(to, records, EntryId::ZERO)?;
            loading += begun.elapsed().as_secs_f64();
        }
    }
    let begun = Instant::now();
    engine.checkpoint()?;
    println!("load a snapshot\t{:.0}/s", moved as f64 / (loading + begun.elapsed().as_secs_f64()));
    drop(engine);
    let begun = Instant::now();
    let _engine = open()?;
    println!("open again\t{:.1} s", begun.elapsed().as_secs_f64());
    Ok(())
}

/// Writes as a server does: short calls with one batch for each partition, and a checkpoint now and then.
struct Writer<'a> {
    engine: Arc<dyn Engine>,
    size: &'a Size,
    seq: u64,
    longest_ms: f64,
}

impl Writer<'_> {
    fn put(&mut self, what: &str, choose: impl Fn(u64) -> u64) -> Result<()> {
        let (keys, written_before) = (self.size.keys, written_bytes()?);
        rate(what, keys, || {
            let mut unsynced = 0;
            for call in 0..keys / self.size.per_call {
                let numbers = (0..self.size.per_call).map(|number| choose(call * self.size.per_call + number));
                let batches = self.batches(numbers);
                let begun = Instant::now();
                self.engine.apply(&batches)?;
                self.longest_ms = self.longest_ms.max(begun.elapsed().as_secs_f64() * 1e3);
                unsynced += self.size.per_call * self.size.value_bytes;
                if unsynced > BYTES_PER_CHECKPOINT {
                    self.engine.checkpoint()?;
                    unsynced = 0;
                }
            }
            Ok(self.engine.checkpoint()?)
        })?;
        let written = written_bytes()? - written_before;
        println!("… written to disk\t{:.1} × the data", written as f64 / (keys * self.size.value_bytes) as f64);
        Ok(())
    }

    fn batches(&mut self, numbers: impl Iterator<Item = u64>) -> Vec<ApplyBatch> {
        let mut batches: Vec<ApplyBatch> = Vec::new();
        for number in numbers {
            self.seq += 1;
            let through = EntryId { term: Term(1), seq: Seq(self.seq) };
            let value = Bytes::from(vec![self.seq as u8; self.size.value_bytes as usize]);
            let change = VersionedChange { key: key(number), value: Some(value), seq: Seq(self.seq) };
            match batches.iter_mut().find(|batch| batch.keyspace == keyspace(number, 1)) {
                Some(batch) => {
                    batch.changes.push(change);
                    batch.through = through;
                }
                None => batches.push(ApplyBatch { keyspace: keyspace(number, 1), through, changes: vec![change] }),
            }
        }
        batches
    }
}

fn keyspace(number: u64, generation: u64) -> Keyspace {
    Keyspace { partition: PartitionId((number % PARTITIONS) as u32), generation: Generation(generation) }
}

fn key(number: u64) -> RecordKey {
    RecordKey::user(Bytes::from(format!("user:{:016x}", mixed(number))))
}

fn mixed(seed: u64) -> u64 {
    let number = (seed ^ (seed >> 30)).wrapping_add(1).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number ^ (number >> 31)
}

/// Prints how often something was done in a second, and its CPU time.
fn rate(what: &str, count: u64, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let (begun, cpu_begun) = (Instant::now(), cpu_seconds()?);
    work()?;
    let (seconds, cpu) = (begun.elapsed().as_secs_f64(), cpu_seconds()? - cpu_begun);
    println!("{what}\t{:.0}/s, {:.0} µs of CPU time", count as f64 / seconds, cpu * 1e6 / count as f64);
    Ok(())
}

/// User and system time of this process. The kernel counts in hundredths of a second.
fn cpu_seconds() -> Result<f64> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let ticks = after_name.split_whitespace().skip(11).take(2).map(str::parse::<u64>);
    Ok(ticks.sum::<std::result::Result<u64, _>>()? as f64 / 100.0)
}

fn resident_mib() -> Result<u64> {
    Ok(number_after("/proc/self/status", "VmRSS:")? / 1024)
}

/// What this process has sent to the disk. The kernel can't tell on every file system.
fn written_bytes() -> Result<u64> {
    number_after("/proc/self/io", "write_bytes:")
}

fn number_after(path: &str, name: &str) -> Result<u64> {
    let text = fs::read_to_string(path)?;
    let line = text.lines().find_map(|line| line.strip_prefix(name)).ok_or_else(|| format!("no {name} in {path}"))?;
    Ok(line.trim().trim_end_matches(" kB").parse()?)
}
