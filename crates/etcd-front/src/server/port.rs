//! Accepts the connections of one namespace. HTTP/1 and HTTP/2 share the port.

use super::authority::Renaming;
use super::connection::Connection;
use super::service::Service;
use super::{grpc, json};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tls::FileAcceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How long a client may take for its handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// How long an HTTP/1 connection may be idle, and any connection before its first request.
const IDLE_MAX: Duration = Duration::from_secs(600);
const PING_EVERY: Duration = Duration::from_secs(60);
const STREAMS_MAX: u32 = 8192;
/// What HTTP/2 may buffer for one stream.
const SEND_BUFFER_BYTES: usize = 32 << 10;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Clients beyond `connections_max` wait until a connection ends.
pub(super) async fn serve(
    listener: TcpListener,
    service: Arc<Service>,
    tls: Option<Arc<FileAcceptor>>,
    connections_max: usize,
) {
    let mut open = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if open.len() < connections_max => match accepted {
                Ok((socket, _)) => drop(open.spawn(greet(socket, service.clone(), tls.clone()))),
                Err(error) => {
                    tracing::warn!(namespace = %service.namespace.name(), %error, "can't accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(_) = open.join_next() => {}
        }
    }
}

async fn greet(socket: TcpStream, service: Arc<Service>, tls: Option<Arc<FileAcceptor>>) {
    // Fails only if the connection has ended.
    let (Ok(()), Ok(client), Ok(own)) = (socket.set_nodelay(true), socket.peer_addr(), socket.local_addr()) else {
        return;
    };
    let has_stalled = match tls {
        None => talk(socket, &service, Connection::plain(own)).await,
        Some(tls) => match timeout(HANDSHAKE_MAX, tls.accept(socket)).await.unwrap_or_else(|late| Err(late.into())) {
            Ok((socket, name)) => talk(socket, &service, Connection::encrypted(own, name)).await,
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                return tracing::warn!(namespace = %service.namespace.name(), %client, %error, "refused a TLS handshake");
            }
            Err(_) => false,
        },
    };
    if has_stalled {
        tracing::warn!(namespace = %service.namespace.name(), %client, "closed a connection whose client reads nothing");
    }
}

/// Returns whether the client has stopped reading.
async fn talk(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    service: &Arc<Service>,
    connection: Connection,
) -> bool {
    let (connection, has_asked) = (Arc::new(connection), AtomicBool::new(false));
    let answer = service_fn(|request| {
        has_asked.store(true, Ordering::Relaxed);
        let (service, connection) = (service.clone(), connection.clone());
        async move {
            Ok::<_, Infallible>(match grpc::is_grpc(request.headers()) {
                true => grpc::serve(service, connection, request).await,
                false => Box::pin(json::serve(service, connection, request)).await,
            })
        }
    });
    let is_silent = async {
        sleep(IDLE_MAX).await;
        !has_asked.load(Ordering::Relaxed)
    };
    let (reader, writer) = tokio::io::split(socket);
    let socket = tokio::io::join(Renaming::new(reader), writer);
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_MAX);
    let mut http2 = builder.http2();
    http2.timer(TokioTimer::new()).keep_alive_interval(PING_EVERY).max_concurrent_streams(STREAMS_MAX);
    // Watchers that end together reset many streams at once, which the library would take for an attack.
    http2
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .auto_date_header(false);
    tokio::select! {
        _ended = builder.serve_connection(TokioIo::new(socket), answer) => false,
        true = is_silent => false,
        () = connection.stalled() => true,
    }
}
