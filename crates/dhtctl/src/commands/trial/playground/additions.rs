//! `add_server` lets a playground start the node, so that both end together and start again together.
//!
//! The request is a file in the playground's directory, so only the playground's owner can make one. The playground deletes
//! the file when it has started the node.

use super::cluster_file::{self, ClusterFile, Process, Role};
use client::Leaders;
use daemon::Failure;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const EXTENSION: &str = "add";
const LOOK_EVERY: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Addition {
    pub(crate) address: String,
    pub(crate) data_dir: Option<PathBuf>,
    /// The cluster knows this node, which only has to start again.
    pub(crate) is_known: bool,
}

/// Returns the new process and its log, or `None` if no playground runs this cluster.
pub(crate) async fn request(leaders: &Leaders, addition: &Addition) -> Option<(Process, PathBuf)> {
    let directory = find_playground(leaders).await?;
    let process = || {
        let cluster = ClusterFile::read(&directory.join(cluster_file::NAME)).ok()?;
        cluster.processes.into_iter().find(|process| process.grpc == addition.address)
    };
    if addition.is_known && process().is_none() {
        return None;
    }
    let file = directory.join(format!("{}.{EXTENSION}", std::process::id()));
    daemon::data_directory::write_atomically(&file, &serde_json::to_vec(addition).ok()?).ok()?;
    let began = Instant::now();
    while file.exists() {
        if began.elapsed() > PATIENCE && std::fs::remove_file(&file).is_ok() {
            return None;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    process().map(|process| (process.clone(), directory.join(format!("{}.log", process.name))))
}

async fn find_playground(leaders: &Leaders) -> Option<PathBuf> {
    for address in leaders.viewleaders() {
        let Ok(examined) = leaders.examine(&address, PATIENCE).await else { continue };
        let data_dir = PathBuf::from(examined.examination.data_dir);
        let directory = data_dir.parent()?;
        let cluster = ClusterFile::read(&directory.join(cluster_file::NAME)).ok()?;
        return cluster.processes.iter().any(|process| process.data_dir == data_dir).then(|| directory.to_owned());
    }
    None
}

/// Waits for a request. Returns it with its file.
pub(super) async fn next(directory: &Path) -> (Addition, PathBuf) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let files = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut requests = files.filter(|file| file.extension().is_some_and(|extension| extension == EXTENSION));
        if let Some(found) =
            requests.find_map(|file| Some((serde_json::from_slice(&std::fs::read(&file).ok()?).ok()?, file)))
        {
            return found;
        }
    }
}

impl Addition {
    /// Lists the node in `cluster`, and returns its place there.
    pub(super) fn enter(self, cluster: &mut ClusterFile, directory: &Path) -> Result<usize, Failure> {
        let listed = cluster.processes.iter().position(|it| it.role == Role::Storaged && it.grpc == self.address);
        if let Some(index) = listed.filter(|_| self.is_known) {
            return Ok(index);
        }
        // The data of a removed node can't be used again.
        let mut names = (1..u32::MAX).map(|number| format!("s{number}"));
        let is_free = |name: &String| !directory.join(name).exists() && !directory.join(format!("{name}.log")).exists();
        let name = names.find(is_free).unwrap_or_default();
        let host = self.address.rsplit_once(':').map_or("", |(host, _)| host);
        let http = std::net::TcpListener::bind(format!("{host}:0")).and_then(|free| free.local_addr());
        let http = http.map_err(|error| Failure::unavailable(format!("can't find a free port on {host}: {error}")))?;
        let added = listed.is_none_or(|index| cluster.processes.remove(index).added);
        let (data_dir, http) = (self.data_dir.unwrap_or_else(|| directory.join(&name)), http.to_string());
        let (role, grpc) = (Role::Storaged, self.address);
        cluster.processes.push(Process {
            name,
            role,
            pid: 0,
            grpc,
            http,
            redis: None,
            tenants: None,
            metrics: None,
            data_dir,
            added,
        });
        Ok(cluster.processes.len() - 1)
    }
}
