//! `compare-load`: the clients of other stores. It does the same as `dhtctl bench`, and prints the same JSON.
//!
//! It is a program of its own because it must be built in release mode. Otherwise it would be slower than the stores.
//! One thread is enough for all clients, and wakes up less often than several.
//!
//! - [`load`]: the clients' requests, and what is measured
//! - [`etcd`], [`http`] and [`redis`]: the connections
//! - [`tenants`]: the load of many small clients of etcd
//! - [`prefixes`]: the loads on groups of keys, also for Ringleader's library
//! - [`cpu_time`]: the CPU time of the servers
#![allow(clippy::print_stdout, reason = "a command-line program's output")]

mod cpu_time;
mod etcd;
mod http;
mod load;
mod prefixes;
mod redis;
mod tenants;

use anyhow::{Context, Result, bail};
use clap::{Parser, ValueEnum};
use load::Load;
use prefixes::{Operation, Plan, PrefixLoad, Work};
use std::time::Duration;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Store {
    Etcd,
    Redis,
    /// Through its Redis port.
    Ringleader,
    /// Ringleader, through its HTTP port.
    Http,
    /// Ringleader, through its Rust library.
    Library,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Workload {
    Put,
    Get,
    /// Each client is a tenant.
    Tenants,
    /// One put of the tenant after those.
    FirstPut,
    /// The one that --load names.
    Prefixes,
    /// The one that --operation names.
    Operation,
}

/// Put a load on a store, for `compare`.
#[derive(Parser)]
struct Arguments {
    store: Store,
    workload: Workload,
    /// All members of the etcd cluster, the Redis primary, or the viewleaders.
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', required = true)]
    servers: Vec<String>,
    /// The servers' processes, to measure their CPU time.
    #[arg(long, value_name = "PID,…", value_delimiter = ',', required = true)]
    pids: Vec<u32>,
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: u32,
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    #[arg(long, value_name = "N")]
    value_bytes: u32,
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Has a directory with the credentials of each tenant.
    #[arg(long, value_name = "DIR")]
    credentials: Option<std::path::PathBuf>,
    #[arg(long, value_name = "NAME")]
    load: Option<PrefixLoad>,
    #[arg(long, value_name = "NAME")]
    operation: Option<Operation>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let (servers, credentials, tenants) =
        (&arguments.servers, arguments.credentials.as_deref(), arguments.clients as usize);
    let results = match arguments.workload {
        Workload::Tenants => tenants::run(servers, credentials, tenants, arguments.seconds, &arguments.pids).await?,
        Workload::FirstPut => tenants::first_put(&servers[0], credentials, tenants).await?,
        Workload::Put | Workload::Get => single_keys(arguments).await?,
        Workload::Prefixes => {
            groups_of_keys(Work::Load(arguments.load.context("--load is missing")?), arguments).await?
        }
        Workload::Operation => {
            groups_of_keys(Work::Operation(arguments.operation.context("--operation is missing")?), arguments).await?
        }
    };
    println!("{results}");
    Ok(())
}

async fn single_keys(arguments: Arguments) -> Result<serde_json::Value> {
    let load = Load {
        writes: matches!(arguments.workload, Workload::Put),
        clients: arguments.clients as usize,
        keys: (0..arguments.keys).map(|number| format!("bench-{number:08}").into()).collect(),
        value: vec![b'v'; arguments.value_bytes as usize].into(),
        duration: Duration::from_secs(arguments.seconds),
        pids: arguments.pids,
    };
    let count = load.connections();
    Ok(match arguments.store {
        Store::Etcd => load.run(etcd::connect(&arguments.servers, count).await?).await?,
        Store::Redis => load.run(redis::connect(&arguments.servers, count).await?).await?,
        Store::Ringleader => load.run(redis::connect_to_ringleader(&arguments.servers, count).await?).await?,
        Store::Http => load.run(http::connect(&arguments.servers, count).await?).await?,
        Store::Library => bail!("use dhtctl bench for puts and gets"),
    })
}

async fn groups_of_keys(work: Work, arguments: Arguments) -> Result<serde_json::Value> {
    let plan = Plan {
        work,
        clients: arguments.clients as usize,
        value: vec![b'v'; arguments.value_bytes as usize].into(),
        duration: Duration::from_secs(arguments.seconds),
        pids: arguments.pids,
    };
    match arguments.store {
        Store::Etcd => plan.run_on_etcd(&arguments.servers).await,
        Store::Library => plan.run_on_library(&arguments.servers).await,
        Store::Redis | Store::Ringleader | Store::Http => bail!("Redis and HTTP have only puts and gets"),
    }
}
