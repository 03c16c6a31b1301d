//! An open connection to a server, before any encryption: direct, or through a relay.

use crate::meter::Meter;
use crate::routes::Routes;
use crate::tunnel;
use futures::FutureExt;
use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::coop::unconstrained;
use tokio::time::timeout;
use tokio_util::either::Either;

/// A server that has not sent its first byte after this time is suspected.
const FIRST_BYTE_MAX: Duration = Duration::from_millis(150);
/// How long a relay may take to reach the server.
const TUNNEL_MAX: Duration = Duration::from_secs(1);

trait Io: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> Io for T {}

/// If it was opened with [`Routes`], it fails as soon as the way to its server changes.
#[derive(Debug)]
pub struct Link {
    io: Either<TcpStream, Box<dyn Io>>,
    /// Dropped when the first byte arrives.
    unanswered: Option<oneshot::Sender<()>>,
    rerouted: Option<oneshot::Receiver<()>>,
    meter: Option<Meter>,
}

impl Link {
    pub(crate) fn direct(stream: TcpStream) -> Link {
        Link { io: Either::Left(stream), unanswered: None, rerouted: None, meter: None }
    }

    /// For a [`Dial`](crate::connector::Dial).
    pub fn over(stream: impl AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin + 'static) -> Link {
        Link { io: Either::Right(Box::new(stream)), unanswered: None, rerouted: None, meter: None }
    }

    pub(crate) fn metered(self, meter: Option<Meter>) -> Link {
        #[cfg(unix)]
        if let (Some(meter), Either::Left(stream)) = (&meter, &self.io) {
            meter.set_packet_bytes(socket2::SockRef::from(stream).tcp_mss().unwrap_or(0) as usize);
        }
        Link { meter, ..self }
    }

    /// It goes on when the way to its server changes.
    pub(crate) fn lasting(self) -> Link {
        Link { rerouted: None, ..self }
    }

    /// Where the name has led, if this is a socket.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        if let Either::Left(stream) = &self.io { stream.peer_addr().ok() } else { None }
    }

    /// Connects the way that `routes` say. `direct` is only run if there is no relay.
    pub(crate) async fn routed(
        routes: &Routes,
        address: &str,
        direct: impl Future<Output = io::Result<Link>>,
    ) -> io::Result<Link> {
        let (relay, mut rerouted) = routes.begin(address);
        let (unanswered, answered) = oneshot::channel();
        tokio::spawn(suspect_until(answered, routes.clone(), address.to_owned()));
        let opening = async {
            let Some(relay) = relay else { return direct.await.map(|link| link.io) };
            let tunnel = timeout(TUNNEL_MAX, tunnel::open(relay, address).boxed()).await??;
            Ok(Link::over(tunnel).io)
        };
        let suspect_unless_refused = |error: &io::Error| {
            if error.kind() != io::ErrorKind::ConnectionRefused {
                routes.suspect(address);
            }
        };
        let io = tokio::select! {
            io = opening => io.inspect_err(suspect_unless_refused)?,
            _ = &mut rerouted => return Err(rerouted_error()),
        };
        Ok(Link { io, unanswered: Some(unanswered), rerouted: Some(rerouted), meter: None })
    }

    /// Only reading notices a new way. All users of a connection keep reading while they write.
    fn is_rerouted(&mut self, context: &mut Context<'_>) -> bool {
        // Without a budget, because a receiver that is not polled wakes no task.
        let has_ended = |rerouted: &mut oneshot::Receiver<()>| {
            rerouted.is_terminated() || unconstrained(rerouted).poll_unpin(context).is_ready()
        };
        self.rerouted.as_mut().is_some_and(has_ended)
    }
}

async fn suspect_until(mut answered: oneshot::Receiver<()>, routes: Routes, address: String) {
    while timeout(FIRST_BYTE_MAX, &mut answered).await.is_err() {
        routes.suspect(&address);
    }
}

fn rerouted_error() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the server is reached another way now")
}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        match Pin::new(&mut self.io).poll_read(context, buffer) {
            Poll::Pending if self.is_rerouted(context) => Poll::Ready(Err(rerouted_error())),
            Poll::Pending => Poll::Pending,
            ready => {
                self.unanswered = None;
                self.meter.iter().for_each(|meter| meter.count(buffer.filled().len() - before));
                ready
            }
        }
    }
}

impl AsyncWrite for Link {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.io {
            Either::Left(direct) => Pin::new(direct).poll_write_vectored(context, pieces),
            Either::Right(tunnel) => Pin::new(tunnel).poll_write_vectored(context, pieces),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
