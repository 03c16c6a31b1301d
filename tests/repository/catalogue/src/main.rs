//! `catalogue`: switches on each bug and shows which test catches it.
#![allow(clippy::print_stdout, reason = "a command-line program's output")]

use anyhow::{Context, Result, ensure};
use catalogue::last_seeds::LastSeeds;
use catalogue::run::{self, Caught, Programs};
use catalogue::{Bug, Catalogue, Catcher, scratch, table, workspace};
use clap::Parser;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

/// Break the code in every way that the catalogue describes, and check that a test notices.
///
/// The exit code is 1 if a bug was not caught by each test that is expected to catch it.
#[derive(Parser)]
struct Arguments {
    /// Run only bugs whose names contain one of these texts.
    #[arg(long, value_name = "TEXT,…", value_delimiter = ',', default_value = "")]
    only: Vec<String>,
    /// Run only the tests in `caught_by` that begin with one of these texts, such as `seeds` or `test wal`.
    #[arg(long, value_name = "TEXT,…", value_delimiter = ',', default_value = "")]
    by: Vec<String>,
    /// Write down the seeds that catch the bugs, so that the next run tries them first.
    #[arg(long)]
    update_seeds: bool,
    /// Write the table of the README and run nothing.
    #[arg(long)]
    update_readme: bool,
    /// Only check that every bug compiles.
    #[arg(long)]
    check: bool,
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    let catalogue = Catalogue::load(workspace())?;
    if arguments.update_readme {
        let path = workspace().join("tests/repository/catalogue/README.md");
        let page = table::update(&std::fs::read_to_string(&path)?, &catalogue).context("the README has no table")?;
        std::fs::write(path, page)?;
        return Ok(ExitCode::SUCCESS);
    }
    let runs: Vec<(&Bug, &Catcher)> = (catalogue.bugs.iter())
        .filter(|bug| arguments.only.iter().any(|text| bug.name.contains(text)))
        .flat_map(|bug| bug.caught_by.iter().map(move |test| (bug, test)))
        .filter(|(_, test)| arguments.by.iter().any(|text| test.to_string().starts_with(text)))
        .collect();
    ensure!(!runs.is_empty(), "no bug matches --only and --by; README.md lists the bugs");
    let target = target_directory()?;
    let copy = target.join("catalogue/source");
    scratch::update(&catalogue, workspace(), &copy)?;
    if arguments.check {
        run::check(&copy, &target)?;
        println!("all {} bugs compile", catalogue.bugs.len());
        return Ok(ExitCode::SUCCESS);
    }
    let programs = Programs::build(&copy, &target, runs.iter().map(|(_, test)| *test))?;

    let started = Instant::now();
    // A test that fails without any bug proves nothing.
    let tests: BTreeSet<&Catcher> = runs.iter().map(|(_, test)| *test).collect();
    let tests: Vec<_> = tests.into_iter().filter(|test| matches!(test, Catcher::Test { .. })).collect();
    let mut failed = BTreeSet::new();
    in_parallel(&tests, |test| match programs.run_without_bug(test) {
        Ok(outcome) if outcome.caught.is_none() => None,
        Ok(outcome) => Some(format!("`{test}` fails without any bug: {outcome}\n{}", outcome.output)),
        Err(error) => Some(format!("`{test}`: {error:#}")),
    })
    .into_iter()
    .flatten()
    .for_each(|problem| {
        println!("{problem}");
        failed.insert(problem);
    });
    let mut last_seeds = LastSeeds::load(workspace())?;
    let outcomes = in_parallel(&runs, |&(bug, test)| {
        let outcome = programs.run(bug, test, last_seeds.get(bug, test));
        let line = outcome.as_ref().map_or_else(|error| format!("NOT CAUGHT: {error:#}"), ToString::to_string);
        println!("{:<30} {:<44} {line}", bug.name, test.to_string());
        (bug, test, outcome.ok().and_then(|outcome| outcome.caught))
    });
    let mut missed = BTreeSet::new();
    for (bug, test, caught) in outcomes {
        match caught {
            None => missed.extend([bug.name.as_str()]),
            Some(Caught { seed: Some(seed), .. }) => last_seeds.set(bug, test, seed),
            Some(_) => {}
        }
    }
    if arguments.update_seeds {
        last_seeds.save(workspace(), &catalogue)?;
    }
    let bugs: BTreeSet<&str> = runs.iter().map(|(bug, _)| bug.name.as_str()).collect();
    let (caught, seconds) = (bugs.len() - missed.len(), started.elapsed().as_secs());
    println!("\n{caught} of {} bugs caught in {} min {} s", bugs.len(), seconds / 60, seconds % 60);
    if !missed.is_empty() {
        println!("not caught: {}", missed.into_iter().collect::<Vec<_>>().join(", "));
        return Ok(ExitCode::FAILURE);
    }
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Calls `work` for each item, on as many threads as there are cores.
fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let result = work(item);
                    results.lock().push(result);
                }
            });
        }
    });
    results.into_inner()
}

/// The directory that this program was built in: `target`, unless Cargo's settings say otherwise.
fn target_directory() -> Result<PathBuf> {
    let program = std::env::current_exe()?;
    program.ancestors().nth(2).map(Path::to_owned).context("the program is not in target/PROFILE")
}
