//! A whole front: its ports, and the namespaces behind them.

use super::hosting::front_core::{Duties, FrontCore, retry_until_answered};
use super::hosting::report;
use super::limits::files::Files;
use super::services::members::Members;
use super::transport::tenants::TenantsPort;
use super::transport::{operators, port};
use crate::namespace::STORE_TIMEOUT;
use crate::storage::Name;
use client::{Client, Leaders, Options, Reporter};
use daemon::Failure;
use daemon::listen::{self, WhenIdle};
use futures::TryStreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tls::{CertificateFiles, FileAcceptor};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use types::health::{Program, Task};

/// How long a front that stops waits for the viewleaders to take its last report.
const LEAVING_MAX: Duration = Duration::from_secs(1);

/// Where a namespace is served.
#[derive(Clone, Debug)]
pub struct Port {
    pub namespace: Name,
    /// `HOST:PORT`.
    pub address: String,
}

/// The port for all namespaces that have credentials.
#[derive(Clone, Debug)]
pub struct Tenants {
    /// `HOST:PORT`.
    pub address: String,
    /// As [`Config::advertise`], for this port.
    pub advertise: Vec<String>,
    /// The front's own certificate has these names, too.
    pub certificate_hosts: Vec<String>,
    /// A namespace leaves the memory when it has had no client for this long.
    pub unload_after: Duration,
}

#[derive(Clone, Debug)]
pub struct Config {
    pub ports: Vec<Port>,
    pub tenants: Option<Tenants>,
    /// `HOST:PORT` for the metrics of all namespaces.
    pub metrics: Option<String>,
    /// The hosts at which clients reach this front and the other fronts of its namespaces. Each may have a port.
    pub advertise: Vec<String>,
    /// Operators know the front by this address. `None`: by that of its first port.
    pub status_address: Option<String>,
    /// With a certificate, all ports are encrypted.
    pub tls: CertificateFiles,
    /// Other machines may connect without encryption.
    pub is_insecure: bool,
    /// For the whole process. `None`: only the quotas limit it.
    pub memory_bytes: Option<u64>,
}

/// A front whose ports are open.
#[derive(Debug)]
pub struct Front {
    listeners: Vec<(Name, TcpListener, SocketAddr)>,
    tenants: Option<(Tenants, TcpListener, SocketAddr)>,
    metrics: Option<TcpListener>,
    advertise: Vec<String>,
    status_address: Option<String>,
    own_files: Option<(PathBuf, PathBuf)>,
    tls: Option<Arc<FileAcceptor>>,
    memory_bytes: Option<u64>,
}

impl Front {
    /// # Errors
    /// If a port can't be opened or would be unprotected, or a certificate can't be used.
    pub async fn bind(config: Config) -> Result<Front, Failure> {
        daemon::avoid_huge_pages();
        let own_files = config.tls.own.clone();
        let tls = if config.tls.own.is_some() {
            Some(Arc::new(FileAcceptor::new(config.tls).map_err(Failure::usage)?))
        } else {
            None
        };
        let allows_other_machines = config.is_insecure || tls.is_some();
        let mut listeners = Vec::new();
        for Port { namespace, address } in config.ports {
            let (listener, bound) = match listen::bind(
                &address,
                "--listen",
                allows_other_machines,
                WhenIdle::SendsHeartbeats,
            )
            .await
            {
                Err(daemon::Error::NotLoopback { .. }) => Err(Failure::usage(format!(
                    "other machines can reach {address}; encrypt it with --cert-file and --key-file, or add --insecure"
                ))),
                bound => bound.map_err(Failure::from),
            }?;
            listeners.push((namespace, listener, bound));
        }
        let mut tenants = None;
        if let Some(port) = config.tenants {
            let (listener, bound) = listen::bind(&port.address, "--tenants", true, WhenIdle::SendsHeartbeats).await?;
            tenants = Some((port, listener, bound));
        }
        let mut metrics = None;
        if let Some(address) = config.metrics {
            let (listener, _) = listen::bind(&address, "--metrics", true, WhenIdle::Silent).await?;
            metrics = Some(listener);
        }
        Ok(Front {
            listeners,
            tenants,
            metrics,
            advertise: config.advertise,
            status_address: config.status_address,
            own_files,
            tls,
            memory_bytes: config.memory_bytes,
        })
    }

