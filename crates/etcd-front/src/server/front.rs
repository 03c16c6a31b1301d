//! A whole front: its ports, and the namespaces behind them.

use super::hosting::interior::{Duties, Interior, insist};
use super::hosting::report;
use super::limits::files::Files;
use super::services::members::Members;
use super::transport::tenants::TenantsPort;
use super::transport::{operators, port};
use crate::namespace::STORE_TIMEOUT;
use crate::storage::Name;
use client::{Client, Leaders, Options, Reporter};
use daemon::Failure;
use futures::TryStreamExt;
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

/// How long the end waits for the viewleaders to take the last report.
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
    /// Under which hosts clients reach this front and the others of its namespaces. Each may have a port.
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
        let tls = config.tls.own.is_some().then(|| FileAcceptor::new(config.tls).map(Arc::new));
        let tls = tls.transpose().map_err(Failure::usage)?;
        let mut listeners = Vec::new();
        for Port { namespace, address } in config.ports {
            let (listener, bound) = match daemon::listen::bind(
                &address,
                "--listen",
                config.is_insecure || tls.is_some(),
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
        let (mut tenants, mut metrics) = (None, None);
        if let Some(port) = config.tenants {
            let (listener, bound) = daemon::listen::bind(&port.address, "--tenants", true).await?;
            tenants = Some((port, listener, bound));
        }
        if let Some(address) = config.metrics {
            metrics = Some(daemon::listen::bind(&address, "--metrics", true).await?.0);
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
    pub async fn serve(self, leaders: Leaders, stop: impl Future<Output = ()>) -> Result<(), Failure> {
        let (reporter, interior) = (self.reporter(leaders.clone()), Arc::new(OnceLock::new()));
        let files = Files::new(
            daemon::connections::files_max(),
            self.memory_bytes,
            self.listeners.len(),
            self.tenants.is_some(),
        );
        let (mut ports, mut names, mut opens) = (JoinSet::new(), Vec::new(), Vec::new());
        for (namespace, listener, address) in self.listeners {
            tracing::info!(%namespace, %address, "listening");
            let ((open, service), members) = (watch::channel(None), Arc::new(Members::new(&self.advertise, address)));
            names.push(namespace.clone());
            opens.push(open);
            ports.spawn(
                port::Port { namespace, service, tls: self.tls.clone(), members }.serve(listener, files.clone()),
            );
        }
        if let Some(listener) = self.metrics {
            ports.spawn(operators::serve(listener, interior.clone()));
        }
        let run = async {
            let connect = || Client::connect_through(leaders.clone(), Options { timeout: STORE_TIMEOUT });
            let unload_after = self.tenants.as_ref().map(|(port, ..)| port.unload_after);
            let duties = Duties { with_ports: names.clone(), unload_after, memory_bytes: self.memory_bytes };
            let (new, upkeep) = Interior::new(insist(connect).await?.into(), duties);
            let interior = interior.get_or_init(|| new);
            let starts = names.iter().zip(&opens).map(async |(name, open)| {
                open.send_replace(Some(interior.open(name).await?));
                Ok::<_, Failure>(())
            });
            let serve_tenants = async {
                let Some((Tenants { advertise, certificate_hosts, .. }, listener, address)) = self.tenants else {
                    return Ok(());
                };
                tracing::info!(%address, "listening for tenants");
                let members = Arc::new(Members::new(&advertise, address));
                let hosts = hosts(&[advertise, certificate_hosts].concat(), address);
                let port = TenantsPort { interior: interior.clone(), files, members, own: self.own_files, hosts };
                Err::<(), _>(port.serve(listener, interior.logins.subscribe()).await)
            };
            let upkeep = async { Err::<(), _>(upkeep.await) };
            tokio::try_join!(starts.collect::<FuturesUnordered<_>>().try_collect::<()>(), serve_tenants, upkeep)
        };
        let tasks = || -> Vec<Task> {
            let mut tasks = interior.get().map(|interior| interior.tasks()).unwrap_or_default();
            let waiting =
                names.iter().map(report::loading).filter(|new| tasks.iter().all(|task| task.name != new.name));
            tasks.extend(waiting.collect::<Vec<_>>());
            tasks
        };
        let troubles = || {
            let mut troubles = daemon::logging::troubles();
            troubles.extend(interior.get().into_iter().flat_map(|interior| interior.troubles()));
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
    let machine =
        || std::fs::read_to_string("/proc/sys/kernel/hostname").ok().filter(|_| address.ip().is_unspecified());
    let advertised = Members::new(advertised, address).own_address().map(str::to_owned);
    advertised
        .or_else(|| Some(format!("{}:{}", machine()?.trim(), address.port())))
        .unwrap_or_else(|| address.to_string())
}

/// The names in the certificate of the port for tenants.
fn hosts(advertised: &[String], address: SocketAddr) -> Vec<String> {
    let own = [public_address(advertised, address), "localhost".to_owned(), "127.0.0.1".to_owned()];
    let all = advertised.iter().chain(&own).map(|entry| Members::host_of(entry).to_owned());
    all.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}
