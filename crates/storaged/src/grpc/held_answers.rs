//! Counts the memory of unary responses until they are sent, and disconnects clients that don't read them.
//!
//! A handler is done when it returns its response. The transport then keeps the response until the client reads it.

use daemon::connections::ConnectionHandle;
use dispatcher::HeldBody;
use dispatcher::memory::Held;
use futures::future::BoxFuture;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;

/// How long a client may take to read a response.
const SENDING_MAX: Duration = Duration::from_secs(15);

/// Wraps a service whose handlers put the memory reservation of a response into its extensions, as an `Arc<Held>`.
#[derive(Clone)]
pub(crate) struct HeldAnswers<S>(pub(crate) S);

impl<S: NamedService> NamedService for HeldAnswers<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for HeldAnswers<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let connection = request.extensions().get::<ConnectionHandle>().cloned();
        let answering = self.0.call(request);
        Box::pin(async move {
            let mut response = answering.await?;
            let Some(memory) = response.extensions_mut().remove::<Arc<Held>>() else { return Ok(response) };
            let timer = connection.map(|connection| {
                AbortOnDropHandle::new(tokio::spawn(async move {
                    tokio::time::sleep(SENDING_MAX).await;
                    tracing::warn!("a client does not take an answer; its connection is closed");
                    connection.close();
                }))
            });
            Ok(response.map(|body| Body::new(HeldBody::new(body, (memory, timer)))))
        })
    }
}
