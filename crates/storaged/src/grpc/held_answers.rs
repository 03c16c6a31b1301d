//! Counts the memory of single answers until they have left, and cuts off clients that don't take them.
//!
//! A handler is done when it returns its answer. The transport then keeps the answer for as long as the client likes.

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

/// How long an answer may take to leave.
const SENDING_MAX: Duration = Duration::from_secs(15);

/// A service whose handlers put the memory of their answers into the extensions, as an `Arc<Held>`.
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
            let patience = connection.map(|connection| {
                AbortOnDropHandle::new(tokio::spawn(async move {
                    tokio::time::sleep(SENDING_MAX).await;
                    tracing::warn!("a client does not take an answer; its connection is closed");
                    connection.close();
                }))
            });
            Ok(response.map(|body| Body::new(HeldBody::new(body, (memory, patience)))))
        })
    }
}
