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
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{self, Frame};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Request, Response};
use std::sync::Arc;
use tonic::Status;

const CONTENT: &str = "application/grpc";

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|content| content.as_bytes().starts_with(CONTENT.as_bytes()))
}

pub(crate) async fn serve(
    service: Arc<Service>,
    connection: Arc<Connection>,
    request: Request<body::Incoming>,
) -> Response<Body> {
    begin(service, connection, request).await.map_or_else(refuse, respond)
}

pub(crate) fn refuse(refusal: Refusal) -> Response<Body> {
    respond(stream::iter([Err(refusal)]).boxed())
}

fn respond(answers: Output) -> Response<Body> {
    let answers = answers.map_ok(|answer| answer.pieces().map(Ok::<_, Refusal>)).try_flatten();
    let frames = stream::unfold(Some(answers), |answers| async {
        let mut answers = answers?;
        let status = match answers.next().await {
            Some(Ok(answer)) => return Some((Ok(Frame::data(answer)), Some(answers))),
            Some(Err(refusal)) => Status::new(refusal.code(), refusal.to_string()),
            None => Status::ok(""),
        };
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers).expect("the message is percent-encoded");
        Some((Ok(Frame::trailers(trailers)), None))
    });
    let mut response = Response::new(StreamBody::new(frames.boxed()));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(CONTENT));
    response
}

async fn begin(
    service: Arc<Service>,
    connection: Arc<Connection>,
    request: Request<body::Incoming>,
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
    service.serve(call, input.boxed()).await
}

struct Messages {
    service: Arc<Service>,
    method: Method,
    body: body::Incoming,
    unread: Bytes,
}

impl Messages {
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
        tokio::time::timeout(CALL_TIMEOUT, message).await.unwrap_or(Err(Refusal::Timeout))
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
