//! A network of proxies within the harness. It can cut, delay and disturb connections without special privileges.
//!
//! Each server listens on an address of its own and advertises the address of its proxy. It also connects from its own
//! address within 127.0.0.0/8 (`daemon::Environment::local_address`), so that a proxy can tell the callers apart. Each
//! direction between two servers has its own [`Link`]. Connections from other addresses come from clients and are never
//! disturbed.
//!
//! The proxy of a server that is down is closed, so that connections are refused as they would be without a proxy. Cut
//! links hold data back instead of losing it, because real senders retransmit.

use super::link::Link;
use crate::error::Error;
use crate::random::Random;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const PIECE_BYTES: usize = 64 << 10;
const CONNECT_MAX: Duration = Duration::from_millis(500);
/// How long to wait until the old listener has closed.
const REOPEN_MAX: Duration = Duration::from_secs(5);
/// How many bytes to count if a connection attempt is blocked.
const HANDSHAKE_BYTES: u64 = 64;

/// The addresses of a server.
#[derive(Clone, Debug)]
pub(crate) struct ServerAddress {
    /// Where the server listens, and from where it connects to others.
    pub(crate) address: SocketAddr,
    /// Where others connect to it.
    pub(crate) proxy: SocketAddr,
}

/// Servers are dealt to the zones in turn, and clients are in the first one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Zones {
    pub(crate) count: u8,
    pub(crate) round_trip: Duration,
}

impl Zones {
    /// A link between the zones of these two slots.
    fn link(self, from: usize, to: usize) -> Arc<Link> {
        let is_within = from.abs_diff(to).is_multiple_of(self.count.into());
        Arc::new(Link::new(if is_within { Duration::ZERO } else { self.round_trip / 2 }))
    }
}

/// The links by source and destination address.
type Links = BTreeMap<(IpAddr, IpAddr), Arc<Link>>;

#[derive(Debug)]
pub(crate) struct Proxies {
    links: Arc<Links>,
    proxies: Vec<ServerProxy>,
}

#[derive(Debug)]
struct ServerProxy {
    server: ServerAddress,
    to_clients: Arc<Link>,
    /// The listener and the connections that it has accepted. `None` if the proxy is closed.
    open: Mutex<Option<JoinSet<()>>>,
}

impl Proxies {
    /// Creates the network with all proxies closed and all links open.
    pub(crate) fn new(servers: &[ServerAddress], zones: Zones) -> Proxies {
        let ends = || servers.iter().map(|server| server.address.ip()).enumerate();
        let pairs = ends().flat_map(|from| ends().map(move |to| (from, to)));
        let links = pairs.map(|(from, to)| ((from.1, to.1), zones.link(from.0, to.0))).collect();
        let proxy = |(index, server): (usize, &ServerAddress)| ServerProxy {
            server: server.clone(),
            to_clients: zones.link(0, index),
            open: Mutex::new(None),
        };
        let proxies = servers.iter().enumerate().map(proxy).collect();
        Proxies { links: Arc::new(links), proxies }
    }

    /// The link from one server to another, given by their indices.
    pub(crate) fn link(&self, from: usize, to: usize) -> Option<&Arc<Link>> {
        let address = |index: usize| self.proxies.get(index).map(|proxy| proxy.server.address.ip());
        self.links.get(&(address(from)?, address(to)?))
    }

