//! Bounds the memory of gRPC messages that are still arriving.
//!
//! A server keeps the beginning of a message until its last byte is there. A client could begin many long messages and
//! finish none. So all unfinished messages of the process share a fixed amount of memory, of which one connection gets a
//! part. Messages that arrive in one piece, as most do, are never affected.
//!
//! On their way in, messages also pass the checks in `message_limits`. Small ones that wait for a busy service are
//! [read ahead](crate::read_ahead).

use crate::network::connections::ConnectionHandle;
use crate::security::message_limits::{MessageLimits, Piece};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Sleep;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;

/// The longest request for the services that answer anonymous clients: health checks, reflection and `Identity`.
pub const PUBLIC_MESSAGE_BYTES_MAX: usize = 4 << 10;
/// For the unfinished messages of all connections.
const BYTES_MAX: usize = 128 << 20;
/// One connection gets this part of what is free.
const SHARE: usize = 8;
/// How long a message may take from its first to its last byte.
const ARRIVING_MAX: Duration = Duration::from_secs(15);

static ARRIVING_BYTES: AtomicUsize = AtomicUsize::new(0);

/// A gRPC service with bounds on what its clients send.
#[derive(Clone, Debug)]
pub struct BoundedRequests<S>(pub S);

impl<S: NamedService> NamedService for BoundedRequests<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<http::Request<Body>>> Service<http::Request<Body>> for BoundedRequests<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> S::Future {
        // Tests serve connections of other kinds, too.
        let connection = request.extensions().get::<ConnectionHandle>().cloned();
        let limits = MessageLimits::of(&request);
        self.0.call(match connection {
            Some(connection) => request.map(|body| {
                let body = Body::new(connection.read_ahead().buffer(body));
                Body::new(ArrivingMessages::new(body, connection, limits))
            }),
            None => request,
        })
    }
}

/// The body of a request: messages, each after a flag and its length.
struct ArrivingMessages {
    body: Body,
    connection: ConnectionHandle,
    limits: Option<MessageLimits>,
    message: Unfinished,
    /// Of the unfinished message, if there is one.
    counted_bytes: usize,
    too_late: Option<Pin<Box<Sleep>>>,
}

/// How much of a message has arrived.
#[derive(Clone, Copy, Debug, Default)]
struct Unfinished {
    header: [u8; 5],
    header_bytes: usize,
    content_bytes: usize,
}

impl Unfinished {
    /// More bytes have arrived, perhaps the end of this message and others after it.
    fn take(&mut self, mut data: &[u8], mut check: impl FnMut(Piece<'_>) -> Result<(), Status>) -> Result<(), Status> {
        while !data.is_empty() {
            let missing = self.header.len() - self.header_bytes;
            let (header, rest) = data.split_at(missing.min(data.len()));
            self.header[self.header_bytes..][..header.len()].copy_from_slice(header);
            self.header_bytes += header.len();
            let [_, length @ ..] = self.header;
            if self.header_bytes < self.header.len() {
                break;
            }
            let message_bytes = u32::from_be_bytes(length) as usize;
            let missing = message_bytes.saturating_sub(self.content_bytes);
            check(Piece { bytes: &rest[..missing.min(rest.len())], message_bytes, is_last: rest.len() >= missing })?;
            if rest.len() < missing {
                self.content_bytes += rest.len();
                break;
            }
            data = &rest[missing..];
            *self = Unfinished::default();
        }
        Ok(())
    }
}

impl ArrivingMessages {
    fn new(body: Body, connection: ConnectionHandle, limits: Option<MessageLimits>) -> ArrivingMessages {
        connection.used();
        ArrivingMessages { body, connection, limits, message: Unfinished::default(), counted_bytes: 0, too_late: None }
    }

    fn take(&mut self, data: &[u8]) -> Result<(), Status> {
        self.connection.used();
        let before = self.counted_bytes;
        self.message.take(data, |piece| self.limits.as_mut().map_or(Ok(()), |limits| limits.check(piece)))?;
        self.count(self.message.content_bytes);
        if self.counted_bytes == 0 {
            self.too_late = None;
        } else if before == 0 {
            self.too_late = Some(Box::pin(tokio::time::sleep(ARRIVING_MAX)));
        }
        let free = BYTES_MAX.saturating_sub(ARRIVING_BYTES.load(Ordering::Relaxed));
        if self.counted_bytes > before && self.connection.arriving_bytes().load(Ordering::Relaxed) > free / SHARE {
            metrics::counter!("messages_refused_total").increment(1);
            return Err(Status::resource_exhausted("too many long messages arrive at the same time; try again"));
        }
        Ok(())
    }

