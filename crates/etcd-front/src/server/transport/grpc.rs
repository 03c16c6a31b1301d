//! gRPC on HTTP/2: each message follows its length, and the outcome is in the trailers.
//!
//! A gRPC library would read a message before the namespace's limits can count it, and would hide when an answer has been sent.

use super::headers;
use crate::namespace::CALL_TIMEOUT;
use crate::refusal::Refusal;
use crate::server::services::call::{Body, Incoming, Method, Output};
use crate::server::services::connection::Connection;
use crate::server::services::pieces::{Encoding, GRPC_PREFIX_BYTES};
use crate::server::services::service::Service;
use bytes::{Buf, Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, Either, Empty, StreamBody};
use hyper::body::{self, Frame};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Request, Response};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

const CONTENT: &str = "application/grpc";
const FIRST_MESSAGE_WAIT: Duration = Duration::from_millis(250);

/// Without a body, the headers end the stream.
pub(crate) type OptionalBody = Either<Body, Empty<Bytes>>;

pub trait RequestBody: body::Body<Data = Bytes, Error: Display + Send> + Unpin + Send + 'static {}
impl<B: body::Body<Data = Bytes, Error: Display + Send> + Unpin + Send + 'static> RequestBody for B {}

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|content| content.as_bytes().starts_with(CONTENT.as_bytes()))
}

/// Serves one call. The response begins when its first answer is known.
pub async fn serve<B: RequestBody>(
    service: Arc<Service>,
    connection: Arc<Connection>,
    request: Request<B>,
) -> Response<OptionalBody> {
    let has_message = Arc::<AtomicBool>::default();
    let mut answers = match begin(service, connection, request, has_message.clone()).await {
        Ok(answers) => answers.fuse(),
        Err(refusal) => return refuse(&refusal),
    };
    // The headers wait for the first answer, in case that it is an error. But a client may wait for them before it asks.
    let mut first = timeout(FIRST_MESSAGE_WAIT, answers.next()).await;
    if first.is_err() && has_message.load(Ordering::Relaxed) {
        first = timeout(CALL_TIMEOUT + FIRST_MESSAGE_WAIT, answers.next()).await;
    }
    match first.ok().flatten() {
        Some(Err(refusal)) => refuse(&refusal),
        first => respond(stream::iter(first).chain(answers).boxed()),
    }
}

/// A response of *trailers only*. A client's retry policy applies to no other.
pub(crate) fn refuse(refusal: &Refusal) -> Response<OptionalBody> {
    let mut response = Response::new(Either::Right(Empty::new()));
    *response.headers_mut() = trailers(Some(refusal));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(CONTENT));
    response
}

fn trailers(refusal: Option<&Refusal>) -> HeaderMap {
    let status = refusal.map_or_else(|| Status::ok(""), |refusal| Status::new(refusal.code(), refusal.to_string()));
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("the message is percent-encoded");
    trailers
}

fn respond(answers: Output) -> Response<OptionalBody> {
    let answers = answers.map_ok(|answer| answer.pieces().map(Ok::<_, Refusal>)).try_flatten();
    let frames = stream::unfold(Some(answers), |answers| async {
        let mut answers = answers?;
        match answers.next().await {
            Some(Ok(answer)) => Some((Ok(Frame::data(answer)), Some(answers))),
            end => Some((Ok(Frame::trailers(trailers(end.and_then(Result::err).as_ref()))), None)),
        }
    });
    let mut response = Response::new(Either::Left(StreamBody::new(frames.boxed())));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(CONTENT));
    response
}

async fn begin<B: RequestBody>(
    service: Arc<Service>,
    connection: Arc<Connection>,
    request: Request<B>,
    has_message: Arc<AtomicBool>,
) -> Result<Output, Refusal> {
    let (parts, body) = request.into_parts();
    let Some(method) = Method::of_grpc_path(parts.uri.path()) else {
        return Err(Refusal::Unimplemented(format!("{:.100}", parts.uri.path())));
    };
    let call = headers::call(method, Encoding::Grpc, &parts, connection);
    let messages = Messages { service: service.clone(), method, body, unread: Bytes::new() };
    let input = stream::try_unfold(messages, |mut messages| async {
        let message = messages.next().await?;
        Ok(message.map(|message| (message, messages)))
    });
    let input = input.inspect(move |_| has_message.store(true, Ordering::Relaxed));
    service.serve(call, input.boxed()).await
}

struct Messages<B> {
    service: Arc<Service>,
    method: Method,
    body: B,
    unread: Bytes,
}

impl<B: RequestBody> Messages<B> {
    async fn next(&mut self) -> Result<Option<Incoming>, Refusal> {
        if !self.fill().await? {
            return Ok(None);
        }
        let message = async {
            let mut prefix = self.take(GRPC_PREFIX_BYTES).await?;
            let is_compressed = prefix.get_u8() != 0;
            let bytes = prefix.get_u32() as usize;
            let bytes_max = self.method.message_bytes_max();
            if is_compressed {
                return Err(Refusal::Unimplemented("compressed messages".to_owned()));
            } else if bytes > bytes_max {
                return Err(Refusal::MessageTooLarge { bytes, bytes_max });
            }
            let room = self.service.limits.request(bytes)?;
            Ok(Some(Incoming { bytes: self.take(bytes).await?, _room: room }))
        };
        timeout(CALL_TIMEOUT, message).await.unwrap_or(Err(Refusal::Timeout))
    }

    /// Waits for unread bytes. Returns `false` at the end.
    async fn fill(&mut self) -> Result<bool, Refusal> {
        while self.unread.is_empty() {
            let Some(frame) = self.body.frame().await else { return Ok(false) };
            self.unread = frame.map_err(Refusal::malformed)?.into_data().unwrap_or_default();
        }
        Ok(true)
    }

    async fn take(&mut self, count: usize) -> Result<Bytes, Refusal> {
        if self.unread.len() >= count {
            return Ok(self.unread.split_to(count));
        }
        let mut taken = BytesMut::with_capacity(count);
        while taken.len() < count {
            if !self.fill().await? {
                return Err(Refusal::malformed("it ends within a message"));
            }
            taken.extend_from_slice(&self.unread.split_to(self.unread.len().min(count - taken.len())));
        }
        Ok(taken.freeze())
    }
}
