//! [`Guarded`]: a gRPC service behind a gate.

use super::visitor::{Gate, Visitor};
use crate::traces::{self, Traced};
use futures::future::{Either, Ready, ready};
use std::convert::Infallible;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;

/// Refuses calls that their senders may not make. The others find their [`Visitor`] in the extensions.
#[derive(Clone, Debug)]
pub struct Guarded<S>(pub Gate, pub S);

impl<S: NamedService> NamedService for Guarded<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Guarded<S> {
    fn admit(&self, request: &http::Request<Body>) -> Result<Visitor, Status> {
        let visitor = self.0.visitor(request.extensions(), request.headers());
        let mut visitor = visitor.map_err(|denied| Status::permission_denied(denied.to_string()))?;
        self.0.admit(request.uri().path(), &mut visitor)?;
        Ok(visitor)
    }
}

impl<S> Service<http::Request<Body>> for Guarded<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Either<Ready<Result<http::Response<Body>, Infallible>>, Traced<S::Future>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.1.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        match self.admit(&request) {
            Ok(visitor) => {
                request.extensions_mut().insert(visitor);
                Either::Right(traces::grpc_call(request, |request| self.1.call(request)))
            }
            Err(status) => Either::Left(ready(Ok(status.into_http()))),
        }
    }
}
