//! Workloads beyond single puts and gets. Each is done once per round, and its result is checked.

use crate::measurement::{Figure, Sample, peak_memory};
use crate::stores::{Cluster, Store};
use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const HOT_KEY_CLIENTS: usize = 32;
const WATCHERS: usize = 10_000;

pub(crate) fn sample(load: &str, figure: Figure, value: f64) -> Sample {
    Sample { load: load.to_owned(), figure, value }
}

/// Moves `keys` keys with 100-byte values in and out.
pub(crate) fn transfers(store: &Store, directory: &Path, keys: usize) -> Result<Vec<Sample>> {
    let files = tempfile::tempdir_in(directory)?;
    write_keys(&files.path().join("keys"), keys, "")?;
    let rate = |load, run: Run| sample(load, Figure::PerSecond, keys as f64 / run.all.as_secs_f64());
    let time = |load, time: Duration| sample(load, Figure::Ms, time.as_secs_f64() * 1000.0);
    let cluster = store.start(directory)?;
    let run = |line, lines| dhtctl(&cluster, files.path(), line, lines);
    let (import, scan) = (run("import keys", 1)?, run("scan", keys)?);
    let mut samples = vec![
        rate("import", import),
        rate("scan", scan),
        time("first line of a scan", scan.first_line),
        rate("export", run("export", keys)?),
        time("a prefix without a match", run("scan --prefix absent", 0)?.all),
    ];
    run("backup backup --output raw", 1)?;
    drop(cluster);
    samples.push(rate("restore", dhtctl(&store.start(directory)?, files.path(), "restore backup", 1)?));
    Ok(samples)
}

pub(crate) fn ttls(store: &Store, directory: &Path, keys: usize) -> Result<Vec<Sample>> {
    let (files, cluster) = (tempfile::tempdir_in(directory)?, store.start(directory)?);
    write_keys(&files.path().join("keys"), keys, r#","ttl_ms":86400000"#)?;
    dhtctl(&cluster, files.path(), "import keys", 1)?;
    Ok(vec![peak_memory(&cluster, "keys with a TTL")?])
}

fn write_keys(path: &Path, keys: usize, more_fields: &str) -> Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    (0..keys)
        .try_for_each(|number| writeln!(file, r#"{{"key":"key/{number:08}","value":"{number:0100}"{more_fields}}}"#))?;
    Ok(file.flush()?)
}

#[derive(Clone, Copy)]
struct Run {
    first_line: Duration,
    all: Duration,
}

/// Runs a command that must print so many lines.
fn dhtctl(cluster: &Cluster, directory: &Path, line: &str, lines: usize) -> Result<Run> {
    let (program, leaders) = cluster.dhtctl.as_ref().context("only Ringleader has this workload")?;
    let (mut command, began) = (Command::new(program.canonicalize()?), Instant::now());
    command.args(line.split(' ')).args(["--leaders", leaders]).current_dir(directory).stdout(Stdio::piped());
    let mut process = command.spawn()?;
    let mut output = BufReader::new(process.stdout.take().context("stdout is piped")?);
    let first_line = output.fill_buf().map(|_| began.elapsed())?;
    let printed = output.lines().count();
    ensure!(process.wait()?.success() && printed == lines, "dhtctl {line} has failed after {printed} lines");
    Ok(Run { first_line, all: began.elapsed() })
}

/// Clients increment one key: alone, and in a transaction with a key of their own.
pub(crate) fn hot_key(cluster: &Cluster, seconds: u64) -> Result<Vec<Sample>> {
    let mut samples = Vec::new();
    for (load, commands, reply_lines) in [
        ("INCR of a hot key", "INCR hot\r\n", 1),
        ("MULTI with a hot key", "MULTI\r\nINCR own#\r\nINCR hot\r\nEXEC\r\n", 6),
    ] {
        let end = Instant::now() + Duration::from_secs(seconds);
        let client = |number: usize| {
            let mut connection =
                TcpStream::connect(cluster.redis.iter().cycle().nth(number).context("no Redis port")?)?;
            let (mut replies, mut times) = (BufReader::new(connection.try_clone()?).lines(), Vec::new());
            while Instant::now() < end {
                let began = Instant::now();
                connection.write_all(commands.replace('#', &number.to_string()).as_bytes())?;
                for reply in replies.by_ref().take(reply_lines) {
                    ensure!(!reply?.starts_with('-'), "{load} was refused");
                }
                times.push(began.elapsed());
            }
            Ok(times)
        };
        let times: Result<Vec<_>> = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..HOT_KEY_CLIENTS).map(|number| scope.spawn(move || client(number))).collect();
            clients.into_iter().map(|client| client.join().ok().context("a client has panicked")?).collect()
        });
        let mut times = times?.concat();
        times.sort();
        samples.push(sample(load, Figure::PerSecond, times.len() as f64 / seconds as f64));
        samples.push(sample(load, Figure::P99Ms, times[times.len() * 99 / 100].as_secs_f64() * 1000.0));
    }
    Ok(samples)
}

pub(crate) fn pipelines(cluster: &Cluster) -> Result<Vec<Sample>> {
    let (host, port) = cluster.redis.first().and_then(|address| address.rsplit_once(':')).context("no Redis port")?;
    let flags = format!("-h {host} -p {port} -P 16 -c 64 -r 10000 -d 256 -n 200000 -t set,get --csv");
    let output = Command::new("redis-benchmark").args(flags.split(' ')).output().context("install redis-tools")?;
    let table = String::from_utf8(output.stdout)?.replace('"', "");
    let failure = || format!("redis-benchmark has failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    let rate = |command: &str| {
        let rate = table.lines().find_map(|row| row.strip_prefix(command)?.split(',').nth(1)?.parse().ok());
        Ok(sample(&format!("pipelined {command}"), Figure::PerSecond, rate.with_context(failure)?))
    };
    ["SET", "GET"].into_iter().map(rate).collect()
}

/// As many watchers as one node accepts, each of a key of its own.
pub(crate) fn watchers(cluster: &Cluster, directory: &Path) -> Result<Vec<Sample>> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let address = cluster.http.as_ref().context("only Ringleader has this workload")?;
    let mut watchers = Vec::new();
    for number in 0..WATCHERS {
        let mut connection = TcpStream::connect(address)?;
        connection.set_read_timeout(Some(Duration::from_secs(9)))?;
        connection
            .write_all(format!("GET /kvs/watch?key=key/{number:08} HTTP/1.1\r\nhost: {address}\r\n\r\n").as_bytes())?;
        let mut lines = BufReader::new(connection).lines().map_while(Result::ok);
        if !(lines.next().is_some_and(|status| status.contains("200")) && lines.any(|line| line.contains("watching"))) {
            break;
        }
        watchers.push(lines);
    }
    let (files, count) = (tempfile::tempdir_in(directory)?, watchers.len());
    write_keys(&files.path().join("keys"), count, "")?;
    dhtctl(cluster, files.path(), "import keys", 1)?;
    for (number, mut lines) in watchers.into_iter().enumerate() {
        ensure!(lines.any(|line| line.contains(&format!("key/{number:08}"))), "watcher {number} has heard nothing");
    }
    Ok(vec![sample("HTTP watchers", Figure::Served, count as f64), peak_memory(cluster, "HTTP watchers")?])
}
