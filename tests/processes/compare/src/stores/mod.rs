//! The stores that are compared. Each keeps three copies of its data, in processes on this machine.

mod etcd;
mod redis;
mod ringleader;
mod server;

pub(crate) use ringleader::Access;
pub(crate) use server::{Cluster, Server, free_addresses};

use crate::builds::Build;
use anyhow::{Context, Result};
use clap::ValueEnum;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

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
    Ringleader { dhtctl: PathBuf, access: Access, flags: Vec<&'static str> },
    Other { store: OtherStore, program: PathBuf, load: PathBuf },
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
            Access::EtcdPort { .. } => build.description + ", through two etcd fronts",
        };
        Store { name, description, kind: Kind::Ringleader { dhtctl: build.program, access, flags: Vec::new() } }
    }

    /// Adds a flag for Ringleader's playground.
    pub(crate) fn with_flag(mut self, flag: &'static str) -> Store {
        if let Kind::Ringleader { flags, .. } = &mut self.kind {
            flags.push(flag);
            self.description += &format!(", with {flag}");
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
            Kind::Ringleader { dhtctl, access, flags } => ringleader::start(dhtctl, access, flags, data),
            Kind::Other { store, program, load } => {
                let (servers, addresses) = match store {
                    OtherStore::Etcd => etcd::start(program, data.path())?,
                    OtherStore::Redis => redis::start(program, data.path())?,
                };
                let pids: Vec<u32> = servers.iter().map(|server| server.process.id()).collect();
                let list = pids.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
                let flags = [self.name, "--servers", &addresses.join(","), "--pids", &list].map(OsString::from);
                let bench = [load.into()].into_iter().chain(flags).collect();
                let redis = if *store == OtherStore::Redis { addresses } else { Vec::new() };
                Ok(Cluster {
                    bench,
                    dhtctl: None,
                    http: None,
                    redis,
                    tenants: Vec::new(),
                    data_pids: pids,
                    _servers: servers,
                    directory: data,
                })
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