    /// Where the namespaces are served, in the order of [`Config::ports`].
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.listeners.iter().map(|(_, _, address)| *address)
    }

    fn reporter(&self, leaders: Leaders) -> Reporter {
        let for_tenants = self.tenants.as_ref().map(|(port, _, address)| public_address(&port.advertise, *address));
        let first = self.addresses().next().map(|address| public_address(&self.advertise, address));
        let address = self.status_address.clone().or(first).or(for_tenants.clone()).unwrap_or_default();
        Reporter::new(leaders, Program::FRONT, &address).with_tenants_at(for_tenants.unwrap_or_default())
    }

    /// Waits for the cluster, creates the namespaces that have a port and don't exist, and serves until `stop` resolves.
    ///
    /// # Errors
    /// If the cluster refuses the front.
    pub fn serve(self, leaders: Leaders, stop: LocalBoxFuture<'_, ()>) -> LocalBoxFuture<'_, Result<(), Failure>> {
        // An `async fn` is compiled in the crate that polls it. The box keeps the whole server here, so `dhtctl` builds sooner.
        Box::pin(self.serve_until(leaders, stop))
    }

    async fn serve_until(self, leaders: Leaders, stop: LocalBoxFuture<'_, ()>) -> Result<(), Failure> {
        let reporter = self.reporter(leaders.clone());
        let front_core = Arc::new(OnceLock::new());
        let files = Files::new(
            daemon::connections::files_max(),
            self.memory_bytes,
            self.listeners.len(),
            self.tenants.is_some(),
        );
        let mut ports = JoinSet::new();
        let mut names = Vec::new();
        // For each port, the channel through which it gets its namespace once that is loaded.
        let mut opens = Vec::new();
        for (namespace, listener, address) in self.listeners {
            tracing::info!(%namespace, %address, "listening");
            let (open, service) = watch::channel(None);
            let members = Arc::new(Members::new(&self.advertise, address));
            names.push(namespace.clone());
            opens.push(open);
            ports.spawn(
                port::Port { namespace, service, tls: self.tls.clone(), members }.serve(listener, files.clone()),
            );
        }
        if let Some(listener) = self.metrics {
            ports.spawn(operators::serve(listener, front_core.clone()));
        }
        let run = async {
            let connect = || Client::connect_through(leaders.clone(), Options { timeout: STORE_TIMEOUT });
            let unload_after = self.tenants.as_ref().map(|(port, ..)| port.unload_after);
            let duties = Duties { with_ports: names.clone(), unload_after, memory_bytes: self.memory_bytes };
            let store = retry_until_answered(connect).await?.into();
            let (new, upkeep) = FrontCore::new(store, duties);
            let front_core = front_core.get_or_init(|| new);
            let starts = names.iter().zip(&opens).map(async |(name, open)| {
                open.send_replace(Some(front_core.open(name).await?));
                Ok::<_, Failure>(())
            });
            let serve_tenants = async {
                let Some((Tenants { advertise, certificate_hosts, .. }, listener, address)) = self.tenants else {
                    return Ok(());
                };
                tracing::info!(%address, "listening for tenants");
                let members = Arc::new(Members::new(&advertise, address));
                let hosts = hosts(&[advertise, certificate_hosts].concat(), address);
                let port = TenantsPort { front_core: front_core.clone(), files, members, own: self.own_files, hosts };
                Err::<(), _>(port.serve(listener, front_core.tenant_ca()).await)
            };
            let upkeep = async { Err::<(), _>(upkeep.await) };
            let starts = starts.collect::<FuturesUnordered<_>>().try_collect::<()>();
            tokio::try_join!(starts, serve_tenants, upkeep)
        };
        let tasks = || -> Vec<Task> {
            let mut tasks = front_core.get().map(|front_core| front_core.tasks()).unwrap_or_default();
            let is_unlisted = |new: &Task| tasks.iter().all(|task| (&task.kind, &task.name) != (&new.kind, &new.name));
            let waiting: Vec<Task> = names.iter().map(report::loading).filter(is_unlisted).collect();
            tasks.extend(waiting);
            tasks
        };
        let troubles = || {
            let mut troubles = daemon::logging::troubles();
            if let Some(front_core) = front_core.get() {
                troubles.extend(front_core.troubles());
            }
            troubles
        };
        tokio::select! {
            () = stop => {
                // Otherwise the viewleaders take the front for lost.
                let _unheard = tokio::time::timeout(LEAVING_MAX, reporter.clone().leave(tasks())).await;
                Ok(())
            }
            never = reporter.keep_reporting(|| (tasks(), troubles())) => match never {},
            Err(failure) = Box::pin(run) => Err(failure),
            Some(ended) = ports.join_next() => ended.map_err(|error| Failure::bug(error.to_string())),
        }
    }
}

/// A port under the name that clients use, or else that of its machine.
fn public_address(advertised: &[String], address: SocketAddr) -> String {
    let members = Members::new(advertised, address);
    if let Some(own) = members.own_address() {
        return own.to_owned();
    }
    if address.ip().is_unspecified()
        && let Ok(machine) = std::fs::read_to_string("/proc/sys/kernel/hostname")
    {
        return format!("{}:{}", machine.trim(), address.port());
    }
    address.to_string()
}

/// The names in the certificate of the port for tenants.
fn hosts(advertised: &[String], address: SocketAddr) -> Vec<String> {
    let own = [public_address(advertised, address), "localhost".to_owned(), "127.0.0.1".to_owned()];
    let all = advertised.iter().chain(&own).map(|entry| Members::host_of(entry).to_owned());
    all.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}
