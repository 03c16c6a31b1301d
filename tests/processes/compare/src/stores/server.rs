//! The processes of a running store.

use anyhow::{Context, Result};
use std::ffi::OsString;
use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// A running store. Its processes end when this is dropped.
pub(crate) struct Cluster {
    /// Runs a load, and prints JSON. The workload and its flags follow.
    pub(crate) bench: Vec<OsString>,
    /// Ringleader's program, and its viewleaders.
    pub(crate) dhtctl: Option<(PathBuf, String)>,
    pub(crate) http: Option<String>,
    pub(crate) redis: Vec<String>,
    /// The fronts' ports for tenants.
    pub(crate) tenants: Vec<String>,
    /// The processes that hold data.
    pub(crate) data_pids: Vec<u32>,
    /// They end before their directory is deleted.
    pub(super) _servers: Vec<Server>,
    /// Data and logs.
    pub(super) directory: tempfile::TempDir,
}

impl Cluster {
    /// The last line of each log, which explains a failure.
    pub(crate) fn ends_of_logs(&self) -> String {
        let files = std::fs::read_dir(self.directory.path()).into_iter().flatten().flatten();
        let logs = files.filter(|file| file.file_name().to_string_lossy().ends_with(".log"));
        let line = |log: std::fs::DirEntry| {
            let text = std::fs::read(log.path()).unwrap_or_default();
            let last = String::from_utf8_lossy(&text).lines().last().unwrap_or("empty").to_owned();
            format!("{}: {last}", log.file_name().display())
        };
        logs.map(line).collect::<Vec<_>>().join("\n")
    }
}

/// A server process. It ends when this is dropped.
pub(crate) struct Server {
    pub(crate) process: Child,
    /// Whether it has to end other processes first.
    pub(crate) has_children: bool,
}

impl Server {
    /// Starts a server of another store. The kernel ends it if this program is killed.
    pub(super) fn start(program: &Path, arguments: &[&str], log: &Path) -> Result<Server> {
        let log = File::create(log).with_context(|| format!("can't write {}", log.display()))?;
        let process = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "--"])
            .arg(program)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("can't run setpriv; install util-linux")?;
        Ok(Server { process, has_children: false })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let pid = self.process.id().to_string();
        let asked = self.has_children && Command::new("kill").arg(pid).status().is_ok_and(|status| status.success());
        if !asked {
            drop(self.process.kill());
        }
        drop(self.process.wait());
    }
}

/// Addresses that nothing uses. They are chosen together, so that they differ.
pub(crate) fn free_addresses(count: usize) -> Result<Vec<String>> {
    let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}
