//! Redis: a primary that fsyncs each write before it acknowledges it, and two replicas. The clients wait until one
//! replica has received the write.

use super::server::{Server, free_addresses};
use anyhow::{Context, Result, ensure};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

pub(super) const SETTING: &str =
    "fsync always, two replicas, puts with WAIT 1; gets ask only the primary and are not linearizable";

const START_MAX: Duration = Duration::from_secs(30);

/// Returns the processes and the address of the primary, once that has both replicas.
pub(super) fn start(program: &Path, data: &Path) -> Result<(Vec<Server>, Vec<String>)> {
    let addresses = free_addresses(3)?;
    let ports: Vec<&str> = addresses.iter().filter_map(|address| Some(address.rsplit_once(':')?.1)).collect();
    let mut servers = Vec::new();
    for (number, port) in ports.iter().enumerate() {
        let directory = data.join(format!("r{number}"));
        std::fs::create_dir(&directory)?;
        let directory = directory.to_string_lossy();
        let mut arguments = vec!["--port", port, "--bind", "127.0.0.1", "--dir", &directory, "--save", ""];
        if number == 0 {
            // Replicas connect at once instead of waiting for others.
            arguments.extend(["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"]);
        } else {
            arguments.extend(["--replicaof", "127.0.0.1", ports[0]]);
        }
        servers.push(Server::start(program, &arguments, &data.join(format!("r{number}.log")))?);
    }
    wait_for_replicas(&addresses[0])?;
    Ok((servers, addresses.into_iter().take(1).collect()))
}

fn wait_for_replicas(primary: &str) -> Result<()> {
    let deadline = Instant::now() + START_MAX;
    let mut connection = loop {
        match TcpStream::connect(primary) {
            Err(_) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(10)),
            outcome => break outcome.with_context(|| format!("Redis does not listen on {primary}"))?,
        }
    };
    write!(connection, "SET ready yes\r\nWAIT 2 {}\r\n", START_MAX.as_millis())?;
    let replies: Vec<String> = BufReader::new(connection).lines().take(2).collect::<Result<_, _>>()?;
    ensure!(replies == ["+OK", ":2"], "Redis lacks a replica: it answered SET and WAIT with {replies:?}");
    Ok(())
}
