//! `client-sim`: runs seeds until one violates a promise.
#![allow(clippy::print_stdout, reason = "a command-line program's output")]

use clap::Parser;
use client_sim::{Story, run};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::num::ParseIntError;
use std::ops::Range;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Simulate programs that use the client library. The exit code is 1 if a promise was violated.
#[derive(Parser)]
struct Arguments {
    /// One seed, or a range.
    #[arg(long, value_name = "FIRST..END", default_value = "0..100", value_parser = seeds)]
    seeds: Range<u64>,
    /// Tell only this story. [default: the seeds take turns]
    #[arg(long)]
    story: Option<Story>,
    /// End after this time, even if seeds are left.
    #[arg(long)]
    minutes: Option<u64>,
    /// Print the events of all runs, not only of those that fail. RUST_LOG adds the log of the library.
    #[arg(long)]
    trace: bool,
    /// How many seeds run at a time. [default: one for each core]
    #[arg(long)]
    jobs: Option<usize>,
    /// Continue after a seed that fails, and print no events.
    #[arg(long)]
    keep_going: bool,
}

fn seeds(text: &str) -> Result<Range<u64>, ParseIntError> {
    let Some((first, end)) = text.split_once("..") else { return text.parse().map(|seed| seed..seed + 1) };
    Ok(first.parse()?..end.parse()?)
}

/// What all jobs share.
struct Tally {
    left: Range<u64>,
    failed: u64,
    counts: BTreeMap<&'static str, u64>,
}

fn work(arguments: &Arguments, tally: &Mutex<Tally>, end: Option<Instant>) {
    let tally = || tally.lock();
    while end.is_none_or(|end| Instant::now() < end) {
        let Some(seed) = tally().left.next() else { return };
        let story = arguments.story.unwrap_or(Story::of_seed(seed));
        let report = std::panic::catch_unwind(|| run(story, seed));
        let mut tally = tally();
        let has_failed = report.as_ref().map_or(true, |report| !report.violations.is_empty());
        match report {
            Ok(report) => {
                if arguments.trace || (has_failed && !arguments.keep_going) {
                    print!("{}", report.trace);
                }
                for violation in report.violations {
                    println!("seed {seed} violated {}: {} ({story:?})", violation.promise, violation.what);
                }
                report.counts.into_iter().for_each(|(what, count)| *tally.counts.entry(what).or_default() += count);
            }
            Err(_) => println!("seed {seed} has panicked ({story:?})"),
        }
        tally.failed += u64::from(has_failed);
        if has_failed && !arguments.keep_going {
            tally.left = 0..0;
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.trace && std::env::var_os("RUST_LOG").is_some() {
        tracing_subscriber::fmt::init();
    }
    let jobs = arguments.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let end = arguments.minutes.map(|minutes| Instant::now() + Duration::from_secs(60 * minutes));
    let tally = Mutex::new(Tally { left: arguments.seeds.clone(), failed: 0, counts: BTreeMap::new() });
    std::thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(|| work(&arguments, &tally, end)))));
    let Tally { failed, counts, .. } = tally.into_inner();
    counts.iter().for_each(|(what, count)| println!("{count:>9} {what}"));
    println!("{failed:>9} seeds failed");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
