//! A whole front: its ports, and the namespaces behind them.

use super::access::Access;
use super::files::Files;
use super::hosted::Hosted;
use super::logins::Logins;
use super::members::Members;
use super::service::{Common, Service};
use super::talk::HANDSHAKE_MAX;
use super::tenants::TenantsPort;
use super::{json, metrics, port, report};
use crate::namespace::{Memory, STORE_TIMEOUT};
use crate::storage::{Error, Name, Namespaces};
use client::{Client, Leaders, Options, Reporter};
use daemon::{Exit, Failure};
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::OnceLock;
use std::time::Duration;
use tls::{CertificateFiles, FileAcceptor};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use types::ErrorCode;
use types::health::{Program, Task};

/// How long the end waits for the viewleaders to take the last report.
const LEAVING_MAX: Duration = Duration::from_secs(1);
const SCRAPES_MAX: usize = 16;
const RETRY_PAUSE: Duration = Duration::from_millis(250);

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
    own_files: Option<(PathBuf, PathBuf)>,
    tls: Option<Arc<FileAcceptor>>,
    memory: Memory,
}

impl Front {
    /// # Errors
    /// If a port can't be opened or would be unprotected, or a certificate can't be used.
    pub async fn bind(config: Config) -> Result<Front, Failure> {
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
        let memory = Memory::new(config.memory_bytes, listeners.len(), tenants.is_some());
        Ok(Front { listeners, tenants, metrics, advertise: config.advertise, own_files, tls, memory })
    }

    /// Where the namespaces are served, in the order of [`Config::ports`].
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.listeners.iter().map(|(_, _, address)| *address)
    }

    /// Operators know a front by its first port.
    fn reporter(&self, leaders: Leaders) -> Reporter {
        let for_tenants = self.tenants.as_ref().map(|(port, _, address)| public_address(&port.advertise, *address));
        let first = self.addresses().next().map(|address| public_address(&self.advertise, address));
        let reporter = Reporter::new(leaders, Program::FRONT, &first.or(for_tenants.clone()).unwrap_or_default());
        reporter.with_tenants_at(for_tenants.unwrap_or_default())
    }

    /// Waits for the cluster, creates the namespaces that have a port and don't exist, and serves until `stop` resolves.
    ///
    /// # Errors
    /// If the cluster refuses the front.
    pub async fn serve(self, leaders: Leaders, stop: impl Future<Output = ()>) -> Result<(), Failure> {
        let (reporter, hosted) = (self.reporter(leaders.clone()), Arc::new(OnceLock::new()));
        let files = Files::new(daemon::connections::files_max(), self.listeners.len(), self.tenants.is_some());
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
            ports.spawn(serve_operators(listener, hosted.clone()));
        }
        let ((access, follow_users), logins) = (Access::new(leaders.clone()), Arc::new(Logins::new()));
        let run = async {
            let connect = || Client::connect_through(leaders.clone(), Options { timeout: STORE_TIMEOUT });
            let namespaces = Namespaces::new(insist(connect).await?);
            let common = Common::new(self.memory, access.clone(), logins.clone());
            let unload_after = self.tenants.as_ref().map(|(port, ..)| port.unload_after);
            let hosted = hosted.get_or_init(|| Arc::new(Hosted::new(namespaces.clone(), common, unload_after)));
            let starts = names.iter().zip(&opens).map(async |(name, open)| {
                let service = load(&namespaces, hosted, name).await?;
                access.knows_users().await;
                open.send_replace(Some(service));
                Ok::<_, Failure>(())
            });
            let serve_tenants = async {
                let Some((Tenants { advertise, .. }, listener, address)) = self.tenants else { return Ok(()) };
                tracing::info!(%address, "listening for tenants");
                let (members, hosts) = (Arc::new(Members::new(&advertise, address)), hosts(&advertise, address));
                let port = TenantsPort {
                    hosted: hosted.clone(),
                    access: access.clone(),
                    files,
                    members,
                    own: self.own_files,
                    hosts,
                };
                Err::<(), _>(port.serve(listener, logins.subscribe()).await)
            };
            let upkeep = async {
                Ok(tokio::join!(
                    hosted.follow(&names),
                    hosted.look_after_tenants(),
                    logins.follow_authority(&namespaces)
                ))
            };
            tokio::try_join!(starts.collect::<FuturesUnordered<_>>().try_collect::<()>(), serve_tenants, upkeep)
        };
        let tasks = || -> Vec<Task> {
            let mut tasks = hosted.get().map(|hosted| hosted.tasks()).unwrap_or_default();
            let waiting =
                names.iter().map(report::loading).filter(|new| tasks.iter().all(|task| task.name != new.name));
            tasks.extend(waiting.collect::<Vec<_>>());
            tasks
        };
        tokio::select! {
            () = stop => {
                // Otherwise the viewleaders take the front for lost.
                let _unheard = tokio::time::timeout(LEAVING_MAX, reporter.clone().leave(tasks())).await;
                Ok(())
            }
            never = reporter.keep_reporting(|| (tasks(), daemon::logging::troubles())) => match never {},
            why = follow_users => {
                Err(Failure::new(Exit::Denied, format!("the cluster no longer accepts this front: {why}; start it with a valid token")))
            }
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

async fn serve_operators(listener: TcpListener, hosted: Arc<OnceLock<Arc<Hosted>>>) {
    let mut open = std::collections::VecDeque::<tokio::task::JoinHandle<_>>::new();
    loop {
        let (socket, hosted) = (port::accept(&listener).await, hosted.clone());
        let answer = service_fn(move |request| {
            let metrics = hosted.get().map(|hosted| || metrics::render(&hosted.shown()));
            std::future::ready(Ok::<_, Infallible>(json::for_operator(request, metrics)))
        });
        let serving = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(socket), answer);
        open.push_back(tokio::spawn(tokio::time::timeout(HANDSHAKE_MAX, serving)));
        open.retain(|connection| !connection.is_finished());
        open.drain(..open.len().saturating_sub(SCRAPES_MAX)).for_each(|oldest| oldest.abort());
    }
}

async fn load(namespaces: &Namespaces, hosted: &Hosted, name: &Name) -> Result<Arc<Service>, Failure> {
    let create = || async {
        match namespaces.ensure(name).await {
            Err(Error::Store(error)) => Err(error),
            // A namespace that can't be read tells its clients why.
            created => Ok(created.unwrap_or(false)),
        }
    };
    if insist(create).await? {
        tracing::info!(namespace = %name, "created the namespace");
    }
    let service = hosted.pin(name);
    service.namespace.loaded().await;
    Ok(service)
}

/// Repeats a call until the cluster answers.
async fn insist<T, F: Future<Output = Result<T, client::Error>>>(call: impl Fn() -> F) -> Result<T, Failure> {
    let mut has_warned = false;
    loop {
        match call().await {
            Ok(answer) => return Ok(answer),
            Err(error @ client::Error::NotDone { code: ErrorCode::Refused, .. }) => {
                return Err(Failure::new(Exit::Denied, error.to_string()));
            }
            Err(error @ (client::Error::Usage(_) | client::Error::NotAServer { .. })) => {
                return Err(Failure::usage(error.to_string()));
            }
            Err(error) if !std::mem::replace(&mut has_warned, true) => {
                tracing::warn!(%error, "waiting for the cluster");
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
