//! The stores that are compared. Each keeps three copies of its data, in processes on this machine.

mod etcd;
mod redis;
mod ringleader;

pub(crate) use ringleader::Access;

use crate::builds::Build;
use anyhow::{Context, Result};
use clap::ValueEnum;
use std::ffi::OsString;
use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Another store, which must be installed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum OtherStore {
    Etcd,
    Redis,
}

pub(crate) struct Store {
    /// The heading of its column.
    pub(crate) name: &'static str,
    /// What exactly is measured, for the reader of the report.
    pub(crate) description: String,
    kind: Kind,
}

enum Kind {
    Ringleader { dhtctl: PathBuf, access: Access, preferred_primary: bool },
    Other { store: OtherStore, program: PathBuf, load: PathBuf },
}

/// A running store. Its processes end when this is dropped.
pub(crate) struct Cluster {
    /// Runs a load, and prints JSON. The workload and its flags follow.
    pub(crate) bench: Vec<OsString>,
    /// The processes that hold data.
    pub(crate) data_pids: Vec<u32>,
    /// They end before their directory is deleted.
    _servers: Vec<Server>,
    /// Data and logs.
    directory: tempfile::TempDir,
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

impl OtherStore {
    /// Looks for the store's program in `directories`, then in those of PATH.
    pub(crate) fn find(self, directories: &[PathBuf]) -> Result<PathBuf> {
        let (name, package) = match self {
            OtherStore::Etcd => ("etcd", "etcd-server"),
            OtherStore::Redis => ("redis-server", "redis-server"),
        };
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut places = directories.iter().cloned().chain(std::env::split_paths(&path));
        let program = places.find_map(|place| Some(place.join(name)).filter(|program| program.is_file()));
        program.with_context(|| {
            format!("can't find {name}; install Debian's package {package}, or name its directory with --programs")
        })
    }
}

impl Store {
    /// A version of Ringleader.
    pub(crate) fn ringleader(name: &'static str, build: Build, access: Access) -> Store {
        let description = match access {
            Access::Plain => build.description,
            Access::Encrypted => build.description + ", encrypted",
            Access::RedisPort { .. } => build.description + ", through the Redis port of one node",
        };
        Store { name, description, kind: Kind::Ringleader { dhtctl: build.program, access, preferred_primary: false } }
    }

    /// Lets one node of Ringleader lead all partitions. The other stores always have a single leader.
    pub(crate) fn with_preferred_primary(mut self) -> Store {
        if let Kind::Ringleader { preferred_primary, .. } = &mut self.kind {
            *preferred_primary = true;
            self.description += ", with --preferred-primary";
        }
        self
    }

    /// `program` is the store's server, and `load` is `compare-load`.
    pub(crate) fn other(store: OtherStore, program: PathBuf, load: PathBuf) -> Result<Store> {
        let (name, setting) = match store {
            OtherStore::Etcd => ("etcd", etcd::SETTING),
            OtherStore::Redis => ("redis", redis::SETTING),
        };
        let description = format!("version {}, {setting}", version(&program)?);
        Ok(Store { name, description, kind: Kind::Other { store, program, load } })
    }

    /// Starts the store with an empty directory below `directory`. The system's directory for temporary files may be in
    /// memory.
    pub(crate) fn start(&self, directory: &Path) -> Result<Cluster> {
        let data = tempfile::Builder::new().prefix("data-").tempdir_in(directory)?;
        match &self.kind {
            Kind::Ringleader { dhtctl, access, preferred_primary } => {
                ringleader::start(dhtctl, access, *preferred_primary, data)
            }
            Kind::Other { store, program, load } => {
                let (servers, addresses) = match store {
                    OtherStore::Etcd => etcd::start(program, data.path())?,
                    OtherStore::Redis => redis::start(program, data.path())?,
                };
                let pids: Vec<u32> = servers.iter().map(|server| server.process.id()).collect();
                let list = pids.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
                let flags = [self.name, "--servers", &addresses.join(","), "--pids", &list].map(OsString::from);
                let bench = [load.into()].into_iter().chain(flags).collect();
                Ok(Cluster { bench, data_pids: pids, _servers: servers, directory: data })
            }
        }
    }
}

/// The first word that `--version` prints and that begins with a digit.
fn version(program: &Path) -> Result<String> {
    let cannot = || format!("can't run {}", program.display());
    let output = Command::new(program).arg("--version").output().with_context(cannot)?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut words = text.split([' ', '=', '\n']);
    let version = words.find(|word| word.starts_with(|first: char| first.is_ascii_digit()));
    version.map(str::to_owned).with_context(|| format!("{} --version says no version", program.display()))
}

/// A server process. It ends when this is dropped.
struct Server {
    process: Child,
    /// Whether it has to end other processes first.
    has_children: bool,
}

impl Server {
    /// Starts a server of another store. The kernel ends it if this program is killed.
    fn start(program: &Path, arguments: &[&str], log: &Path) -> Result<Server> {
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
fn free_addresses(count: usize) -> Result<Vec<String>> {
    let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}
