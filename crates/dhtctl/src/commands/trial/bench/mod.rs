//! `bench`: measures throughput, latency, and the longest interruption.

mod cpu_time;
mod flags;
mod keys;
mod load;
mod report;

pub(crate) use flags::BenchFlags;

use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::GlobalFlags;
use crate::terminal::output::{self, Format};
use crate::terminal::waiting;
use cpu_time::CpuTime;
use daemon::{Exit, Failure};
use flags::Workload;
use keys::Taken;
use load::{Load, Progress};
use std::sync::Arc;
use std::time::Duration;

pub(crate) async fn run(globals: &GlobalFlags, flags: BenchFlags) -> Result<Exit, Failure> {
    let client = globals.connect(&flags.cluster).await?;
    // Looking at the keys would bring them into the caches, so a run that writes nothing doesn't.
    let taken = match flags.workload {
        Workload::Get | Workload::Read2 if flags.reuse_keys => Taken::default(),
        _ => Taken::find(&client, flags.keys, flags.value_bytes).await.map_err(to_failure)?,
    };
    let load = Arc::new(Load::new(client, &flags, &taken));
    if flags.workload.reads() && !flags.reuse_keys {
        load.write_all_keys().await.map_err(to_failure)?;
    }
    let cpu_time = flags.cluster_file.as_deref().map(CpuTime::start).transpose()?;
    output::note_debug_build();
    let mut running = load.start(Duration::from_secs(flags.seconds));
    show_progress(&mut running, &flags).await;
    let results = running.finish().await?;
    let cpu_us = cpu_time.map(|before| before.elapsed_us()).transpose()?;
    let report = report::Report::new(&flags, &results, cpu_us);
    match globals.output {
        Format::Table => output::line(&report.text())?,
        Format::Json | Format::Raw => output::write_json(&report.json())?,
    }
    Ok(if results.operations == 0 { Exit::Unavailable } else { Exit::Done })
}

/// Updates one line on a terminal, and prints a line per second elsewhere.
async fn show_progress(running: &mut load::Running, flags: &BenchFlags) {
    let bar = waiting::take_terminal().then(indicatif::ProgressBar::new_spinner);
    let mut every = tokio::time::interval(Duration::from_secs(1));
    every.tick().await;
    let mut before = Progress::default();
    for second in 1..=flags.seconds {
        tokio::select! {
            _ = every.tick() => {}
            () = running.ended() => break,
        }
        let now = running.progress();
        let text = format!(
            "{second:>4} of {} s  {:>8} {}/s  {} errors",
            flags.seconds,
            now.operations - before.operations,
            flags.workload.name(),
            now.errors
        );
        before = now;
        match &bar {
            Some(bar) => bar.set_message(text),
            None => output::note(&text),
        }
    }
    if let Some(bar) = bar {
        bar.finish_and_clear();
    }
}
