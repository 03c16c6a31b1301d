//! Accepts the connections of one namespace. HTTP/1 and HTTP/2 share the port.
//!
//! While the namespace is being loaded, the port speaks only HTTP/1: health checks get their answers, and gRPC clients take the front
//! for one that is down, so they send their calls to another.

use super::authority::Renaming;
use super::connection::Connection;
use super::files::{File, Files};
use super::limits::Alarm;
use super::service::Service;
use super::{grpc, json};
use crate::storage::Name;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tls::FileAcceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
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
/// Most namespaces are loaded in less time, so their first clients wait for them.
const FIRST_WAIT: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(super) struct Port {
    pub(super) namespace: Name,
    /// `None` until the namespace is loaded.
    pub(super) service: watch::Receiver<Option<Arc<Service>>>,
    pub(super) tls: Option<Arc<FileAcceptor>>,
}

impl Port {
    /// Closes connections beyond the namespace's share at once, so that their clients try another front.
    pub(super) async fn serve(mut self, listener: TcpListener, files: Files) {
        let (mut open, full) =
            (JoinSet::new(), Alarm::new(&self.namespace, "connections; raise the limit of open files"));
        drop(timeout(FIRST_WAIT, self.service.wait_for(Option::is_some)).await);
        loop {
            tokio::select! {
                biased;
                Some(_) = open.join_next() => {}
                accepted = listener.accept() => match accepted.map(|(socket, _)| (socket, files.take(open.len()))) {
                    Ok((socket, Some(file))) => drop(open.spawn(self.clone().greet(socket, file))),
                    Ok((_, None)) => full.raise(),
                    Err(error) => {
                        tracing::warn!(namespace = %self.namespace, %error, "can't accept a connection");
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
    }

    async fn greet(self, socket: TcpStream, _file: File) {
        // Fails only if the connection has ended.
        let (Ok(()), Ok(client), Ok(own)) = (socket.set_nodelay(true), socket.peer_addr(), socket.local_addr()) else {
            return;
        };
        let service = self.service.borrow().clone().filter(|service| !service.namespace.is_reloading());
        let connection = Connection::plain(own, client.ip());
        let has_stalled = match &self.tls {
            None => talk(socket, service, connection).await,
            Some(tls) => {
                let handshake = timeout(HANDSHAKE_MAX, tls.accept(socket, service.is_none()));
                match handshake.await.unwrap_or_else(|late| Err(late.into())) {
                    Ok((socket, name)) => talk(socket, service, connection.encrypted(name)).await,
                    Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                        return tracing::warn!(namespace = %self.namespace, %client, %error, "refused a TLS handshake");
                    }
                    Err(_) => false,
                }
            }
        };
        if has_stalled {
            tracing::warn!(namespace = %self.namespace, %client, "closed a connection whose client reads nothing");
        }
    }
}

/// Answers one request of HTTP/1. HTTP/2 gets no answer.
async fn excuse(socket: impl AsyncRead + AsyncWrite + Unpin) {
    let answer = service_fn(async |request| Ok::<_, Infallible>(json::without_namespace(request).await));
    let serving = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(socket), answer);
    let _ended = timeout(HANDSHAKE_MAX, serving).await;
}

/// Returns whether the client has stopped reading.
async fn talk(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    service: Option<Arc<Service>>,
    connection: Connection,
) -> bool {
    let Some(service) = service else {
        Box::pin(excuse(socket)).await;
        return false;
    };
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
    let serve = async {
        let mut serving = pin!(builder.serve_connection(TokioIo::new(socket), answer));
        tokio::select! {
            ended = &mut serving => return ended,
            // Open calls and streams go on, but the client sends no new ones.
            () = service.namespace.reload() => serving.as_mut().graceful_shutdown(),
        }
        serving.await
    };
    tokio::select! {
        _ended = serve => false,
        true = is_silent => false,
        () = connection.stalled(&service.limits.pressure) => true,
    }
}