    fn count(&mut self, bytes: usize) {
        if bytes == self.counted_bytes {
            return;
        }
        for counter in [&ARRIVING_BYTES, self.connection.arriving_bytes()] {
            counter.fetch_add(bytes, Ordering::Relaxed);
            counter.fetch_sub(self.counted_bytes, Ordering::Relaxed);
        }
        self.counted_bytes = bytes;
    }
}

impl Drop for ArrivingMessages {
    fn drop(&mut self) {
        self.count(0);
    }
}

impl http_body::Body for ArrivingMessages {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match Pin::new(&mut self.body).poll_frame(context) {
            Poll::Ready(Some(Ok(frame))) => {
                let taken = frame.data_ref().map_or(Ok(()), |data| self.take(data));
                Poll::Ready(Some(taken.map(|()| frame)))
            }
            Poll::Pending => match self.too_late.as_mut().map(|too_late| too_late.as_mut().poll(context)) {
                Some(Poll::Ready(())) => {
                    Poll::Ready(Some(Err(Status::deadline_exceeded("a message took too long to arrive"))))
                }
                _ => Poll::Pending,
            },
            ended => ended,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connections::accept_grpc;
    use crate::gate::AuditLog;
    use std::convert::Infallible;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::mpsc;

    /// Guards against a count that is wrong where messages and their pieces don't match.
    #[test]
    fn only_the_unfinished_message_counts() {
        let message = |bytes: usize| [&[0][..], &(bytes as u32).to_be_bytes(), &vec![7; bytes]].concat();
        let all = [message(3), message(0), message(300), message(1)].concat();
        for piece_bytes in [1, 2, 5, 7, 100, all.len()] {
            let mut unfinished = Unfinished::default();
            let mut highest = 0;
            for piece in all.chunks(piece_bytes) {
                unfinished.take(piece, |_| Ok(())).unwrap();
                highest = highest.max(unfinished.content_bytes);
            }
            assert_eq!((unfinished.header_bytes, unfinished.content_bytes), (0, 0), "pieces of {piece_bytes}");
            assert!(highest < 300 && (piece_bytes > 100 || highest >= 200), "{highest} in pieces of {piece_bytes}");
        }
    }

    /// Guards against a connection that is closed because many small messages wait for its service.
    #[tokio::test]
    async fn small_messages_can_wait_for_a_busy_service() {
        const DATA: u8 = 0;
        const HEADERS: u8 = 1;
        const SETTINGS: u8 = 4;
        const PING: u8 = 6;
        const WINDOW_UPDATE: u8 = 8;
        let frame = |kind: u8, flags: u8, stream: u8, data: &[u8]| {
            [&(data.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, stream], data].concat()
        };
        let await_frame = async |socket: &mut TcpStream, kind: u8, flags: u8| loop {
            let mut header = [0; 9];
            socket.read_exact(&mut header).await.expect("the connection stays open");
            socket.read_exact(&mut vec![0; header[2].into()]).await.unwrap();
            if header[3..5] == [kind, flags] {
                return;
            }
        };
        let (bodies, mut unread) = mpsc::unbounded_channel();
        let service = tower::service_fn(move |request: http::Request<Body>| {
            bodies.send(request.into_body()).unwrap();
            std::future::pending::<Result<http::Response<Body>, Infallible>>()
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let accepted = accept_grpc(listener, tls::Credentials::default(), AuditLog::default());
        tokio::spawn(wire::connection::server().serve_with_incoming(BoundedRequests(service), accepted));
        socket
            .write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(SETTINGS, 0, 0, &[])[..]].concat())
            .await
            .unwrap();
        await_frame(&mut socket, WINDOW_UPDATE, 0).await;

        let messages: Vec<_> =
            (0..30_000_u32).map(|number| [&[0, 0, 0, 0, 4][..], &number.to_be_bytes()].concat()).collect();
        // The headers are POST, http and /, from HPACK's static table.
        let mut burst = [frame(SETTINGS, 1, 0, &[]), frame(HEADERS, 4, 1, &[0x83, 0x86, 0x84])].concat();
        burst.extend(messages.iter().flat_map(|message| frame(DATA, 0, 1, message)));
        burst.extend([frame(DATA, 1, 1, &[]), frame(PING, 0, 0, &[0; 8])].concat());
        socket.write_all(&burst).await.unwrap();
        await_frame(&mut socket, PING, 1).await;
        let body = axum::body::Body::new(unread.recv().await.unwrap());
        assert!(axum::body::to_bytes(body, usize::MAX).await.unwrap() == messages.concat());
    }
}
