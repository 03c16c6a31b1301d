//! A client's connection without a socket. It stands in for TLS and HTTP/2: the front's own code admits it and serves its calls.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use etcd_front::{Connection, Files, FrontCore, Members, Name, Service, serve_grpc};
use futures::future::{BoxFuture, Shared, pending};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Body;
use prost::Message;
use std::net::SocketAddr;
use std::sync::Arc;
use tls::Holder;
use tonic::{Code, Status};

/// Before each message of gRPC: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
const FILES_MAX: usize = 1 << 20;

#[derive(Clone)]
pub(super) struct Session {
    service: Arc<Service>,
    connection: Arc<Connection>,
    pub(super) closed: Shared<BoxFuture<'static, ()>>,
}

fn connection() -> Connection {
    let address = SocketAddr::from(([127, 0, 0, 1], 2379));
    Connection::plain(address, address.ip(), Arc::new(Members::new(&[], address)))
}

impl Session {
    /// Connects to the port for tenants.
    pub(super) async fn of_tenant(front: &FrontCore, holder: Holder) -> Result<Session, Status> {
        // The real port needs the tenant CA for its handshakes, so the front follows it.
        drop(front.tenant_ca());
        let (connection, files) = (connection(), Files::new(FILES_MAX, None, 0, true));
        let admitted = front.admit_tenant(&holder, &connection, &files).await;
        let tenant = admitted.map_err(|refusal| Status::new(refusal.code(), refusal.to_string()))?;
        if !tenant.loads_in_time().await {
            return Err(Status::unavailable("the front has closed the connection"));
        }
        let service = tenant.service.clone();
        let closed = async move { tenant.revoked().await };
        Ok(Session { service, connection: connection.of_tenant(holder).into(), closed: closed.boxed().shared() })
    }

    /// Connects to a namespace's own port.
    pub(super) async fn at_port(front: &FrontCore, name: &Name) -> Result<Session, Status> {
        let service = front.open(name).await.map_err(|failure| Status::unavailable(failure.message))?;
        Ok(Session { service, connection: connection().into(), closed: pending().boxed().shared() })
    }

    /// Sends one request to a method such as `KV/Put`. The answers end without an error if the front closes the connection.
    pub(super) fn call<A: Message + Default + 'static>(
        &self,
        method: &str,
        token: Option<&str>,
        request: &impl Message,
    ) -> BoxStream<'static, Result<A, Status>> {
        self.stream(method, token, std::slice::from_ref(request))
    }

    /// As [`Session::call`], with several requests on one stream.
    pub(super) fn stream<A: Message + Default + 'static>(
        &self,
        method: &str,
        token: Option<&str>,
        requests: &[impl Message],
    ) -> BoxStream<'static, Result<A, Status>> {
        let request = grpc_request(method, token, requests);
        let response = serve_grpc(self.service.clone(), self.connection.clone(), request);
        let answers = stream::once(response).flat_map(|response| match Status::from_header_map(response.headers()) {
            Some(refusal) => stream::iter([Err(refusal)]).boxed(),
            None => answers(response.into_body()),
        });
        answers.take_until(self.closed.clone()).boxed()
    }
}

fn grpc_request(method: &str, token: Option<&str>, messages: &[impl Message]) -> Request<Full<Bytes>> {
    let mut body = BytesMut::new();
    for message in messages {
        body.put_u8(0);
        body.put_u32(message.encoded_len() as u32);
        message.encode(&mut body).expect("the buffer grows");
    }
    let package = match method.split_once('/') {
        Some(("Lock", _)) => "v3lockpb",
        Some(("Election", _)) => "v3electionpb",
        _ => "etcdserverpb",
    };
    let request = Request::post(format!("/{package}.{method}")).header("token", token.unwrap_or_default());
    request.body(Full::new(body.freeze())).expect("the path and the token are plain text")
}

/// The messages of a response, and then its error if it has one.
fn answers<A: Message + Default + 'static>(
    body: impl Body<Data = Bytes, Error: std::fmt::Debug> + Unpin + Send + 'static,
) -> BoxStream<'static, Result<A, Status>> {
    let answers = stream::try_unfold((body, BytesMut::new()), |(mut body, mut unread)| async move {
        loop {
            if let Some(message) = take_message(&mut unread) {
                return Ok(Some((A::decode(message).expect("the front encodes valid answers"), (body, unread))));
            }
            let frame = body.frame().await.expect("trailers end a response").expect("a response has no errors");
            match frame.into_data() {
                Ok(piece) => unread.extend_from_slice(&piece),
                Err(trailers) => {
                    let status = trailers.trailers_ref().and_then(Status::from_header_map);
                    let status = status.expect("the trailers have a status");
                    return if status.code() == Code::Ok { Ok(None) } else { Err(status) };
                }
            }
        }
    });
    answers.boxed()
}

fn take_message(unread: &mut BytesMut) -> Option<Bytes> {
    let bytes = unread.get(1..PREFIX_BYTES)?.get_u32() as usize;
    (unread.len() >= PREFIX_BYTES + bytes).then(|| unread.split_to(PREFIX_BYTES + bytes).freeze().slice(PREFIX_BYTES..))
}
