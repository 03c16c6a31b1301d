//! `sim`: runs the simulator.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line program's output")]

use clap::Parser;
use parking_lot::Mutex;
use sim::large_cluster::{LargeCluster, NodeCosts, ViewleaderCosts};
use sim::{Counts, Report, Scenario, TraceDetail};
use std::process::ExitCode;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;
use types::NodeId;

/// How many lines of a failing seed's trace to show without `--trace`.
const TAIL: usize = 60;

/// Run the deterministic simulator.
///
/// Each seed is one simulated cluster with its own faults. For a seed that fails, the output says which invariant was
/// violated, what happened before, and how to repeat it. The exit code is 1 if a seed failed.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Seeds to run: a number, or FIRST..END without END.
    #[arg(long, default_value = "0..1000", value_parser = seeds)]
    seeds: (u64, u64),
    /// Begin no further seed after so many minutes.
    #[arg(long)]
    minutes: Option<u64>,
    /// Number of threads.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=256))]
    jobs: u64,
    /// Which faults occur: calm, network, crashes, pauses, viewleader, damage or storm. By default each seed chooses.
    /// `ranges` adds lists, and transactions that depend on them, to any of these.
    /// `availability` is the other kind of run, which judges how long clients wait and what `status` says.
    #[arg(long, value_parser = scenario)]
    scenario: Option<Scenario>,
    /// Print everything that happens.
    #[arg(long)]
    trace: bool,
    /// Run each seed twice and compare the traces.
    #[arg(long, conflicts_with = "trace")]
    twice: bool,
    /// Continue after a seed that fails.
    #[arg(long)]
    keep_going: bool,
}

#[derive(Clone, Copy, clap::Subcommand)]
enum Command {
    /// Crash a node before and after every kind of record and message, and print a table.
    Matrix,
    /// Let nodes of a large cluster die, and print what each death costs the viewleaders and the other nodes.
    Large,
}

fn seeds(text: &str) -> Result<(u64, u64), String> {
    let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text:?} is not a seed"));
    let (first, end) = match text.split_once("..") {
        Some((first, end)) => (number(first)?, number(end)?),
        None => number(text).map(|seed| (seed, seed.saturating_add(1)))?,
    };
    if first >= end { Err("the range is empty".into()) } else { Ok((first, end)) }
}

fn scenario(text: &str) -> Result<Scenario, String> {
    let names: Vec<_> = Scenario::ALL.iter().map(|scenario| scenario.name()).collect();
    Scenario::named(text).ok_or_else(|| format!("choose one of {}", names.join(", ")))
}

fn replay(seed: u64, scenario: Option<Scenario>) -> String {
    let scenario = scenario.map(|scenario| format!(" --scenario {scenario}")).unwrap_or_default();
    format!("cargo run --release -p sim -- --seeds {seed}{scenario} --trace")
}

thread_local! {
    static RUNNING: std::cell::Cell<Option<(u64, Option<Scenario>)>> = const { std::cell::Cell::new(None) };
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match arguments.command {
        Some(Command::Matrix) => {
            let report = sim::crash_matrix::run(3, arguments.jobs);
            print!("{report}");
            return if report.holds() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
        }
        Some(Command::Large) => {
            show_deaths();
            return ExitCode::SUCCESS;
        }
        None => {}
    }
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default_hook(panic);
        if let Some((seed, scenario)) = RUNNING.get() {
            eprintln!("seed {seed} panicked\n  repeat with: {}", replay(seed, scenario));
        }
    }));
    let (first, end) = arguments.seeds;
    let next = AtomicU64::new(first);
    let stop = AtomicBool::new(false);
    let total = Mutex::new((Counts::default(), 0u64, Vec::new(), 0u64));
    let began = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs.min(end - first) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || arguments.minutes.is_some_and(|most| began.elapsed().as_secs() / 60 >= most) {
                        return;
                    }
                    RUNNING.set(Some((seed, arguments.scenario)));
                    let report = run(seed, &arguments);
                    let difference = if arguments.twice { difference(seed, arguments.scenario) } else { None };
                    let failed = report.violation.is_some() || difference.is_some();
                    if failed && !arguments.keep_going {
                        stop.store(true, Ordering::Relaxed);
                    }
                    let mut total = total.lock();
                    total.0 = total.0.plus(report.counts);
                    total.1 += 1;
                    total.3 = total.3.wrapping_add(report.hash.rotate_left(seed as u32));
                    if failed {
                        total.2.push(seed);
                        show(&report, &arguments);
                        difference.iter().for_each(|what| println!("seed {seed} gives two different traces: {what}"));
                    } else if arguments.trace {
                        report.trace.iter().for_each(|line| println!("{line}"));
                    }
                }
            });
        }
    });
    let (counts, run, mut failed, traces) = total.into_inner();
    let seconds = began.elapsed().as_secs_f64();
    println!("{run} seeds in {seconds:.1} s ({:.0} per minute)", run as f64 * 60.0 / seconds.max(1e-9));
    println!("{}", format!("{counts:?}").replace("Counts { ", "").replace(" }", ""));
    println!("hash of all traces: {traces:016x} (the same program and seeds always give the same hash)");
    if failed.is_empty() {
        let twice = if arguments.twice { ", and each seed gave the same trace twice" } else { "" };
        println!("no violations{twice}");
        return ExitCode::SUCCESS;
    }
    failed.sort_unstable();
    println!("{} seeds failed: {failed:?}", failed.len());
    ExitCode::FAILURE
}

