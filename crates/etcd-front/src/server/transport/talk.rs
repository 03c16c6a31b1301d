//! Speaks HTTP/1 or HTTP/2 on one connection.

use super::grpc;
use super::host_header::Renaming;
use super::json;
use crate::refusal::Refusal;
use crate::server::services::connection::Connection;
use crate::server::services::service::Service;
use daemon::read_ahead::ReadAhead;
use http_body_util::Either;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};

/// How long a client may take for its handshake.
pub(crate) const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// How long an HTTP/1 connection may be idle, and any connection before its first request.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// Load balancers often close a connection after a minute of silence, and clients that watch or wait for a lock send nothing.
const PING_EVERY: Duration = Duration::from_secs(50);
const STREAMS_MAX: u32 = 8192;
/// What HTTP/2 may buffer for one stream.
const SEND_BUFFER_BYTES: usize = 32 << 10;

pub(crate) trait Socket: AsyncRead + AsyncWrite + Unpin + Send + 'static {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Socket for T {}

/// Answers one HTTP/1 request, such as a health check. HTTP/2 gets no answer, so gRPC clients try another front.
pub(crate) async fn answer_while_loading(socket: impl Socket) {
    let answer = service_fn(async |request| Ok::<_, Infallible>(json::without_namespace(request)));
    let serving = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(socket), answer);
    let _ended = timeout(HANDSHAKE_MAX, serving).await;
}

/// Tells a client why it gets no namespace. If the front just closed the connection, the client would report a timeout.
pub(crate) async fn turn_away(socket: impl Socket, refusal: &Refusal, is_ready: bool) {
    let answer = service_fn(|request: hyper::Request<hyper::body::Incoming>| {
        let response = if grpc::is_grpc(request.headers()) {
            grpc::refuse(refusal)
        } else {
            json::for_anonymous(request, refusal, is_ready).map(Either::Left)
        };
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let (reader, writer) = tokio::io::split(socket);
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().keep_alive(false).http2().max_concurrent_streams(8).initial_connection_window_size(1 << 16);
    let serving = builder.serve_connection(TokioIo::new(tokio::io::join(Renaming::new(reader), writer)), answer);
    let _ended = timeout(HANDSHAKE_MAX, serving).await;
}

pub(crate) async fn talk(socket: impl Socket, service: Arc<Service>, connection: Connection) {
    let connection = Arc::new(connection);
    let has_asked = AtomicBool::new(false);
    let read_ahead = ReadAhead::default();
    let answer = service_fn(|request: hyper::Request<hyper::body::Incoming>| {
        has_asked.store(true, Ordering::Relaxed);
        let service = service.clone();
        let connection = connection.clone();
        let request = match grpc::is_grpc(request.headers()) {
            true => Either::Left(request.map(|body| read_ahead.buffer(body))),
            false => Either::Right(request),
        };
        async move {
            let response = match request {
                Either::Left(call) => grpc::serve(service, connection, call).await,
                Either::Right(request) => Box::pin(json::serve(service, connection, request)).await.map(Either::Left),
            };
            Ok::<_, Infallible>(response)
        }
    });
    let is_silent = async {
        sleep(IDLE_MAX).await;
        !has_asked.load(Ordering::Relaxed)
    };
    let (reader, writer) = tokio::io::split(socket);
    let socket = tokio::io::join(read_ahead.pace(Renaming::new(reader)), writer);
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_MAX);
    let mut http2 = builder.http2();
    http2.timer(TokioTimer::new()).keep_alive_interval(PING_EVERY).max_concurrent_streams(STREAMS_MAX);
    // A ping that falls into a network outage must not end the connection of an idle watcher.
    http2.keep_alive_timeout(daemon::listen::WhenIdle::SendsHeartbeats.patience());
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
        _ended = serve => {}
        true = is_silent => {}
        () = connection.stalled(&service.limits.pressure) => {
            let namespace = service.namespace.name();
            let client = connection.sender.address;
            tracing::warn!(%namespace, %client, "closed a connection whose client reads nothing");
        }
    }
}
