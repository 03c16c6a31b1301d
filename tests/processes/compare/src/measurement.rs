//! One round with one store: a new cluster, and all loads one after the other.

use crate::stores::{Cluster, Store};
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Output};

pub(crate) const KEYS: usize = 10_000;
pub(crate) const VALUE_BYTES: usize = 256;
/// What the clients do, and how many there are.
pub(crate) const LOADS: &[(&str, u32)] = &[("put", 64), ("get", 64), ("put", 1), ("get", 1), ("put", 1024)];

/// What a figure says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Figure {
    PerSecond,
    Served,
    Ms,
    P50Ms,
    P99Ms,
    /// CPU time of all servers per operation.
    CpuUs,
    /// Of the process that needed most, among those that hold data.
    PeakMemoryMib,
    /// Of all processes that hold data, together.
    AddedMemoryMib,
    /// How many cores the processes that hold data keep busy.
    Cores,
    /// A rate beside another load, divided by the rate without it.
    ShareOfRate,
}

impl Figure {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Figure::PerSecond => "per second",
            Figure::Served => "served",
            Figure::Ms => "time (ms)",
            Figure::P50Ms => "p50 (ms)",
            Figure::P99Ms => "p99 (ms)",
            Figure::CpuUs => "servers' CPU time (µs)",
            Figure::PeakMemoryMib => "peak memory (MiB)",
            Figure::AddedMemoryMib => "added memory (MiB)",
            Figure::Cores => "servers' cores",
            Figure::ShareOfRate => "share of the rate alone",
        }
    }

    pub(crate) fn more_is_better(self) -> bool {
        matches!(self, Figure::PerSecond | Figure::Served | Figure::ShareOfRate)
    }
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Sample {
    /// For example `put, 64 clients`.
    pub(crate) load: String,
    pub(crate) figure: Figure,
    pub(crate) value: f64,
}

/// Each call returns the same figures in the same order.
pub(crate) fn measure(
    store: &Store,
    directory: &Path,
    loads: &[(&str, u32)],
    value_bytes: usize,
    seconds: u64,
) -> Result<Vec<Sample>> {
    let cluster = store.start(directory)?;
    let mut samples = Vec::new();
    for (workload, clients) in loads.iter().copied() {
        let size = if value_bytes == VALUE_BYTES { String::new() } else { format!(" {} KiB", value_bytes >> 10) };
        let load = format!("{workload}{size}, {clients} {}", if clients == 1 { "client" } else { "clients" });
        let results = bench_results(&command_for(&cluster.bench, (workload, clients), value_bytes, seconds)?.output()?)
            .with_context(|| format!("{}: {load}; the logs end with\n{}", store.name, cluster.ends_of_logs()))?;
        let mut add = |figure, value: &Value| {
            let value = value.as_f64().with_context(|| format!("{load}: the benchmark reports no {figure:?}"))?;
            samples.push(Sample { load: load.clone(), figure, value });
            anyhow::Ok(())
        };
        add(Figure::PerSecond, &results["per_second"])?;
        // A single client's median follows from its rate, and is reported with too few digits to compare.
        if clients > 1 {
            add(Figure::P50Ms, &results["latency_ms"]["p50"])?;
        }
        add(Figure::P99Ms, &results["latency_ms"]["p99"])?;
        add(Figure::CpuUs, &results["servers_processor_us_per_operation"])?;
    }
    samples.push(peak_memory(&cluster, "a process that holds data")?);
    Ok(samples)
}

pub(crate) fn peak_memory(cluster: &Cluster, load: &str) -> Result<Sample> {
    let peaks = cluster.data_pids.iter().map(|pid| peak_memory_mib(*pid)).collect::<Result<Vec<f64>>>()?;
    Ok(Sample { load: load.to_owned(), figure: Figure::PeakMemoryMib, value: peaks.into_iter().fold(0.0, f64::max) })
}

/// The rates of a round, for somebody who waits for the end.
pub(crate) fn rates(samples: &[Sample]) -> String {
    let rates = samples.iter().filter(|sample| sample.figure == Figure::PerSecond);
    rates.map(|sample| format!("{}: {:.0}/s", sample.load, sample.value)).collect::<Vec<_>>().join("; ")
}

/// `bench` is [`Cluster::bench`].
pub(crate) fn command_for(
    bench: &[OsString],
    (workload, clients): (&str, u32),
    value_bytes: usize,
    seconds: u64,
) -> Result<Command> {
    let (program, arguments) = bench.split_first().context("there is a program")?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .args([workload, "--keys", &KEYS.to_string(), "--value-bytes", &value_bytes.to_string()])
        .args(["--clients", &clients.to_string(), "--seconds", &seconds.to_string()]);
    Ok(command)
}

/// The JSON that a benchmark has printed, if all its requests succeeded.
pub(crate) fn bench_results(output: &Output) -> Result<Value> {
    let results: Value =
        serde_json::from_slice(&output.stdout).with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
    if results["errors"].as_object().is_none_or(|errors| !errors.is_empty()) {
        bail!("requests have failed: {}", results["errors"]);
    }
    Ok(results)
}

fn peak_memory_mib(pid: u32) -> Result<f64> {
    let path = format!("/proc/{pid}/status");
    let status = std::fs::read_to_string(&path).with_context(|| format!("can't read {path}"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
    let kib: f64 = kib.with_context(|| format!("{path} has no VmHWM"))?.trim().parse()?;
    Ok(kib / 1024.0)
}
