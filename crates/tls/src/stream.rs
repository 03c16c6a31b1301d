//! A connection whose other side is known.

use crate::open_connections::Place;
use crate::peer::Peer;
use crate::socket::Socket;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

/// A connection, encrypted or not. It fails as soon as its other side is not trusted any more.
#[derive(Debug)]
pub struct Stream<IO> {
    io: Io<IO>,
    place: Place,
}

#[derive(Debug)]
enum Io<IO> {
    Plain(IO),
    Encrypted(Box<TlsStream<Socket<IO>>>),
}

impl<IO> Stream<IO> {
    pub(crate) fn plain(io: IO, place: Place) -> Stream<IO> {
        Stream { io: Io::Plain(io), place }
    }

    pub(crate) fn encrypted(io: TlsStream<Socket<IO>>, place: Place) -> Stream<IO> {
        Stream { io: Io::Encrypted(Box::new(io)), place }
    }

    pub fn peer(&self) -> &Peer {
        self.place.peer()
    }

    /// Writes are checked, too: a client can keep an HTTP server from reading, and still receive an endless answer.
    fn check_trust(&self) -> io::Result<()> {
        let why = "the certificate of the other side is not valid any more, or the cluster now demands encryption";
        if self.place.is_refused() { Err(io::Error::new(io::ErrorKind::ConnectionAborted, why)) } else { Ok(()) }
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_trust()?;
        let polled = match &mut self.io {
            Io::Plain(io) => Pin::new(io).poll_read(context, buffer),
            Io::Encrypted(io) => poll_decrypted(io, context, buffer),
        };
        if polled.is_pending() {
            self.place.wake_if_refused(context);
            self.check_trust()?;
        }
        polled
    }
}

/// Reads one record. Most reads find nothing, and asking the socket first is cheaper than asking through rustls.
fn poll_decrypted<IO: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut TlsStream<Socket<IO>>,
    context: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    let (socket, session) = stream.get_mut();
    if session.wants_read() {
        ready!(socket.poll_readable(context))?;
    }
    let bytes = ready!(Pin::new(&mut *stream).poll_fill_buf(context))?;
    let length = bytes.len().min(buffer.remaining());
    buffer.put_slice(&bytes[..length]);
    Pin::new(stream).consume(length);
    Poll::Ready(Ok(()))
}

impl<IO: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<IO> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check_trust()?;
        match &mut self.io {
            Io::Plain(io) => Pin::new(io).poll_write(context, bytes),
            Io::Encrypted(io) => Pin::new(io).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_trust()?;
        match &mut self.io {
            Io::Plain(io) => Pin::new(io).poll_write_vectored(context, pieces),
            Io::Encrypted(io) => Pin::new(io).poll_write_vectored(context, pieces),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.io {
            Io::Plain(io) => io.is_write_vectored(),
            Io::Encrypted(io) => io.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.io {
            Io::Plain(io) => Pin::new(io).poll_flush(context),
            // HTTP/2 flushes far more often than it writes.
            Io::Encrypted(io) if !io.get_ref().1.wants_write() => Pin::new(io.get_mut().0).poll_flush(context),
            Io::Encrypted(io) => Pin::new(io).poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.io {
            Io::Plain(io) => Pin::new(io).poll_shutdown(context),
            Io::Encrypted(io) => Pin::new(io).poll_shutdown(context),
        }
    }
}
