//! Workloads that need a front of their own. For Ringleader, they need `--etcd-port`.

use crate::bulk::sample;
use crate::measurement::{Figure, KEYS, Sample, VALUE_BYTES, bench_results, command_for};
use crate::stores::{Cluster, Server, Store, free_addresses};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const NOISY_VALUE_BYTES: usize = 900_000;
/// With the benchmark's keys, a namespace of such values has 250 MiB.
const LOADED_VALUE_BYTES: usize = 25 << 10;
const LOADING_MAX: Duration = Duration::from_secs(120);

/// One client's puts, while four others write large values. etcd has no namespaces, so they share its members.
pub(crate) fn neighbour(cluster: &Cluster, seconds: u64) -> Result<Vec<Sample>> {
    let front = cluster.dhtctl.is_some().then(|| Front::start(cluster)).transpose()?;
    let bench = |at: usize| front.as_ref().map_or(Ok(cluster.bench.clone()), |it| aimed_at(cluster, &it.addresses[at]));
    let noisy = command_for(&bench(0)?, ("put", 4), NOISY_VALUE_BYTES, seconds)?.stdout(Stdio::piped()).spawn()?;
    let quiet = bench_results(&command_for(&bench(1)?, ("put", 1), VALUE_BYTES, seconds)?.output()?)?;
    let noisy = bench_results(&noisy.wait_with_output()?)?;
    Ok(vec![
        sample("put 900 KB, 4 clients", Figure::PerSecond, number(&noisy["per_second"])?),
        sample("the worst put beside them", Figure::Ms, number(&quiet["latency_ms"]["max"])?),
    ])
}

pub(crate) fn loading(cluster: &Cluster) -> Result<Vec<Sample>> {
    let first = Front::start(cluster)?;
    // A benchmark of reads first writes all its keys.
    bench_results(
        &command_for(&aimed_at(cluster, &first.addresses[0])?, ("get", 1), LOADED_VALUE_BYTES, 1)?.output()?,
    )?;
    drop(first);
    let second = Front::start(cluster)?;
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", second.server.process.id()))?;
    let ticks = stat.rsplit(") ").take(1).flat_map(|fields| fields.split(' ').skip(11).take(2));
    let cpu_ms = 10.0 * ticks.map(str::parse::<f64>).sum::<Result<f64, _>>()?;
    let gib = (KEYS * LOADED_VALUE_BYTES) as f64 / f64::from(1 << 30);
    Ok(vec![sample("a front's CPU time to load 1 GiB", Figure::Ms, cpu_ms / gib)])
}

pub(crate) fn tenants(store: &Store, directory: &Path, count: u32, seconds: u64) -> Result<Vec<Sample>> {
    let (started, cluster) = (Instant::now(), store.start(directory)?);
    let (credentials, count) = (tempfile::tempdir_in(directory)?, if cluster.dhtctl.is_some() { count } else { 1 });
    let run = |workload| -> Result<Value> {
        let bench = cluster
            .dhtctl
            .as_ref()
            .map_or(Ok(cluster.bench.clone()), |_| aimed_at(&cluster, &cluster.tenants.join(",")))?;
        let mut command = command_for(&bench, (workload, count), VALUE_BYTES, seconds)?;
        command.args(cluster.dhtctl.iter().flat_map(|_| ["--credentials".as_ref(), credentials.path()]));
        let output = command.output()?;
        serde_json::from_slice(&output.stdout).with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let mut began = started;
    for (tenant, (program, leaders)) in (0..=count).zip(cluster.dhtctl.iter().cycle()) {
        began = Instant::now();
        for line in [format!("create {tenant}"), format!("credentials {tenant} {tenant}")] {
            let mut command = Command::new(std::fs::canonicalize(program)?);
            let output = command
                .args(["--leaders", leaders, "namespace"])
                .args(line.split(' '))
                .current_dir(&credentials)
                .output()?;
            ensure!(output.status.success(), "namespace {line}: {}", String::from_utf8_lossy(&output.stderr));
        }
    }
    let first_put = run("first-put").map(|_| began.elapsed())?;
    let results = run("tenants")?;
    let each = |name: &str| number(&results[name]).map(|all| all / f64::from(count));
    Ok(vec![
        sample("one second of a tenant", Figure::CpuUs, each("cpu_us_per_second")?),
        sample("all servers, for each tenant", Figure::PeakMemoryMib, each("memory_mib")?),
        sample("a tenant's writes", Figure::P99Ms, number(&results["p99_ms"])?),
        sample("a new tenant, until its first put", Figure::Ms, first_put.as_secs_f64() * 1000.0),
    ])
}

fn number(value: &Value) -> Result<f64> {
    value.as_f64().context("the benchmark reports no such figure")
}

/// The cluster's benchmark, for another address.
fn aimed_at(cluster: &Cluster, address: &str) -> Result<Vec<OsString>> {
    let mut bench = cluster.bench.clone();
    let flag = bench.iter().position(|word| word == "--servers").context("this workload needs --etcd-port")?;
    bench[flag + 1] = address.into();
    Ok(bench)
}

/// Serves two namespaces.
struct Front {
    server: Server,
    addresses: Vec<String>,
}

impl Front {
    /// Returns when both are loaded.
    fn start(cluster: &Cluster) -> Result<Front> {
        let (program, leaders) = cluster.dhtctl.as_ref().context("only Ringleader has this workload")?;
        let addresses = free_addresses(2)?;
        let namespaces = format!("first,second={}", addresses[1].rsplit(':').next().unwrap_or_default());
        let flags = ["etcd", "--leaders", leaders, "--listen", &addresses[0], "--namespace", &namespaces];
        let process = Command::new(program).args(flags).stderr(Stdio::null()).spawn()?;
        let (front, began) = (Front { server: Server { process, has_children: false }, addresses }, Instant::now());
        while !front.addresses.iter().all(|address| is_ready(address).unwrap_or(false)) {
            ensure!(began.elapsed() < LOADING_MAX, "the front has not loaded its namespaces");
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(front)
    }
}

fn is_ready(address: &str) -> std::io::Result<bool> {
    let mut socket = std::net::TcpStream::connect(address)?;
    socket.write_all(b"GET /readyz HTTP/1.0\r\n\r\n")?;
    Ok(std::io::read_to_string(socket)?.starts_with("HTTP/1.0 200"))
}
