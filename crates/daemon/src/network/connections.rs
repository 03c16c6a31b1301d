//! Accepts connections, encrypted or not, and bounds what they can cost.
//!
//! - A listener has a limit of open connections. Beyond it, a new one replaces the one that was not used for the longest time.
//! - Slow and silent clients lose their connections: see [`bounded_stream`](crate::network::bounded_stream).
//! - The handshake of an encrypted connection is a part of reading from it. So no client has to wait for another one's
//!   handshake, and a connection without one costs as much as any other that is not used.

use crate::network::bounded_stream::BoundedStream;
use crate::network::places::{Places, open_connections};
use crate::network::plain_refusal;
use crate::network::read_ahead::Paced;
use crate::observation::audit::AuditLog;
use futures::future::BoxFuture;
use futures::stream;
use futures::{Stream, StreamExt, TryFutureExt};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tls::{Credentials, Protocol};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::server::Connected;

pub use crate::network::bounded_stream::Limits;
pub use crate::network::places::ConnectionHandle;

/// The first byte of each TLS handshake. No request without encryption begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// Hundreds of nodes and thousands of clients need one or two connections each.
const GRPC: Limits = Limits {
    connections_max: 8192,
    idle_max: Duration::from_secs(10),
    bytes_are_use: false,
    protocol: Protocol::Http2,
};
/// Scripts, Prometheus and people.
pub const HTTP: Limits =
    Limits { connections_max: 1024, idle_max: Duration::from_secs(30), bytes_are_use: true, protocol: Protocol::Http1 };

/// A listener may use this part of the files that the process may open. The data needs files, too.
const FILES_SHARE: usize = 4;
/// The pause after a failure that the next attempt would meet again, for example if the system has no files left.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections for ever. They are encrypted as `credentials` demand. Refused certificates are reported to `audit`.
pub fn accept(
    listener: TcpListener,
    limits: Limits,
    credentials: Credentials,
    audit: AuditLog,
) -> impl Stream<Item = io::Result<Connection>> + Send + 'static {
    let files_max = files_max();
    let places = Places::new(limits.connections_max.min(files_max / FILES_SHARE));
    stream::unfold((listener, places, credentials, audit), move |(listener, places, credentials, audit)| async move {
        loop {
            match listener.accept().await {
                // Some connections have left their places. The last files are for the data.
                Ok(_) if open_connections() >= files_max / 8 * 7 => {
                    metrics::counter!("connections_refused_total").increment(1);
                }
                Ok((stream, peer)) => {
                    // Without it, answers would be late but right.
                    let _not_essential = stream.set_nodelay(true);
                    let place = places.take().await;
                    let handle = place.0.clone();
                    handle.set_address(peer.ip());
                    let stream = BoundedStream::new(stream, limits, place);
                    let connection = Connection::new(stream, handle, &credentials, limits.protocol, &audit);
                    return Some((Ok(connection), (listener, places, credentials, audit)));
                }
                // The client has given up already.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection; trying again");
                    tokio::time::sleep(FAILURE_PAUSE).await;
                }
            }
        }
    })
}

/// As [`accept`], but a connection comes only after its handshake and its first byte. Until then, it takes a fraction of the memory
/// that a gRPC server would give it.
pub fn accept_grpc(
    listener: TcpListener,
    credentials: Credentials,
    audit: AuditLog,
) -> impl Stream<Item = io::Result<Connection>> + Send + 'static {
    let begin = |connection: io::Result<Connection>| async {
        let mut connection = connection.ok()?;
        connection.first_byte().await.is_ok().then_some(connection)
    };
    accept(listener, GRPC, credentials, audit)
        .map(move |connection| AbortOnDropHandle::new(tokio::spawn(begin(connection))))
        .buffer_unordered(usize::MAX)
        .filter_map(|begun| std::future::ready(begun.ok().flatten().map(Ok)))
}

