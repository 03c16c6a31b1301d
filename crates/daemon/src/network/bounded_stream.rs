//! Bounds what an accepted connection can cost.
//!
//! - A connection on which nothing moves for a while is closed. Idle gRPC connections are not affected: both ends send
//!   pings. Nor is one that has left its place to wait for something.
//! - A server can close a connection whose client does not take its answers ([`ConnectionHandle`](crate::network::places)).

use crate::network::places::Place;
use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tls::Protocol;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep};

/// What the connections of one listener may cost.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Most open connections. Less if the process may not open that many files.
    pub connections_max: usize,
    /// A connection on which nothing moves for this long, or up to twice as long, is closed.
    pub idle_max: Duration,
    /// Whether everything that arrives counts as use. In gRPC only requests do, because idle clients answer pings.
    pub bytes_are_use: bool,
    /// What clients are told about the port while they connect with TLS.
    pub protocol: Protocol,
}

/// An accepted connection that ends when it costs too much.
#[derive(Debug)]
pub(crate) struct BoundedStream {
    stream: TcpStream,
    place: Place,
    /// Something was read or written since `patience` began.
    has_moved: bool,
    patience: Pin<Box<Sleep>>,
    /// The task that `patience` wakes. Polling the timer again for the same task would only cost time.
    waiting: Option<Waker>,
    limits: Limits,
}

impl BoundedStream {
    pub(crate) fn new(stream: TcpStream, limits: Limits, place: Place) -> BoundedStream {
        let patience = Box::pin(tokio::time::sleep(limits.idle_max));
        BoundedStream { stream, place, has_moved: false, patience, waiting: None, limits }
    }

    /// Fails if the connection was closed or nothing has moved for too long. Otherwise wakes the task when that changes.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if self.place.0.is_closed(context) {
            let why = "the client does not take its answers, or others need its place";
            return Poll::Ready(io::Error::new(io::ErrorKind::ConnectionAborted, why));
        }
        if !self.patience.is_elapsed() && self.waiting.as_ref().is_some_and(|task| task.will_wake(context.waker())) {
            return Poll::Pending;
        }
        loop {
            // Without a budget, because a timer that is not polled wakes no task.
            if Pin::new(&mut unconstrained(self.patience.as_mut())).poll(context).is_pending() {
                self.waiting = Some(context.waker().clone());
                return Poll::Pending;
            }
            if !std::mem::take(&mut self.has_moved) && self.place.0.has_place() {
                return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "the client is silent"));
            }
            self.patience.as_mut().reset(Instant::now() + self.limits.idle_max);
        }
    }

    /// The first byte that the client sends. It can be read again.
    pub(crate) async fn first_byte(&mut self) -> io::Result<Option<u8>> {
        let mut byte = [0];
        let peek = |context: &mut Context<'_>| {
            self.poll_io(context, |stream, context| stream.poll_peek(context, &mut ReadBuf::new(&mut byte)))
        };
        let count = std::future::poll_fn(peek).await?;
        Ok((count > 0).then_some(byte[0]))
    }

    fn poll_io<T>(
        &mut self,
        context: &mut Context<'_>,
        io: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match io(Pin::new(&mut self.stream), context) {
            Poll::Ready(done) => {
                self.has_moved = true;
                if self.limits.bytes_are_use {
                    self.place.0.used();
                }
                Poll::Ready(done)
            }
            Poll::Pending => self.poll_end(context).map(Err),
        }
    }
}

impl AsyncRead for BoundedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(self.poll_io(context, |stream, context| stream.poll_read(context, buffer)))?;
        self.place.0.meter().count(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for BoundedStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_io(context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_io(context, |stream, context| stream.poll_write_vectored(context, pieces))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    // A TCP stream has nothing to flush, and is shut down at once. So neither counts as a movement.

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
