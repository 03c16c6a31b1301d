//! Serves HTTP/1 with limits on what slow or silent clients can hold. Handlers find the [`ConnectionHandle`] in the extensions
//! of a request, and [`gate`](crate::security::gate) finds the sender.

use crate::network::connections::{self, Connection, ConnectionHandle};
use crate::network::drained_body::DrainedBody;
use crate::observation::audit::AuditLog;
use axum::Router;
use axum::body::Body;
use axum::extract::{Extension, Request};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use std::pin::pin;
use std::time::Duration;
use tls::Credentials;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::transport::server::Connected;

/// How long a client may take for a request's headers. Also how long a connection may be idle between two requests.
const HEADERS_MAX: Duration = Duration::from_secs(30);
/// How long a request may take, including its body. A request whose connection has left its place has no limit.
const REQUEST_MAX: Duration = Duration::from_secs(60);

/// Serves until `shutdown` resolves, then finishes open requests.
pub(crate) async fn serve(
    listener: TcpListener,
    credentials: Credentials,
    audit: AuditLog,
    router: Router,
    shutdown: impl Future<Output = ()>,
) {
    let router = crate::observation::traces::http_calls(router.layer(from_fn(bound_time))).with_state(());
    let mut connections = pin!(connections::accept(listener, connections::HTTP, credentials, audit));
    let mut shutdown = pin!(shutdown);
    let (stop, stopping) = watch::channel(());
    let mut open = JoinSet::new();
    loop {
        tokio::select! {
            Some(accepted) = connections.next() => if let Ok(connection) = accepted {
                open.spawn(serve_connection(connection, router.clone(), stopping.clone()));
            },
            Some(_) = open.join_next() => {}
            () = &mut shutdown => break,
        }
    }
    drop(stop);
    while open.join_next().await.is_some() {}
}

async fn serve_connection(connection: Connection, router: Router, mut stopping: watch::Receiver<()>) {
    // `Router::layer` would copy every route for each connection.
    let router = tower::Layer::layer(&Extension(connection.connect_info()), router);
    let mut builder = Builder::new(TokioExecutor::new()).http1_only();
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADERS_MAX);
    let mut serving = pin!(builder.serve_connection(TokioIo::new(connection), TowerToHyperService::new(router)));
    let ended = tokio::select! {
        ended = &mut serving => ended,
        _ = stopping.changed() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "an HTTP connection broke");
    }
}

async fn bound_time(request: Request, next: Next) -> Response {
    let connection = request.extensions().get::<ConnectionHandle>().cloned();
    let mut answer = pin!(next.run(request.map(|body| Body::new(DrainedBody::new(body)))));
    match tokio::time::timeout(REQUEST_MAX, &mut answer).await {
        Ok(response) => response,
        Err(_) if connection.is_some_and(|connection| !connection.has_place()) => answer.await,
        Err(_) => {
            (StatusCode::REQUEST_TIMEOUT, "the request took more than a minute; send it faster\n").into_response()
        }
    }
}
