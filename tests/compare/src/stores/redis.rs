//! Redis: a primary that fsyncs each write before it acknowledges it, and two replicas. The clients wait until one
//! replica has received the write.

use super::server::{Server, free_addresses};
use anyhow::Result;
use std::path::Path;

pub(super) const SETTING: &str =
    "fsync always, two replicas, puts with WAIT 1; gets ask only the primary and are not linearizable";

/// Returns the processes, and the address of the primary.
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
    Ok((servers, addresses.into_iter().take(1).collect()))
}
