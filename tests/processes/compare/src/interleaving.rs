//! One round in which all stores run at once, and their clients take turns many times per second.
//!
//! A virtual machine's speed can change by a quarter from one second to the next. Short turns give every store the same share
//! of fast and slow moments. Only throughput can be measured so: latencies would include the pauses.

use crate::measurement::{Figure, Sample, VALUE_BYTES, bench_results, command_for};
use crate::stores::{Cluster, Store};
use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

const CLIENTS: u32 = 64;
/// The turns vary, so that nothing periodic always hits the same store. They are too short for a client's timeout.
const TURNS_MS: [u64; 5] = [41, 83, 59, 71, 47];

/// Returns the samples of each store.
pub(crate) fn measure(stores: &[Store], directory: &Path, seconds: u64) -> Result<Vec<Vec<Sample>>> {
    let clusters: Vec<Cluster> = stores.iter().map(|store| store.start(directory)).collect::<Result<_>>()?;
    let mut samples = vec![Vec::new(); stores.len()];
    for workload in ["put", "get"] {
        let start = |cluster: &Cluster| {
            let mut command =
                command_for(&cluster.bench, (workload, CLIENTS), VALUE_BYTES, seconds * stores.len() as u64)?;
            Ok(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
        };
        let mut loads: Vec<Child> = clusters.iter().map(start).collect::<Result<_>>()?;
        take_turns(&mut loads)?;
        for ((load, samples), store) in loads.into_iter().zip(&mut samples).zip(stores) {
            let results = bench_results(&load.wait_with_output()?)
                .with_context(|| format!("{}: {workload} failed", store.name))?;
            let value = results["per_second"].as_f64().context("the benchmark reports no rate")? * stores.len() as f64;
            samples.push(Sample { load: format!("{workload}, {CLIENTS} clients"), figure: Figure::PerSecond, value });
        }
    }
    Ok(samples)
}

/// Lets one process run at a time, until all have ended. The turns of those that have ended stay unused.
fn take_turns(loads: &mut [Child]) -> Result<()> {
    for load in &mut *loads {
        signal(load, Signal::STOP)?;
    }
    for turn_ms in TURNS_MS.into_iter().cycle() {
        let mut any_runs = false;
        for load in &mut *loads {
            signal(load, Signal::CONT)?;
            std::thread::sleep(Duration::from_millis(turn_ms));
            any_runs |= signal(load, Signal::STOP)?;
        }
        if !any_runs {
            break;
        }
    }
    Ok(())
}

/// Returns false if the process has ended.
fn signal(process: &mut Child, signal: Signal) -> Result<bool> {
    let runs = process.try_wait()?.is_none();
    if runs {
        kill_process(Pid::from_child(process), signal)?;
    }
    Ok(runs)
}
