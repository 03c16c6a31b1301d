//! A whole front: its ports, and a namespace behind each.

use super::access::Access;
use super::files::Files;
use super::members::Members;
use super::service::Service;
use super::{port, report};
use crate::namespace::STORE_TIMEOUT;
use crate::namespace::{Claim, Memory, Namespace};
use crate::storage::{Error, Name, Namespaces};
use client::{Client, Leaders, Options, Reporter};
use daemon::{Exit, Failure};
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tls::{CertificateFiles, FileAcceptor};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use types::ErrorCode;
use types::health::{Program, Task};

/// How long the end waits for the viewleaders to take the last report.
const LEAVING_MAX: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Where a namespace is served.
#[derive(Clone, Debug)]
pub struct Port {
    pub namespace: Name,
    /// `HOST:PORT`.
    pub address: String,
}

#[derive(Clone, Debug)]
pub struct Config {
    pub ports: Vec<Port>,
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
    advertise: Vec<String>,
    tls: Option<Arc<FileAcceptor>>,
    memory: Memory,
}

impl Front {
    /// # Errors
    /// If a port can't be opened or would be unprotected, or a certificate can't be used.
    pub async fn bind(config: Config) -> Result<Front, Failure> {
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
        let memory = Memory::new(config.memory_bytes, listeners.len());
        Ok(Front { listeners, advertise: config.advertise, tls, memory })
    }

    /// Where the namespaces are served, in the order of [`Config::ports`].
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.listeners.iter().map(|(_, _, address)| *address)
    }

    /// By which operators know this front: its first port, under the name that clients use or else that of its machine.
    fn own_address(&self) -> String {
        let Some(address) = self.addresses().next() else { return String::new() };
        let machine =
            || std::fs::read_to_string("/proc/sys/kernel/hostname").ok().filter(|_| address.ip().is_unspecified());
        let advertised = Members::new(&self.advertise, address).own_address().map(str::to_owned);
        advertised
            .or_else(|| Some(format!("{}:{}", machine()?.trim(), address.port())))
            .unwrap_or_else(|| address.to_string())
    }

    /// Waits for the cluster, creates the namespaces that don't exist, and serves until `stop` resolves.
    ///
    /// # Errors
    /// If the cluster refuses the front.
    pub async fn serve(self, leaders: Leaders, stop: impl Future<Output = ()>) -> Result<(), Failure> {
        let reporter = Reporter::new(leaders.clone(), Program::FRONT, &self.own_address());
        let files = Files::new(daemon::connections::files_max(), self.listeners.len());
        let (mut ports, mut waiting, mut services) = (JoinSet::new(), Vec::new(), Vec::new());
        for (namespace, listener, address) in self.listeners {
            tracing::info!(%namespace, %address, "listening");
            let (open, service) = watch::channel(None);
            services.push((namespace.clone(), service.clone()));
            waiting.push((namespace.clone(), Members::new(&self.advertise, address), open));
            ports.spawn(port::Port { namespace, service, tls: self.tls.clone() }.serve(listener, files.clone()));
        }
        let (access, follow_users) = Access::new(leaders.clone());
        let start_all = async {
            let connect = || Client::connect_through(leaders.clone(), Options { timeout: STORE_TIMEOUT });
            let namespaces = Namespaces::new(insist(connect).await?);
            let starts = waiting.into_iter().map(async |(name, members, open)| {
                let namespace = load(&namespaces, &name, self.memory.claim()).await?;
                access.knows_users().await;
                let service = Service::new(namespace, access.clone(), members, self.memory.traffic_bytes());
                open.send_replace(Some(Arc::new(service)));
                Ok::<_, Failure>(())
            });
            starts.collect::<FuturesUnordered<_>>().try_collect::<()>().await
        };
        let tasks = || -> Vec<Task> {
            services.iter().map(|(name, service)| report::task(name, service.borrow().as_deref())).collect()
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
            Err(failure) = start_all => Err(failure),
            Some(ended) = ports.join_next() => ended.map_err(|error| Failure::bug(error.to_string())),
        }
    }
}

async fn load(namespaces: &Namespaces, name: &Name, memory: Claim) -> Result<Namespace, Failure> {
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
    let namespace = Namespace::start(namespaces.log(name), memory);
    namespace.loaded().await;
    Ok(namespace)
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