    /// Opens the proxy of a server.
    pub(crate) async fn open(&self, index: usize) -> Result<(), Error> {
        let Some(proxy) = self.proxies.get(index) else { return Ok(()) };
        let address = proxy.server.proxy;
        let began = Instant::now();
        let listener = loop {
            match TcpListener::bind(address).await {
                // The old listener has not closed yet.
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && began.elapsed() < REOPEN_MAX => {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                bound => break bound.map_err(Error::machine(format!("listen on {address}")))?,
            }
        };
        let mut serving = JoinSet::new();
        serving.spawn(serve(listener, proxy.server.clone(), self.links.clone(), proxy.to_clients.clone()));
        *proxy.open.lock() = Some(serving);
        Ok(())
    }

    /// Closes the proxy of a server and all its connections.
    pub(crate) fn close(&self, index: usize) {
        if let Some(proxy) = self.proxies.get(index) {
            proxy.open.lock().take();
        }
    }
}

/// Accepts connections until the proxy is closed.
async fn serve(listener: TcpListener, server: ServerAddress, links: Arc<Links>, to_clients: Arc<Link>) {
    let mut connections = JoinSet::new();
    let mut random = Random::new(u64::from(server.address.port()));
    loop {
        let (caller, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            // There may be too many open files, or the caller has already gone. Later attempts can succeed.
            Err(_) => {
                tokio::time::sleep(Duration::from_millis(10)).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        let link = |from: IpAddr, to: IpAddr| links.get(&(from, to)).unwrap_or(&to_clients).clone();
        let (there, back) = (link(from.ip(), server.address.ip()), link(server.address.ip(), from.ip()));
        let (target, random) = (server.address, Random::new(random.next()));
        connections.spawn(async move {
            // Both ends notice the end of the connection when their sockets close.
            let _ended = carry(caller, target, &there, &back, random).await;
        });
    }
}

async fn carry(
    mut caller: TcpStream,
    target: SocketAddr,
    there: &Link,
    back: &Link,
    mut random: Random,
) -> io::Result<()> {
    // Packets of the handshake can be lost like any others.
    for link in [there, back] {
        if link.pass(HANDSHAKE_BYTES, || random.next()).await.is_err() {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
    }
    let mut callee = tokio::time::timeout(CONNECT_MAX, TcpStream::connect(target)).await??;
    caller.set_nodelay(true)?;
    callee.set_nodelay(true)?;
    let ((from_caller, to_caller), (from_callee, to_callee)) = (caller.split(), callee.split());
    let one = pump(from_caller, to_callee, there, random.clone());
    let other = pump(from_callee, to_caller, back, random);
    tokio::try_join!(one, other).map(|_| ())
}

async fn pump(
    mut from: tokio::net::tcp::ReadHalf<'_>,
    mut to: tokio::net::tcp::WriteHalf<'_>,
    link: &Link,
    mut random: Random,
) -> io::Result<()> {
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        let bytes = from.read(&mut piece).await?;
        // The end of the stream is subject to the same faults as the data.
        link.pass(bytes as u64, || random.next()).await.map_err(|_| io::ErrorKind::ConnectionReset)?;
        if bytes == 0 {
            return to.shutdown().await;
        }
        to.write_all(&piece[..bytes]).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::LinkState;

    /// An echo server behind a proxy.
    async fn echo() -> (Proxies, ServerAddress) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                tokio::spawn(async move {
                    let (mut from, mut to) = stream.split();
                    let _ended = tokio::io::copy(&mut from, &mut to).await;
                });
            }
        });
        // The test connects from the address of the echo server, so both ends are the same server.
        let server = ServerAddress { address, proxy: free };
        let proxies = Proxies::new(std::slice::from_ref(&server), Zones { count: 1, round_trip: Duration::ZERO });
        proxies.open(0).await.unwrap();
        (proxies, server)
    }

    /// Guards against cuts that let data through or lose it permanently.
    #[tokio::test]
    async fn a_cut_link_holds_data_back_and_counts_it() {
        let (proxies, server) = echo().await;
        let mut stream = TcpStream::connect(server.proxy).await.unwrap();
        let mut answer = [0; 4];
        stream.write_all(b"ping").await.unwrap();
        stream.read_exact(&mut answer).await.unwrap();
        let link = proxies.link(0, 0).unwrap().clone();
        assert_eq!(link.affected(), 0);
        link.set(LinkState::Cut);
        stream.write_all(b"held").await.unwrap();
        while link.affected() == 0 {
            tokio::task::yield_now().await;
        }
        link.set(LinkState::Open);
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"held");
    }

    /// Guards against proxies that accept connections for a server that is down, which would hide its failure.
    #[tokio::test]
    async fn a_closed_proxy_refuses_connections() {
        let (proxies, server) = echo().await;
        proxies.close(0);
        loop {
            match TcpStream::connect(server.proxy).await {
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => break,
                _ => tokio::task::yield_now().await,
            }
        }
        proxies.open(0).await.unwrap();
        TcpStream::connect(server.proxy).await.unwrap();
    }
}
