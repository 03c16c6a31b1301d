//! A connection without a socket, for the simulator. After the handshake, its calls take the same path as gRPC's.

use crate::refusal::Refusal;
use crate::server::hosting::interior::Interior;
use crate::server::services::call::{Call, Incoming, METHODS};
use crate::server::services::connection::Connection;
use crate::server::services::members::Members;
use crate::server::services::pieces::{Encoding, GRPC_PREFIX_BYTES};
use crate::server::services::service::Service;
use crate::storage::Name;
use bytes::Bytes;
use futures::future::{BoxFuture, Shared, pending};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use prost::Message;
use std::net::SocketAddr;
use std::sync::Arc;
use tls::Holder;
use tonic::Status;

#[derive(Clone)]
pub struct Session {
    service: Arc<Service>,
    connection: Arc<Connection>,
    closed: Shared<BoxFuture<'static, ()>>,
}

fn status(refusal: &Refusal) -> Status {
    Status::new(refusal.code(), refusal.to_string())
}

fn connection() -> Connection {
    let address = SocketAddr::from(([127, 0, 0, 1], 2379));
    Connection::plain(address, address.ip(), Arc::new(Members::new(&[], address)))
}

impl Session {
    /// As at the port for tenants.
    ///
    /// # Errors
    /// Why the front turns the client away.
    pub async fn of_tenant(front: &Interior, holder: Holder) -> Result<Session, Status> {
        // Subscribing makes the front follow the tenant CA, as the real port does.
        drop(front.logins.subscribe());
        let (service, credential) = front.hosted.admit(&holder).await.map_err(|why| status(&why))?;
        service.namespace.loaded().await;
        let open = service.clone();
        let closed = async move { open.namespace.end_of(&credential).await };
        Ok(Session { service, connection: connection().of_tenant(holder).into(), closed: closed.boxed().shared() })
    }

    /// As at a namespace's own port.
    ///
    /// # Errors
    /// If the cluster refuses the front.
    pub async fn at_port(front: &Interior, name: &Name) -> Result<Session, Status> {
        let service = front.open(name).await.map_err(|failure| Status::unavailable(failure.message))?;
        Ok(Session { service, connection: connection().into(), closed: pending().boxed().shared() })
    }

    /// Sends one request to a method such as `KV/Put`. The answers end without an error if the front closes the connection.
    pub fn call<A: Message + Default + 'static>(
        &self,
        method: &str,
        token: Option<&str>,
        request: &impl Message,
    ) -> BoxStream<'static, Result<A, Status>> {
        self.stream(method, token, std::slice::from_ref(request))
    }

    /// As [`Session::call`], with several requests on one stream.
    pub fn stream<A: Message + Default + 'static>(
        &self,
        method: &str,
        token: Option<&str>,
        requests: &[impl Message],
    ) -> BoxStream<'static, Result<A, Status>> {
        let known = METHODS.into_iter().find(|(_, name, ..)| *name == method);
        let call = known.map(|(method, ..)| Call::new(method, Encoding::Grpc, token, self.connection.clone()));
        let call = call.ok_or_else(|| Refusal::Unimplemented(method.to_owned()));
        let service = self.service.clone();
        let requests = Vec::from_iter(requests.iter().map(|request| Bytes::from(request.encode_to_vec())));
        let answers = stream::once(async move {
            let receive =
                |bytes: Bytes| service.limits.request(bytes.len()).map(|room| Incoming { bytes, _room: room });
            let requests = Vec::from_iter(requests.into_iter().map(receive));
            service.serve(call?, stream::iter(requests).boxed()).await
        });
        let messages = answers.try_flatten().and_then(|answer| async {
            let frame = answer.pieces().collect::<Vec<_>>().await.concat();
            A::decode(Bytes::from(frame).slice(GRPC_PREFIX_BYTES..)).map_err(Refusal::malformed)
        });
        messages.map_err(|why| status(&why)).take_until(self.closed.clone()).boxed()
    }
}