/// How many files the process may open, after raising the limit as far as the system allows without asking.
pub fn files_max() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_ok();
    // `None` stands for no limit.
    let files = if raised { maximum } else { current };
    files.map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX))
}

/// An accepted connection.
pub struct Connection {
    state: State,
    handle: ConnectionHandle,
    /// See [`Connection::first_byte`].
    unread: Option<u8>,
}

#[allow(clippy::large_enum_variant, reason = "a connection is open for nearly all its life")]
enum State {
    /// The client has to begin, and may have to show a certificate.
    Opening(BoxFuture<'static, io::Result<tls::Stream<BoundedStream>>>),
    Open(Paced<tls::Stream<BoundedStream>>),
    Failed,
}

impl Connection {
    fn new(
        stream: BoundedStream,
        handle: ConnectionHandle,
        credentials: &Credentials,
        protocol: Protocol,
        audit: &AuditLog,
    ) -> Connection {
        if credentials.are_installed() {
            let (audit, from) = (audit.clone(), handle.address());
            let opening = open(stream, credentials.clone(), protocol).inspect_err(move |error| {
                if let Some(why) = tls::certificate_refusal(error) {
                    audit.denied("unknown", from, why);
                } else if error.kind() == io::ErrorKind::PermissionDenied {
                    audit.denied("unknown", from, &error.to_string());
                }
            });
            return Connection { state: State::Opening(Box::pin(opening)), handle, unread: None };
        }
        let stream = credentials.plain(stream);
        handle.set_peer(stream.peer().clone());
        Connection { state: State::Open(handle.read_ahead().pace(stream)), handle, unread: None }
    }

