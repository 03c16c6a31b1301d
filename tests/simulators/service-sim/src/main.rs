//! `service-sim`: runs seeds, and prints the promises that they violate.
#![allow(clippy::print_stdout, reason = "a command-line program's output")]

use clap::Parser;
use service_sim::{Moment, Report, Subject, run};
use std::collections::BTreeMap;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// A run with fewer seeds may miss a rare moment.
const SEEDS_FOR_ALL_MOMENTS: u64 = 500;

/// Simulate the backup and restores, or the etcd fronts. The exit code is 1 if a promise was violated.
#[derive(Parser)]
struct Arguments {
    subject: Subject,
    /// One seed, or a range.
    #[arg(long, value_name = "FIRST..END", default_value = "0..1000", value_parser = seeds)]
    seeds: Range<u64>,
    /// End after this time, even if seeds are left.
    #[arg(long)]
    minutes: Option<u64>,
    /// Print all events.
    #[arg(long)]
    trace: bool,
    /// How many seeds run at a time. [default: one for each core]
    #[arg(long)]
    jobs: Option<usize>,
    /// Continue after a seed that fails.
    #[arg(long)]
    keep_going: bool,
}

fn seeds(text: &str) -> Result<Range<u64>, std::num::ParseIntError> {
    match text.split_once("..") {
        Some((first, end)) => Ok(first.parse()?..end.parse()?),
        None => text.parse().map(|seed| seed..seed + 1),
    }
}

#[derive(Default)]
struct Tally {
    seeds: u64,
    simulated: Duration,
    moments: BTreeMap<Moment, u64>,
    /// For each promise, the number of seeds that violate it.
    violations: BTreeMap<&'static str, u64>,
    panics: u64,
}

impl Tally {
    /// A seed that has panicked has no report.
    fn add(&mut self, seed: u64, report: Option<Report>) {
        self.seeds += 1;
        let Some(report) = report else {
            self.panics += 1;
            return println!("seed {seed} has panicked");
        };
        self.simulated += report.simulated;
        for (moment, count) in report.moments {
            *self.moments.entry(moment).or_default() += count;
        }
        for violation in report.violations {
            let count = self.violations.entry(violation.promise).or_default();
            *count += 1;
            if *count <= 3 {
                println!("seed {seed} violated {}: {}", violation.promise, violation.what);
            }
        }
    }

    /// A run that is cut short may miss a rare moment by bad luck, unless it has the first seeds, which are known to meet all.
    fn must_have_all_moments(&self, asked: &Range<u64>) -> bool {
        self.seeds >= SEEDS_FOR_ALL_MOMENTS && (asked.start == 0 || asked.start + self.seeds == asked.end)
    }

    /// Returns whether all is well.
    fn print(&self, subject: Subject, asked: &Range<u64>) -> bool {
        println!("{} seeds, {} simulated hours", self.seeds, self.simulated.as_secs() / 3600);
        for moment in subject.moments() {
            println!("{:>9} {moment:?}", self.moments.get(moment).copied().unwrap_or_default());
        }
        for (promise, seeds) in &self.violations {
            println!("{seeds:>9} seeds violated {promise}");
        }
        let lacks_moment = self.must_have_all_moments(asked)
            && subject.moments().iter().any(|moment| !self.moments.contains_key(moment));
        if lacks_moment {
            println!("one of these moments never came, so the run has shown less than it should");
        }
        self.violations.is_empty() && self.panics == 0 && !lacks_moment
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let jobs = arguments.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let end = arguments.minutes.map(|minutes| Instant::now() + Duration::from_secs(60 * minutes));
    let (subject, mut tally) = (arguments.subject, Tally::default());
    // All jobs draw from one counter, so the seeds of a run have no gaps.
    let (next_seed, must_stop) = (AtomicU64::new(arguments.seeds.start), AtomicBool::new(false));
    let take_seed = || {
        let may_go_on = !must_stop.load(Ordering::Relaxed) && end.is_none_or(|end| Instant::now() < end);
        may_go_on.then(|| next_seed.fetch_add(1, Ordering::Relaxed)).filter(|seed| arguments.seeds.contains(seed))
    };
    let work = &|sender: mpsc::Sender<(u64, Option<Report>)>| {
        while let Some(seed) = take_seed() {
            let report = std::panic::catch_unwind(|| run(subject, seed)).ok();
            let has_failed = report.as_ref().is_none_or(|report| !report.violations.is_empty());
            must_stop.fetch_or(has_failed && !arguments.keep_going, Ordering::Relaxed);
            let _ending = sender.send((seed, report));
        }
    };
    std::thread::scope(|scope| {
        let (sender, reports) = mpsc::channel();
        for _ in 0..jobs {
            let sender = sender.clone();
            scope.spawn(move || work(sender));
        }
        drop(sender);
        for (seed, report) in reports {
            if let Some(report) = report.as_ref().filter(|_| arguments.trace) {
                print!("{}", report.trace);
            }
            tally.add(seed, report);
        }
    });
    if tally.print(subject, &arguments.seeds) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
