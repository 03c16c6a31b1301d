//! Opens connections to servers: from which address, and with which certificate.
//!
//! Everything that connects to a server of the cluster gets its connection here. [`Connector::connect`] and
//! [`Connector::connect_lazy`] return channels for gRPC, and [`Connector::stream`] the bare connection.
//!
//! The look-up of the name, the connection and the TLS handshake each have their own time limit.

use crate::link::Link;
use crate::meter::Meter;
use crate::names::{Names, look_up};
use crate::routes::Routes;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tls::{Credentials, Expected, Identity, Stream};
use tokio::net::{TcpSocket, TcpStream};
use tonic::codegen::{Service, http};
use tonic::transport::{Channel, Endpoint, Error};

/// Bounds the wait for a machine that is down. A running machine refuses immediately if nothing listens on the port.
pub const CONNECTION_MAX: Duration = Duration::from_millis(500);
const HANDSHAKE_MAX: Duration = Duration::from_secs(2);

/// Opens connections in place of the system: the client library chooses its ways, and a simulation has its own network.
pub trait Dial: Debug + Send + Sync {
    /// A connection to `HOST:PORT` on which nothing was said yet.
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Link>>;

    /// What a time limit for a few round trips has to be on this network, if `limit` is enough for a near server.
    fn stretch(&self, limit: Duration) -> Duration {
        limit
    }
}

/// How a process connects to others. Clones share the credentials.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    /// The source address of connections; `None` lets the system choose.
    pub local_address: Option<IpAddr>,
    pub credentials: Credentials,
    expected: Expected,
    /// `None`: all connections are direct.
    routes: Option<Routes>,
    dial: Option<Arc<dyn Dial>>,
    names: Option<Arc<Names>>,
    meter: Option<Meter>,
}

impl Connector {
    pub fn new(local_address: Option<IpAddr>, credentials: Credentials) -> Connector {
        Connector {
            local_address,
            credentials,
            expected: Expected::Server,
            routes: None,
            dial: None,
            names: None,
            meter: None,
        }
    }

    /// Gets its connections from `dial`.
    #[doc(hidden)]
    #[must_use]
    pub fn dialing(&self, dial: Arc<dyn Dial>) -> Connector {
        Connector { dial: Some(dial), ..self.clone() }
    }

    /// Shares no table of host names with the rest of the process. A forked child may have inherited that one locked.
    #[doc(hidden)]
    #[must_use]
    pub fn with_own_names(&self) -> Connector {
        Connector { names: Some(Names::of_system()), ..self.clone() }
    }

    /// Counts what arrives on its connections.
    #[doc(hidden)]
    #[must_use]
    pub fn metered(&self, meter: Meter) -> Connector {
        Connector { meter: Some(meter), ..self.clone() }
    }

    /// Connects through a relay where `routes` say so.
    #[must_use]
    pub fn following(&self, routes: Routes) -> Connector {
        Connector { routes: Some(routes), ..self.clone() }
    }

    /// Connects only to the holder of this identity. Without encryption, that can't be checked.
    #[must_use]
    pub fn expecting(&self, identity: Identity) -> Connector {
        Connector { expected: Expected::Exactly(identity), ..self.clone() }
    }

    /// Connects only to viewleaders. Without encryption, that can't be checked.
    #[must_use]
    pub fn expecting_viewleader(&self) -> Connector {
        Connector { expected: Expected::Viewleader, ..self.clone() }
    }

    /// The future is boxed, because otherwise each calling crate would compile all of HTTP/2 again.
    ///
    /// # Errors
    /// If the connection can't be opened.
    pub fn connect<'a>(&self, endpoint: &'a Endpoint) -> BoxFuture<'a, Result<Channel, Error>> {
        Box::pin(endpoint.connect_with_connector(self.clone()))
    }

    /// A channel that connects when it is first used, and again after a failure.
    pub fn connect_lazy(&self, endpoint: &Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self.clone())
    }

    /// Connects to `HOST:PORT`.
    ///
    /// # Errors
    /// If the server can't be reached, or shows the wrong certificate.
    pub async fn stream(&self, address: &str) -> io::Result<Stream<Link>> {
        self.encrypt(self.dial(address).await?, address).await
    }

    /// Encrypts a connection that [`Connector::dial`] has opened to `address`, if this process has credentials.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn encrypt(&self, plain: Link, address: &str) -> io::Result<Stream<Link>> {
        if !self.credentials.are_installed() {
            return Ok(self.credentials.plain(plain));
        }
        let limit = self.dial.as_ref().map_or(HANDSHAKE_MAX, |dial| dial.stretch(HANDSHAKE_MAX));
        match within(limit, "TLS handshake", self.credentials.connect(plain, &self.expected)).await {
            // While a cluster is moved to TLS, some of its servers have no certificate yet.
            Err(error) if self.credentials.connect_plain() => {
                tracing::debug!(address, %error, "connecting without encryption");
                Ok(self.credentials.plain(self.dial(address).await?))
            }
            outcome => outcome,
        }
    }

    /// A connection on which nothing was said yet.
    ///
    /// # Errors
    /// If the server can't be reached.
    pub async fn dial(&self, address: &str) -> io::Result<Link> {
        let link = match (&self.dial, &self.routes) {
            (Some(dial), _) => dial.dial(address).await?,
            (None, Some(routes)) => Link::routed(routes, address, self.dial_directly(address)).await?,
            (None, None) => Link::direct(self.dial_directly(address).await?),
        };
        Ok(link.metered(self.meter.clone()))
    }

    /// As [`Connector::dial`], but it follows no [`Routes`], and gives each machine this long to answer.
    ///
    /// # Errors
    /// If the server can't be reached.
    #[doc(hidden)]
    pub async fn dial_within(&self, address: &str, limit: Duration) -> io::Result<Link> {
        match &self.dial {
            Some(dial) => within(limit, "connection", dial.dial(address)).await,
            None => self.open_socket(address, limit).await.map(Link::direct),
        }
    }

    /// As [`Connector::dial`], but never through a relay.
    ///
    /// # Errors
    /// If the server can't be reached.
    pub async fn dial_directly(&self, address: &str) -> io::Result<TcpStream> {
        self.open_socket(address, CONNECTION_MAX).await
    }

    async fn open_socket(&self, address: &str, limit: Duration) -> io::Result<TcpStream> {
        let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        for target in look_up(self.names.as_ref(), address).await? {
            match within(limit, "connection", self.dial_one(target)).await {
                Ok(stream) => {
                    stream.set_nodelay(true)?;
                    return Ok(stream);
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn dial_one(&self, target: SocketAddr) -> io::Result<TcpStream> {
        let Some(local_address) = self.local_address else { return TcpStream::connect(target).await };
        let socket = if target.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.bind(SocketAddr::new(local_address, 0))?;
        socket.connect(target).await
    }
}

async fn within<T>(limit: Duration, step: &str, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, format!("no {step} within {limit:?}")));
    tokio::time::timeout(limit, work).await.unwrap_or_else(late)
}

impl Service<http::Uri> for Connector {
    type Response = TokioIo<Stream<Link>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: http::Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move {
            let address = uri.authority().map(http::uri::Authority::as_str).unwrap_or_default();
            connector.stream(address).await.map(TokioIo::new)
        })
    }
}
