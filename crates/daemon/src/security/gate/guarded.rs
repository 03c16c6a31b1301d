//! [`Guarded`]: a gRPC service behind a gate.

use super::principal::{Gate, Principal};
use crate::observation::traces::{self, Traced};
use bytes::Bytes;
use futures::future::{Either, Ready, ready};
use http_body::Frame;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use types::access::Needs;

/// Refuses calls that their senders may not make. The others find their [`Principal`] in the extensions.
#[derive(Clone, Debug)]
pub struct Guarded<S>(pub Gate, pub S);

impl<S: NamedService> NamedService for Guarded<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Guarded<S> {
    fn admit(&self, request: &http::Request<Body>) -> Result<(Principal, Needs), Status> {
        self.0.check_cluster(request.headers())?;
        let principal = self.0.principal(request.extensions(), request.headers());
        let mut principal = principal.map_err(|denied| Status::permission_denied(denied.to_string()))?;
        let needs = self.0.admit(request.uri().path(), &mut principal)?;
        Ok((principal, needs))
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
            Ok((principal, needs)) => {
                if matches!(needs, Needs::Operate | Needs::User) {
                    request = request.map(|body| Body::new(GuardedBody { body, principal: principal.clone(), needs }));
                }
                request.extensions_mut().insert(principal);
                Either::Right(traces::grpc_call(request, |request| self.1.call(request)))
            }
            Err(status) => Either::Left(ready(Ok(status.into_http()))),
        }
    }
}

/// Checks the principal again with each part of the body, and at its end. A client can delay both until long after its user was
/// removed.
struct GuardedBody {
    body: Body,
    principal: Principal,
    needs: Needs,
}

impl http_body::Body for GuardedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let GuardedBody { body, principal, needs } = self.get_mut();
        Pin::new(body).poll_frame(context).map(|frame| match principal.check_call(*needs) {
            Ok(()) => frame,
            Err(denied) => Some(Err(denied)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::gate::AuditLog;
    use crate::{Environment, Examiner};
    use futures::channel::mpsc;
    use std::sync::Arc;
    use tokio::sync::watch;
    use types::Caller;
    use types::access::{Token, UserChange, Users};

    /// Guards against an operator who begins a call, and finishes it after she was removed.
    #[tokio::test]
    async fn a_delayed_call_is_checked_again() {
        const EMPTY_MESSAGE: &[u8] = &[0; 5];
        for (early, late) in [(None, Some(EMPTY_MESSAGE)), (Some(EMPTY_MESSAGE), None)] {
            let mut users = Users::default();
            for (name, secret) in [("root", 1), ("ann", 2)] {
                let (permissions, token) = ("operate".parse().unwrap(), Some(Token::from_random([secret; 24]).hash()));
                users.change(&UserChange::Add { name: name.into(), permissions, token }).unwrap();
            }
            let current = watch::Sender::new(Arc::new(users.clone()));
            let gate = Gate::new(current.subscribe(), wire::calls::needs, AuditLog::default());
            let directory = tempfile::tempdir().unwrap();
            let examiner = Examiner::new("test", "1", directory.path(), Environment::default());
            let (parts, body) = mpsc::unbounded::<Result<&[u8], Infallible>>();
            let send = |part| parts.unbounded_send(Ok(part)).unwrap();
            let request = http::Request::post("/ringleader.v1.Diagnosis/Examine").extension(Caller::User("ann".into()));
            let request = request.body(Body::new(axum::body::Body::from_stream(body))).unwrap();
            let mut call = Box::pin(Guarded(gate, examiner.service()).call(request));
            early.into_iter().for_each(send);
            assert!(futures::poll!(&mut call).is_pending());

            users.change(&UserChange::Remove { name: "ann".into() }).unwrap();
            current.send_replace(Arc::new(users));
            late.into_iter().for_each(send);
            parts.close_channel();
            let status = Status::from_header_map(call.await.unwrap().headers());
            assert_eq!(status.map(|status| status.code()), Some(tonic::Code::PermissionDenied));
        }
    }
}
