//! `dht-chaos` tests a real cluster: it starts servers on this machine, injects faults while clients work, and then
//! checks that everything the clients saw is consistent.
//!
//! ```text
//! run ──► cluster (server processes and their files)          ◄── nemesis (one fault at a time)
//!    ├──► network (proxies or namespaces between the servers) ◄──┘
//!    ├──► workload (clients that record every answer) ───────► verdict ─┐
//!    ├──► recovery_probe (how long partitions are unavailable) ─────────┼─► report_files
//!    ├──► waits (each long wait, and its cause) ────────────────────────┤
//!    └──► load_meter (throughput and latency, second by second) ────────┘
//! ```
//!
//! - A run fails if nothing shows that an injected fault took effect.
//! - The next fault begins when the cluster has recovered. Since the cluster promises to survive each single fault, it
//!   must always recover.
//! - An operation without an answer may take effect at any later time, or never. A run fails if its history cannot be
//!   judged.
//! - No processes or files are left behind, except the files of a failed run.
//!
//! Only the faults are repeatable, not their interleaving with the servers' work. Use the simulator (`tests/simulators/sim`) to
//! repeat an execution exactly.

mod cli;
mod cluster;
mod error;
mod fault_schedule;
mod history;
mod load_meter;
mod nemesis;
mod network;
mod progress_display;
mod random;
mod recovery_probe;
mod report_files;
mod run;
mod waits;
mod workload;

use clap::Parser as _;
use cli::{Cli, Command, RunFlags};
use cluster::{CHILD_VARIABLE, TRACED_VARIABLE};
use daemon::{Exit, Failure};
use progress_display::print;
use std::ffi::OsString;
use std::process::ExitCode;

/// Runs the command line in `arguments`, which begin with the program's name. If a server's name follows, this process
/// becomes that server; this is how the harness starts servers.
pub fn main(mut arguments: Vec<OsString>) -> ExitCode {
    let server = match arguments.get(1).and_then(|word| word.to_str()) {
        Some("viewleader") => viewleader::cli::main_in,
        Some("storaged") => storaged::cli::main_in,
        _ => return daemon::main_with("dht-chaos", run(arguments)),
    };
    if std::env::var_os(CHILD_VARIABLE).is_some()
        && let Err(failure) = cluster::die_with_parent().and_then(|()| report_calls())
    {
        return daemon::main_with("dht-chaos", async { Err(failure) });
    }
    server(faults::environment(), arguments.split_off(1))
}

fn report_calls() -> Result<(), Failure> {
    if std::env::var_os(TRACED_VARIABLE).is_none() {
        return Ok(());
    }
    faults::power::report_calls()
        .map_err(|error| Failure::unavailable(format!("cannot prepare for power cuts: {error}")))
}

async fn run(arguments: Vec<OsString>) -> Result<Exit, Failure> {
    cluster::clean_up_on_panic();
    let Cli { command } = daemon::settings::parse(arguments)?;
    match command {
        Command::Run(flags) => run::run(&flags).await,
        Command::Matrix(flags) => run::run(&flags.by_rounds()).await,
        Command::Replay(replay) => run::run(&replayed(&replay)?).await,
        Command::Faults => list(nemesis::KINDS.iter().map(|(_, name, about)| (*name, *about))),
        Command::Workloads => list(workload::WORKLOADS.iter().map(|(name, about, _)| (*name, *about))),
    }
}

/// The flags of the run that a report describes.
fn replayed(replay: &cli::ReplayFlags) -> Result<RunFlags, Failure> {
    let path = replay.path.display();
    let unusable = |why: String| Failure::usage(format!("cannot replay {path}: {why}"));
    let text = std::fs::read_to_string(&replay.path).map_err(|error| unusable(error.to_string()))?;
    let command = report_files::command_of(&text).map_err(|error| unusable(error.to_string()))?;
    match Cli::try_parse_from(command.split_whitespace()).map(|cli| cli.command) {
        Ok(Command::Run(mut flags)) => {
            flags.report.clone_from(&replay.report);
            Ok(flags)
        }
        _ => Err(unusable(format!("it was not created by a run: {command}"))),
    }
}

fn list(lines: impl Iterator<Item = (&'static str, &'static str)>) -> Result<Exit, Failure> {
    let text: String = lines.map(|(name, about)| format!("  {name:<20}{about}\n")).collect();
    print(&text)?;
    Ok(Exit::Done)
}
