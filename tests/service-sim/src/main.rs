//! `service-sim`: runs seeds, and prints the promises that they violate.
#![allow(clippy::print_stdout, reason = "a command-line program's output")]

use clap::Parser;
use service_sim::{Moment, Report, Subject, run};
use std::collections::BTreeMap;
use std::ops::Range;
use std::process::ExitCode;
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
}

impl Tally {
    fn add(&mut self, seed: u64, report: Report) {
        self.seeds += 1;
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

    /// Returns whether all is well.
    fn print(&self, subject: Subject) -> bool {
        println!("{} seeds, {} simulated hours", self.seeds, self.simulated.as_secs() / 3600);
        for moment in subject.moments() {
            println!("{:>9} {moment:?}", self.moments.get(moment).copied().unwrap_or_default());
        }
        for (promise, seeds) in &self.violations {
            println!("{seeds:>9} seeds violated {promise}");
        }
        let lacks_moment = self.seeds >= SEEDS_FOR_ALL_MOMENTS
            && subject.moments().iter().any(|moment| !self.moments.contains_key(moment));
        if lacks_moment {
            println!("one of these moments never came, so the run has shown less than it should");
        }
        self.violations.is_empty() && !lacks_moment
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let jobs = arguments.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let end = arguments.minutes.map(|minutes| Instant::now() + Duration::from_secs(60 * minutes));
    let (subject, mut tally) = (arguments.subject, Tally::default());
    std::thread::scope(|scope| {
        let (sender, reports) = mpsc::channel();
        for job in 0..jobs {
            let (sender, seeds) = (sender.clone(), arguments.seeds.clone().skip(job).step_by(jobs));
            scope.spawn(move || {
                for seed in seeds.take_while(|_| end.is_none_or(|end| Instant::now() < end)) {
                    let report = std::panic::catch_unwind(|| run(subject, seed));
                    let _ending = sender.send((seed, report.unwrap_or_else(|_| panic!("seed {seed} has panicked"))));
                }
            });
        }
        drop(sender);
        for (seed, report) in reports {
            if arguments.trace {
                print!("{}", report.trace);
            }
            tally.add(seed, report);
        }
    });
    if tally.print(subject) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
