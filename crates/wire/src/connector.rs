//! Opens connections to servers: from which address, and with which certificate.
//!
//! Everything that connects to a server of the cluster gets its connection here. [`Connector::connect`] and
//! [`Connector::connect_lazy`] return channels for gRPC, and [`Connector::stream`] the bare connection.
//!
//! The look-up of the name, the connection and the TLS handshake each have their own time limit.

use crate::link::Link;
use crate::meter::Meter;
pub use crate::names::TellAddresses;
use crate::names::{Names, ask_system};
use crate::redials::Redials;
use crate::routes::Routes;
use crate::targets::{Targets, Tried};
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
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

    /// Begins to look up a host's addresses, and returns before it tells them.
    ///
    /// # Errors
    /// If the look-up can't begin.
    fn look_up(&self, host: &str, tell: TellAddresses) -> io::Result<()> {
        ask_system(host, tell)
    }

    /// What a time limit for a few round trips has to be on this network, if `limit` is enough for a near server.
    fn stretch(&self, limit: Duration) -> Duration {
        limit
    }
}

/// The outcome of [`Connector::dial_within`].
#[derive(Debug)]
pub struct Dialled {
    pub link: io::Result<Link>,
    /// How long the machine took to accept or to refuse. That includes neither the look-up, nor the wait for other addresses.
    pub round_trip: Option<Duration>,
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
    /// Its connections outlast a change of the routes.
    is_lasting: bool,
    /// `None`: those of the whole process.
    names: Option<Names>,
    redials: Option<Arc<Mutex<Redials>>>,
    meter: Option<Meter>,
}

impl Connector {
    pub fn new(local_address: Option<IpAddr>, credentials: Credentials) -> Connector {
        Connector { local_address, credentials, expected: Expected::Server, ..Connector::default() }
    }

    /// Gets its connections from `dial`.
    #[doc(hidden)]
    #[must_use]
    pub fn dialing(&self, dial: Arc<dyn Dial>) -> Connector {
        Connector { dial: Some(dial), ..self.with_own_names() }
    }

    /// Shares no table of host names with the rest of the process. A forked child may have inherited that one locked.
    #[doc(hidden)]
    #[must_use]
    pub fn with_own_names(&self) -> Connector {
        Connector { names: Some(Names::default()), ..self.clone() }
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

    /// Its connections go on when the routes change, because their owner replaces them.
    #[must_use]
    pub fn lasting(&self) -> Connector {
        Connector { is_lasting: true, ..self.clone() }
    }

    /// P108 (long outages): it dials only one of the servers that stay away in each `gap`.
    #[must_use]
    pub fn redialling_every(&self, gap: Duration) -> Connector {
        Connector { redials: Some(Arc::new(Redials::new(gap, Vec::new()).into())), ..self.clone() }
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
        let redials = || Some(self.redials.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner));
        redials().map_or(Ok(()), |mut redials| redials.admit(address))?;
        let stream = async { self.encrypt(self.dial(address).await?, address).await }.await;
        match (redials(), &stream) {
            (Some(mut redials), Ok(_)) => redials.answered(address),
            (Some(mut redials), Err(error)) => redials.failed(address, error),
            (None, _) => {}
        }
        stream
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
        let directly = async { self.dial_within(address, CONNECTION_MAX).await.link };
        let link = match (&self.dial, &self.routes) {
            (Some(dial), _) => dial.dial(address).await?,
            (None, Some(routes)) => Link::routed(routes, address, directly).await?,
            (None, None) => directly.await?,
        };
        Ok(if self.is_lasting { link.lasting() } else { link }.metered(self.meter.clone()))
    }

    /// As [`Connector::dial`], but it follows no [`Routes`], and gives each address of the name this long to answer.
    #[doc(hidden)]
    pub fn dial_within<'a>(&'a self, address: &'a str, limit: Duration) -> BoxFuture<'a, Dialled> {
        Box::pin(async move {
            let failed = |error| Dialled { link: Err(error), round_trip: None };
            let targets = match self.look_up(address).await {
                Ok(targets) => targets,
                Err(error) => return failed(error),
            };
            let tried = targets.race(|target| within(limit, "connection", self.dial_one(target))).await;
            let Some(Tried { target, took, outcome }) = tried else {
                return failed(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
            };
            match &outcome {
                Ok(_) => self.names().prove(address, target.ip()),
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
                Err(_) => return Dialled { link: outcome, round_trip: None },
            }
            Dialled { link: outcome, round_trip: Some(took) }
        })
    }

    /// Waits for the look-up of a name, however long it takes. The next connection reports its failure, if any.
    #[doc(hidden)]
    pub async fn await_name(&self, address: &str) {
        while self.look_up(address).await.is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {}
    }

    fn names(&self) -> &Names {
        self.names.as_ref().unwrap_or_else(|| Names::of_process())
    }

    async fn look_up(&self, address: &str) -> io::Result<Targets> {
        let ask = |host: &str, tell| match &self.dial {
            Some(dial) => dial.look_up(host, tell),
            None => ask_system(host, tell),
        };
        self.names().look_up(address, ask).await
    }

    async fn dial_one(&self, target: SocketAddr) -> io::Result<Link> {
        let stream = match (&self.dial, self.local_address) {
            (Some(dial), _) => return dial.dial(&target.to_string()).await,
            (None, None) => TcpStream::connect(target).await?,
            (None, Some(local_address)) => {
                let socket = if target.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
                socket.bind(SocketAddr::new(local_address, 0))?;
                socket.connect(target).await?
            }
        };
        stream.set_nodelay(true)?;
        Ok(Link::direct(stream))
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
