//! Lets members run in a network that turmoil simulates. Time passes as fast as the members have work.

use futures::future::BoxFuture;
use futures::{Stream, stream};
use hyper_util::rt::TokioIo;
use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Uri};
use turmoil::net::{TcpListener, TcpStream};
use viewleader::{Error, Network};

/// The port where each host listens.
pub const PORT: u16 = 7000;

thread_local! {
    /// The host whose firewall drops new connections. Open ones stay. A simulation runs on one thread.
    pub static SHUT_HOST: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// The network as one host sees it.
pub struct SimulatedNetwork {
    random: Random,
    snapshot_interval: u64,
}

impl SimulatedNetwork {
    pub fn new(seed: u64, snapshot_interval: u64) -> SimulatedNetwork {
        SimulatedNetwork { random: Random::new(seed), snapshot_interval }
    }
}

impl Network for SimulatedNetwork {
    fn channel(&self, address: &str) -> Result<Channel, String> {
        let connect = |uri: Uri| async move {
            let host = uri.host().unwrap_or_default().to_owned();
            if SHUT_HOST.get() == Some(&host) {
                return std::future::pending().await;
            }
            TcpStream::connect((host, uri.port_u16().unwrap_or(PORT))).await.map(TokioIo::new)
        };
        Ok(viewleader::endpoint(address)?
            .connect_timeout(std::time::Duration::from_millis(500))
            .connect_with_connector_lazy(tower::service_fn(connect)))
    }

    fn try_connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<()>> {
        let host = address.split(':').next().unwrap_or_default().to_owned();
        Box::pin(async move { TcpStream::connect((host, PORT)).await.map(drop) })
    }

    fn random(&self) -> Result<u64, Error> {
        Ok(self.random.next())
    }

    fn log_has_thread(&self) -> bool {
        false
    }

    fn snapshot_interval(&self) -> u64 {
        self.snapshot_interval
    }
}

/// Random numbers from a seed (splitmix64).
pub struct Random(AtomicU64);

impl Random {
    pub fn new(seed: u64) -> Random {
        Random(AtomicU64::new(seed))
    }

    pub fn next(&self) -> u64 {
        let state = self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed).wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub fn below(&self, bound: u64) -> u64 {
        self.next() % bound
    }

    pub fn between_ms(&self, least: u64, most: u64) -> Duration {
        Duration::from_millis(least + self.below(most - least + 1))
    }
}

/// The incoming connections of this host. They break while `is_deaf` is set.
pub async fn incoming(is_deaf: Arc<AtomicBool>) -> io::Result<impl Stream<Item = io::Result<Accepted>> + Send> {
    let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
    Ok(stream::unfold((listener, is_deaf), |(listener, is_deaf)| async {
        let accepted = listener.accept().await.map(|(stream, _)| Accepted { stream, is_deaf: is_deaf.clone() });
        Some((accepted, (listener, is_deaf)))
    }))
}

/// An incoming connection.
pub struct Accepted {
    stream: TcpStream,
    is_deaf: Arc<AtomicBool>,
}

impl Connected for Accepted {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_deaf.load(Ordering::Relaxed) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