/// Several deaths, because some cost more than others.
fn show_deaths() {
    const NODES: u32 = 300;
    const PARTITIONS: u32 = 16_384;
    const SECONDS: u64 = 10;
    static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let mut cluster = LargeCluster::new(NODES, PARTITIONS, || BEGAN.elapsed());
    println!("{NODES} nodes with {PARTITIONS} partitions. Each row covers {SECONDS} s.\n");
    println!("| | Viewleaders: time (ms) | Commands | Any other node: views | Configurations | Messages | Reports |");
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    cluster.reset_costs();
    cluster.run_for(SECONDS * 1000);
    let idle = cluster.viewleader_costs().time;
    println!("| nothing happens | {:.0} | | | | | |", idle.as_secs_f64() * 1000.0);
    for dead in (1..=5).map(|nth| NodeId(nth * 50)) {
        cluster.kill(dead);
        cluster.run_for(SECONDS * 1000);
        let ViewleaderCosts { commands, time } = cluster.viewleader_costs();
        let nodes: Vec<NodeCosts> = cluster.node_costs().map(|(_, costs)| costs).collect();
        let most = |cost: fn(&NodeCosts) -> usize| nodes.iter().map(cost).max().unwrap_or_default();
        println!(
            "| {dead} dies | {:.0} | {commands} | {} | {} | {} | {} |",
            time.as_secs_f64() * 1000.0,
            most(|costs| costs.views),
            most(|costs| costs.configurations),
            most(|costs| costs.messages),
            most(|costs| costs.reports),
        );
    }
}

/// The lines of a trace take ten times as long as the run itself, so they are only made for seeds that failed.
fn run(seed: u64, arguments: &Arguments) -> Report {
    if arguments.trace {
        return sim::run(seed, arguments.scenario, TraceDetail::Everything);
    }
    let report = sim::run(seed, arguments.scenario, TraceDetail::Nothing);
    // A run of availability takes minutes of simulated time, and its last lines would explain nothing.
    let wants_tail = report.violation.is_some() && report.scenario != Scenario::Availability;
    if wants_tail { sim::run(seed, arguments.scenario, TraceDetail::Tail(TAIL)) } else { report }
}

/// Where two runs of the same seed differ.
fn difference(seed: u64, scenario: Option<Scenario>) -> Option<String> {
    let [first, second] = [(); 2].map(|()| sim::run(seed, scenario, TraceDetail::Everything));
    if let Some((line, other)) = first.trace.iter().zip(&second.trace).find(|(line, other)| line != other) {
        return Some(format!("first {line:?}, then {other:?}"));
    }
    let (lines, others) = (first.trace.len(), second.trace.len());
    let same = lines == others && first.hash == second.hash;
    (!same).then(|| format!("{lines} and {others} lines, with hashes {:016x} and {:016x}", first.hash, second.hash))
}

fn show(report: &Report, arguments: &Arguments) {
    let Some(violation) = &report.violation else { return };
    println!("seed {} ({}) violated {violation}", report.seed, report.scenario);
    report.trace.iter().for_each(|line| println!("  {line}"));
    println!("  repeat with: {}\n", replay(report.seed, arguments.scenario));
}
