//! `compare`: measures whether a change makes Ringleader faster or slower, and compares it with other stores. The
//! README explains how to read the result.
//!
//! - [`builds`]: the two versions
//! - [`stores`]: starting Ringleader, etcd and Redis
//! - [`measurement`]: one round with one store
//! - [`bulk`], [`namespaces`] and [`prefixes`]: the other workloads
//! - [`interleaving`]: one round with all stores at once
//! - [`statistics`]: medians, ratios, and which differences are more than noise
//! - [`report`]: the tables and the JSON
//! - `bin/compare-load`: the clients of etcd and Redis, and those of `prefixes`
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line program's output")]

mod builds;
mod bulk;
mod interleaving;
mod measurement;
mod namespaces;
mod prefixes;
mod report;
mod statistics;
mod stores;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use measurement::{LOADS, Sample, VALUE_BYTES};
use prefixes::Prefixes;
use report::Report;
use std::path::{Path, PathBuf};
use stores::{Access, OtherStore, Store};

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Format {
    Table,
    Json,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Workload {
    /// Puts and gets.
    Single,
    /// Puts and gets of 8 KiB.
    Large,
    /// A quiet etcd namespace beside one that gets values of 900 KB.
    Neighbour,
    /// The CPU time in which a front loads a namespace, for each GiB.
    Loading,
    /// Many control planes through the port for tenants. etcd gets the load of one.
    Tenants,
    /// import, scan, export and restore.
    Transfers,
    /// The memory of keys with a TTL.
    Ttls,
    HotKey,
    /// Needs redis-benchmark.
    Pipelines,
    /// Over HTTP.
    Watchers,
    /// Lists, counts, transactions and watches, with the Rust library.
    Prefixes,
}

/// Compare the speed of the working tree with that of a commit, and with other stores.
#[derive(Parser)]
struct Arguments {
    /// The commit, branch, tag or dhtctl file to compare with. [default: HEAD if there are uncommitted changes, otherwise HEAD~1]
    #[arg(conflicts_with = "no_base")]
    base: Option<String>,
    /// Compare only with other stores. Without any, print the figures alone.
    #[arg(long)]
    no_base: bool,
    /// Also compare with these stores, which must be installed.
    #[arg(long, value_name = "STORE,…", value_enum, value_delimiter = ',')]
    with: Vec<OtherStore>,
    /// Compare the working tree with itself: with encryption and without.
    #[arg(long, conflicts_with_all = ["base", "with", "redis_port"])]
    encryption: bool,
    /// Compare the working tree with itself: with --preferred-primary or --backup, and without.
    #[arg(long, conflicts_with_all = ["base", "no_base", "encryption"])]
    itself: bool,
    /// Reach Ringleader through its Redis port, with the same clients as Redis.
    #[arg(long)]
    redis_port: bool,
    /// Reach Ringleader through two etcd fronts, with the same clients as etcd.
    #[arg(long, conflicts_with_all = ["redis_port", "encryption"])]
    etcd_port: bool,
    /// Measure this dhtctl instead of the working tree's.
    #[arg(long, value_name = "FILE", conflicts_with = "encryption")]
    program: Option<PathBuf>,
    /// Use this compare-load instead of building one.
    #[arg(long, value_name = "FILE")]
    load_program: Option<PathBuf>,
    /// Start the working tree's playground with --preferred-primary.
    #[arg(long, conflicts_with = "encryption")]
    preferred_primary: bool,
    /// Start the working tree's playground with --backup.
    #[arg(long, conflicts_with = "encryption")]
    backup: bool,
    /// Switch between the two clusters many times per second. Measures only throughput, but with much less noise.
    #[arg(long, conflicts_with = "with")]
    interleave: bool,
    /// Where to look for `etcd` and `redis-server` before the directories in PATH.
    #[arg(long, value_name = "DIR,…", value_delimiter = ',')]
    programs: Vec<PathBuf>,
    /// What to measure.
    #[arg(long, value_name = "NAME,…", value_enum, value_delimiter = ',', default_value = "single", conflicts_with_all = ["interleave", "encryption"])]
    workloads: Vec<Workload>,
    /// For the workloads `transfers` and `ttls`.
    #[arg(long, value_name = "N", default_value_t = 300_000)]
    keys: usize,
    /// For the workload `tenants`.
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    tenants: u32,
    /// For the workload `prefixes`: only these loads.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = prefixes::LOADS.map(|(name, _)| name))]
    loads: Vec<String>,
    /// For the workload `prefixes`.
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: u32,
    /// How often to measure everything. A verdict needs at least 7 rounds.
    #[arg(long, value_name = "N", default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// How long each load runs.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    #[arg(long, value_enum, default_value = "table")]
    output: Format,
    /// Print a brief table as Markdown, for docs/reference/benchmarks.md.
    #[arg(long, conflicts_with = "output")]
    markdown: bool,
}

fn main() -> Result<()> {
    let mut arguments = Arguments::parse();
    let directory = target_directory()?.join("compare");
    std::fs::create_dir_all(&directory).with_context(|| format!("can't create {}", directory.display()))?;
    let stores = prepare(&arguments, &directory)?;
    if arguments.workloads.iter().any(|workload| matches!(workload, Workload::Prefixes)) {
        arguments.load_program = Some(load_program(&arguments, &directory)?);
    }
    let mut rounds: Vec<Vec<Vec<Sample>>> = vec![Vec::new(); stores.len()];
    for round in 0..arguments.rounds as usize {
        eprintln!("round {} of {}", round + 1, arguments.rounds);
        let mut record = |at: usize, samples: Vec<Sample>| {
            eprintln!("  {:<8}{}", stores[at].name, measurement::rates(&samples));
            rounds[at].push(samples);
        };
        if arguments.interleave {
            let all = interleaving::measure(&stores, &directory, arguments.seconds)?;
            all.into_iter().enumerate().for_each(|(at, samples)| record(at, samples));
        } else {
            for at in order(stores.len(), round) {
                record(at, measure(&stores[at], &directory, &arguments)?);
            }
        }
    }
    let report = Report::new(&stores, &rounds);
    match arguments.output {
        _ if arguments.markdown => println!("{}", report.brief().markdown()),
        Format::Table if stores.len() == 1 => println!("{}", report.markdown()),
        Format::Table => println!("{}", report.text()),
        Format::Json => println!("{:#}", report.json()),
    }
    Ok(())
}

fn measure(store: &Store, directory: &Path, arguments: &Arguments) -> Result<Vec<Sample>> {
    let samples = arguments.workloads.iter().map(|workload| match workload {
        Workload::Single => measurement::measure(store, directory, LOADS, VALUE_BYTES, arguments.seconds),
        Workload::Large => measurement::measure(store, directory, &LOADS[..2], 8 << 10, arguments.seconds),
        Workload::Neighbour => namespaces::neighbour(&store.start(directory)?, arguments.seconds),
        Workload::Loading => namespaces::loading(&store.start(directory)?),
        Workload::Tenants => namespaces::tenants(store, directory, arguments.tenants, arguments.seconds),
        Workload::Transfers => bulk::transfers(store, directory, arguments.keys),
        Workload::Ttls => bulk::ttls(store, directory, arguments.keys),
        Workload::HotKey => bulk::hot_key(&store.start(directory)?, arguments.seconds),
        Workload::Pipelines => bulk::pipelines(&store.start(directory)?),
        Workload::Watchers => bulk::watchers(&store.start(directory)?, directory),
        Workload::Prefixes => {
            let program = arguments.load_program.as_deref().context("compare-load was not built")?;
            let Arguments { ref loads, clients, seconds, .. } = *arguments;
            Prefixes { program, loads, clients, seconds }.measure(store, directory)
        }
    });
    Ok(samples.collect::<Result<Vec<_>>>()?.concat())
}

/// Builds and finds everything to measure. The working tree is first.
fn prepare(arguments: &Arguments, directory: &Path) -> Result<Vec<Store>> {
    if arguments.encryption {
        let build = builds::build_working_tree(directory)?;
        let encrypted = Store::ringleader("new", build.clone(), Access::Encrypted);
        return Ok(vec![encrypted, Store::ringleader("without", build, Access::Plain)]);
    }
    // If one is not installed, nothing has to be built to notice it.
    let find = |store: &OtherStore| Ok((*store, store.find(&arguments.programs)?));
    let others: Vec<(OtherStore, PathBuf)> = arguments.with.iter().map(find).collect::<Result<_>>()?;
    let old = match &arguments.base {
        _ if arguments.no_base || arguments.itself => None,
        Some(file) if Path::new(file).is_file() => {
            Some(builds::Build { description: file.clone(), program: file.into() })
        }
        Some(base) => Some(builds::build_commit(base, directory)?),
        None => Some(builds::build_commit(builds::commit_before_changes()?, directory)?),
    };
    let access = match (arguments.redis_port, arguments.etcd_port) {
        (true, _) => Access::RedisPort { load: load_program(arguments, directory)? },
        (_, true) => Access::EtcdPort { load: load_program(arguments, directory)? },
        _ => Access::Plain,
    };
    // The working tree is built after the commit, so that target/release has its programs afterwards.
    let build = match &arguments.program {
        Some(program) => builds::Build { description: program.display().to_string(), program: program.clone() },
        None => builds::build_working_tree(directory)?,
    };
    let mut new = Store::ringleader("new", build.clone(), access.clone());
    if arguments.preferred_primary {
        new = new.with_flag("--preferred-primary");
    }
    if arguments.backup {
        new = new.with_flag("--backup");
    }
    let mut stores = vec![new];
    if arguments.itself {
        stores.push(Store::ringleader("without", build, access.clone()));
    }
    stores.extend(old.map(|old| Store::ringleader("old", old, access)));
    if !others.is_empty() {
        let load = load_program(arguments, directory)?;
        for (store, program) in others {
            stores.push(Store::other(store, program, load.clone())?);
        }
    }
    Ok(stores)
}

fn load_program(arguments: &Arguments, directory: &Path) -> Result<PathBuf> {
    arguments.load_program.clone().map_or_else(|| builds::build_load(directory), Ok)
}

/// The order in which a round measures so many stores. The first one may find a colder or a quieter machine, so they
/// take turns, and every second round goes backwards.
fn order(stores: usize, round: usize) -> Vec<usize> {
    let mut order: Vec<usize> = (0..stores).map(|at| (at + round / 2) % stores).collect();
    if round % 2 == 1 {
        order.reverse();
    }
    order
}

/// The directory that this program was built in: `target`, unless Cargo's settings say otherwise.
fn target_directory() -> Result<PathBuf> {
    let program = std::env::current_exe()?;
    program.ancestors().nth(2).map(Path::to_owned).context("the program is not in target/PROFILE")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against contradictory flags, which clap only reports when they are used.
    #[test]
    fn the_command_line_is_consistent() {
        <Arguments as clap::CommandFactory>::command().debug_assert();
    }

    /// Guards against an advantage for the store that is always measured first or last.
    #[test]
    fn each_store_is_first_and_last_equally_often() {
        for stores in 1..=4 {
            let rounds: Vec<Vec<usize>> = (0..2 * stores).map(|round| order(stores, round)).collect();
            for store in 0..stores {
                assert_eq!(rounds.iter().filter(|order| order[0] == store).count(), 2, "{rounds:?}");
                assert_eq!(rounds.iter().filter(|order| order[stores - 1] == store).count(), 2, "{rounds:?}");
            }
        }
    }
}
