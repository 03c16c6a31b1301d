//! etcd's HTTP routes: the JSON gateway, `/version` and the health checks.

use super::call::{Body, Call, Encoding, Incoming, LONG_MESSAGE_BYTES, METHODS, Method};
use super::connection::Connection;
use super::service::{Service, VERSION};
use crate::blocking;
use crate::namespace::CALL_TIMEOUT;
use crate::refusal::Refusal;
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, LengthLimitError, Limited, StreamBody};
use hyper::body::{self, Body as _, Frame};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, ORIGIN};
use hyper::{Request, Response, StatusCode};
use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage};
use serde_json::{Value, json};
use std::sync::Arc;
use tonic::Code;

/// A parsed value takes a hundred times as much memory as a comma. No valid request has this many.
const VALUES_MAX: usize = 50_000;

pub(super) async fn serve(
    service: Arc<Service>,
    connection: Arc<Connection>,
    request: Request<body::Incoming>,
) -> Response<Body> {
    match request.uri().path() {
        "/version" => whole(StatusCode::OK, &json!({ "etcdserver": VERSION, "etcdcluster": "3.5.0" })),
        "/livez" => health(None),
        "/readyz" => health(trouble(&service, "exclude=NOSPACE").await),
        "/health" => health(trouble(&service, request.uri().query().unwrap_or_default()).await),
        _ => gateway(service, connection, request).await.unwrap_or_else(|refusal| {
            let (text, code) = (refusal.to_string(), refusal.code());
            whole(status_of(code), &json!({ "error": text, "message": text, "code": code as i32 }))
        }),
    }
}

async fn trouble(service: &Service, query: &str) -> Option<String> {
    let asks = |parameter| query.split('&').any(|given| given == parameter);
    if asks("serializable=true") {
        return None;
    }
    match service.namespace.current().await {
        Ok(snapshot) => (snapshot.head.is_full() && !asks("exclude=NOSPACE")).then(|| "ALARM NOSPACE".to_owned()),
        Err(refusal) => Some(refusal.to_string()),
    }
}

fn health(trouble: Option<String>) -> Response<Body> {
    let status = if trouble.is_some() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    whole(status, &json!({ "health": trouble.is_none().to_string(), "reason": trouble.unwrap_or_default() }))
}

async fn gateway(
    service: Arc<Service>,
    connection: Arc<Connection>,
    request: Request<body::Incoming>,
) -> Result<Response<Body>, Refusal> {
    let (parts, body) = request.into_parts();
    let route = ["/v3/", "/v3beta/", "/v3alpha/"].into_iter().find_map(|prefix| parts.uri.path().strip_prefix(prefix));
    let route = route.map(|route| if route.starts_with("kv/lease/") { &route["kv/".len()..] } else { route });
    let Some((method, ..)) = METHODS.into_iter().find(|(_, _, known, _)| Some(*known) == route) else {
        let refusal = Refusal::Unimplemented(format!("{:.100}", parts.uri.path()));
        return if route.is_some() {
            Err(refusal)
        } else {
            Ok(whole(StatusCode::NOT_FOUND, &json!({ "error": refusal.to_string() })))
        };
    };
    if parts.method != hyper::Method::POST {
        return Ok(whole(StatusCode::METHOD_NOT_ALLOWED, &json!({ "error": "this route needs POST" })));
    }
    // Browsers send this header with every POST. Any web page could otherwise use a front on its visitor's machine.
    if parts.headers.contains_key(ORIGIN) {
        return Err(Refusal::PermissionDenied);
    }
    let descriptor = method.descriptor();
    let encoding = Encoding::Json { answer: descriptor.output(), is_stream: descriptor.is_server_streaming() };
    let call = Call::new(method, encoding, &parts, connection);
    let input = stream::once(read(service.clone(), method, body)).map_ok(stream::iter).try_flatten();
    let mut answers = service.serve(call, input.boxed()).await?;
    if !descriptor.is_server_streaming() {
        return Ok(sized(StatusCode::OK, answers.try_next().await?.unwrap_or_default()));
    }
    let lines = answers.map(|answer| {
        answer.unwrap_or_else(|refusal| {
            let (code, status) = (refusal.code() as i32, status_of(refusal.code()));
            let error = json!({ "grpc_code": code, "http_code": status.as_u16(), "message": refusal.to_string(), "http_status": status.canonical_reason() });
            format!("{}\n", json!({ "error": error })).into()
        })
    });
    Ok(respond(StatusCode::OK, lines))
}

/// The requests in a body. A stream may have several, one after the other.
async fn read(
    service: Arc<Service>,
    method: Method,
    body: body::Incoming,
) -> Result<Vec<Result<Incoming, Refusal>>, Refusal> {
    // Base64 makes values a third longer.
    let bytes_max = 2 * method.message_bytes_max();
    let _room =
        service.limits.request(body.size_hint().upper().map_or(bytes_max, |bytes| bytes_max.min(bytes as usize)))?;
    let text = tokio::time::timeout(CALL_TIMEOUT, Limited::new(body, bytes_max).collect())
        .await
        .map_err(|_| Refusal::Timeout)?;
    let text = text.map_err(|error| {
        if error.is::<LengthLimitError>() { Refusal::RequestTooLarge } else { Refusal::malformed(error) }
    })?;
    let text = text.to_bytes();
    let messages = blocking::run_if(text.len() > LONG_MESSAGE_BYTES, move || parse(method, &text)).await?;
    Ok(messages.into_iter().map(|bytes| Ok(Incoming { _room: service.limits.request(bytes.len())?, bytes })).collect())
}

fn parse(method: Method, text: &[u8]) -> Result<Vec<Bytes>, Refusal> {
    if text.iter().filter(|byte| matches!(byte, b',' | b'{')).count() > VALUES_MAX {
        return Err(Refusal::TooManyOperations);
    }
    let (descriptor, options) = (method.descriptor(), DeserializeOptions::new().deny_unknown_fields(false));
    let (mut parser, mut messages) = (serde_json::Deserializer::from_slice(text), Vec::new());
    while parser.end().is_err() {
        let message = DynamicMessage::deserialize_with_options(descriptor.input(), &mut parser, &options);
        messages.push(message.map_err(Refusal::malformed)?.encode_to_vec().into());
    }
    if !descriptor.is_client_streaming() {
        if messages.len() > 1 {
            return Err(Refusal::malformed("the body has more than one request"));
        }
        messages.resize(1, Bytes::new());
    }
    Ok(messages)
}

/// As etcd's gateway answers.
fn status_of(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::FailedPrecondition => StatusCode::PRECONDITION_FAILED,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

fn whole(status: StatusCode, value: &Value) -> Response<Body> {
    sized(status, value.to_string().into())
}

fn sized(status: StatusCode, bytes: Bytes) -> Response<Body> {
    let length = bytes.len().into();
    let mut response = respond(status, stream::iter([bytes]));
    response.headers_mut().insert(CONTENT_LENGTH, length);
    response
}

fn respond(status: StatusCode, pieces: impl Stream<Item = Bytes> + Send + 'static) -> Response<Body> {
    let mut response = Response::new(StreamBody::new(pieces.map(|piece| Ok(Frame::data(piece))).boxed()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