    /// Waits for the first byte that the client sends. It stays unread.
    ///
    /// # Errors
    /// If the client closes the connection, sends nothing, or is refused.
    pub async fn first_byte(&mut self) -> io::Result<u8> {
        let byte = self.read_u8().await?;
        self.unread = Some(byte);
        Ok(byte)
    }

    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<&mut Paced<tls::Stream<BoundedStream>>>> {
        if let State::Opening(opening) = &mut self.state {
            match ready!(opening.as_mut().poll(context)) {
                Ok(stream) => {
                    self.handle.set_peer(stream.peer().clone());
                    self.state = State::Open(self.handle.read_ahead().pace(stream));
                }
                Err(error) => {
                    tracing::debug!(%error, "a client was refused");
                    metrics::counter!("connections_refused_total").increment(1);
                    self.state = State::Failed;
                    return Poll::Ready(Err(error));
                }
            }
        }
        match &mut self.state {
            State::Open(stream) => Poll::Ready(Ok(stream)),
            State::Opening(_) | State::Failed => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

async fn open(
    mut stream: BoundedStream,
    credentials: Credentials,
    protocol: Protocol,
) -> io::Result<tls::Stream<BoundedStream>> {
    match stream.first_byte().await? {
        Some(TLS_HANDSHAKE) => credentials.accept(stream, protocol).await,
        Some(_) if credentials.accepts_plain() => Ok(credentials.plain(stream)),
        Some(_) => {
            plain_refusal::refuse(&mut stream, protocol).await?;
            Err(io::Error::new(io::ErrorKind::PermissionDenied, "the client does not encrypt"))
        }
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buffer.remaining() > 0
            && let Some(byte) = self.unread.take()
        {
            buffer.put_slice(&[byte]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(ready!(self.poll_open(context))?).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(ready!(self.poll_open(context))?.get_mut()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(ready!(self.poll_open(context))?.get_mut()).poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    // Nothing was written before the connection is open.

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Open(stream) => Pin::new(stream.get_mut()).poll_flush(context),
            State::Opening(_) | State::Failed => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Open(stream) => Pin::new(stream.get_mut()).poll_shutdown(context),
            State::Opening(_) | State::Failed => Poll::Ready(Ok(())),
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = ConnectionHandle;

    fn connect_info(&self) -> ConnectionHandle {
        self.handle.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt, StreamExt};
    use tls::{Authority, Identity, now_s};
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpStream;
    use types::{ClusterId, NodeId};

    async fn listening(
        connections_max: usize,
        idle_max: Duration,
    ) -> (impl Stream<Item = io::Result<Connection>>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let limits = Limits { connections_max, idle_max, bytes_are_use: true, protocol: Protocol::Http1 };
        (accept(listener, limits, Credentials::default(), AuditLog::default()), address)
    }

    /// Guards against clients that use up all files of a server by opening connections, or keep others out that way.
    #[tokio::test]
    async fn a_new_connection_replaces_an_unused_one() {
        let (connections, address) = listening(2, Duration::from_secs(60)).await;
        let mut connections = std::pin::pin!(connections);
        let _clients = [(); 3].map(|()| std::net::TcpStream::connect(&address).unwrap());
        let first = connections.next().await.unwrap().unwrap();
        let mut second = connections.next().await.unwrap().unwrap();
        tokio::time::sleep(Duration::from_millis(2)).await;
        first.connect_info().used();
        let ended = tokio::spawn(async move { second.read_u8().await.unwrap_err().kind() });
        let _third = connections.next().await.unwrap().unwrap();
        assert_eq!(ended.await.unwrap(), io::ErrorKind::ConnectionAborted);
        assert!(connections.next().now_or_never().is_none(), "there is no fourth client");
        drop(first);
    }

    /// Guards against connections that are held forever by clients that say nothing, or that never read.
    #[tokio::test]
    async fn silent_and_closed_connections_end() {
        let (connections, address) = listening(9, Duration::from_millis(20)).await;
        let mut connections = std::pin::pin!(connections);
        let mut client = TcpStream::connect(&address).await.unwrap();
        let mut connection = connections.next().await.unwrap().unwrap();
        client.write_all(b"x").await.unwrap();
        assert_eq!(connection.read_u8().await.unwrap(), b'x');
        assert_eq!(connection.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);

        let (connections, address) = listening(9, Duration::from_secs(60)).await;
        let mut connections = std::pin::pin!(connections);
        let _client = TcpStream::connect(&address).await.unwrap();
        let mut connection = connections.next().await.unwrap().unwrap();
        let handle = connection.connect_info();
        let reading = tokio::spawn(async move { connection.read_u8().await.unwrap_err().kind() });
        tokio::task::yield_now().await;
        handle.close();
        assert_eq!(reading.await.unwrap(), io::ErrorKind::ConnectionAborted);
    }

    /// Guards against a request that is cut off while it waits for a lock.
    #[tokio::test]
    async fn a_connection_without_a_place_may_be_silent() {
        let (connections, address) = listening(9, Duration::from_millis(20)).await;
        let _client = TcpStream::connect(&address).await.unwrap();
        let mut connection = std::pin::pin!(connections).next().await.unwrap().unwrap();
        connection.connect_info().leave_place();
        assert!(tokio::time::timeout(Duration::from_millis(200), connection.read_u8()).await.is_err());
    }

    /// Guards against a cluster that is encrypted only for those who want it.
    #[tokio::test]
    async fn plain_text_is_refused_if_encryption_is_demanded() {
        let authority = Authority::create(ClusterId(7), now_s()).unwrap();
        let file = authority.credentials(&Identity::Node(NodeId(1)), Duration::from_secs(1000), now_s()).unwrap();
        let credentials = Credentials::default();
        credentials.install_file(&file).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut connections = std::pin::pin!(accept(listener, HTTP, credentials, AuditLog::default()));
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"GET /kvs/keys HTTP/1.1\r\n\r\n").await.unwrap();
        let mut connection = connections.next().await.unwrap().unwrap();
        assert_eq!(connection.first_byte().await.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains("https://"), "{answer}");
    }
}
