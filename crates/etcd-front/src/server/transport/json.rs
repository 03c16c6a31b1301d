//! etcd's HTTP routes: the JSON gateway, `/version`, `/metrics` and the health checks.

use super::headers;
use super::json_requests;
use crate::blocking;
use crate::namespace::CALL_TIMEOUT;
use crate::refusal::Refusal;
use crate::server::services::call::{Body, Encoded, Incoming, LONG_MESSAGE_BYTES, Method};
use crate::server::services::connection::Connection;
use crate::server::services::metrics;
use crate::server::services::pieces::Encoding;
use crate::server::services::service::{STORAGE_VERSION, Service, VERSION};
use bytes::Bytes;
use daemon::DrainedBody;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, LengthLimitError, Limited, StreamBody};
use hyper::body::{self, Body as _, Frame};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, ORIGIN, UPGRADE};
use hyper::{Request, Response, StatusCode};
use serde_json::{Value, json};
use std::sync::Arc;
use tonic::Code;

pub(crate) async fn serve(
    service: Arc<Service>,
    connection: Arc<Connection>,
    request: Request<body::Incoming>,
) -> Response<Body> {
    match request.uri().path() {
        "/version" | "/livez" => without_namespace(request),
        "/metrics" => own_metrics(&service, connection, request).await.unwrap_or_else(|refusal| failure(&refusal)),
        "/readyz" => health(trouble(&service, "exclude=NOSPACE").await),
        "/health" => health(trouble(&service, request.uri().query().unwrap_or_default()).await),
        _ => gateway(service, connection, request).await.unwrap_or_else(|refusal| failure(&refusal)),
    }
}

/// The answer of a front that has yet to load the namespace.
pub(crate) fn without_namespace(request: Request<body::Incoming>) -> Response<Body> {
    let (parts, _body) = request.map(DrainedBody::new).into_parts();
    match parts.uri.path() {
        "/version" => {
            whole(StatusCode::OK, &json!({ "etcdserver": VERSION, "etcdcluster": VERSION, "storage": STORAGE_VERSION }))
        }
        "/livez" => health(None),
        "/readyz" | "/health" => {
            health(Some("the front is waiting for the cluster, or loading the namespace".to_owned()))
        }
        _ => failure(&Refusal::NoLeader),
    }
}

/// The answer of the port for tenants to a client without a namespace.
pub(crate) fn for_anonymous(request: Request<body::Incoming>, refusal: &Refusal, is_ready: bool) -> Response<Body> {
    match request.uri().path() {
        "/version" | "/livez" => without_namespace(request),
        "/readyz" => readiness(is_ready),
        _ => {
            let _drained_when_dropped = request.map(DrainedBody::new);
            failure(refusal)
        }
    }
}

/// The answer of the port for operators. `metrics` is `None` until the front serves.
pub(crate) fn for_operator(
    request: Request<body::Incoming>,
    metrics: Option<impl FnOnce() -> String>,
    is_ready: bool,
) -> Response<Body> {
    match (request.uri().path(), metrics) {
        ("/metrics", metrics) => {
            let of_namespaces = metrics.map(|render| render()).unwrap_or_default();
            metrics_page(of_namespaces + &daemon::process_metrics())
        }
        ("/readyz" | "/health", Some(_)) => readiness(is_ready),
        ("/version" | "/livez" | "/readyz" | "/health", _) => without_namespace(request),
        _ => whole(StatusCode::NOT_FOUND, &json!({ "error": "this port has only /metrics, /livez and /readyz" })),
    }
}

/// The client needs the same permissions as for the call `Status`.
async fn own_metrics(
    service: &Service,
    connection: Arc<Connection>,
    request: Request<body::Incoming>,
) -> Result<Response<Body>, Refusal> {
    let (parts, _body) = request.into_parts();
    let call = headers::call(Method::Status, Encoding::Grpc, &parts, connection);
    let _permit = service.admit(&call).await?;
    Ok(metrics_page(metrics::render(&[service.metrics()])))
}

fn metrics_page(text: String) -> Response<Body> {
    let mut response = sized(StatusCode::OK, text.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
    response
}

fn failure(refusal: &Refusal) -> Response<Body> {
    let text = refusal.to_string();
    let code = refusal.code();
    whole(status_of(code), &json!({ "error": text, "message": text, "code": code as i32 }))
}

/// The line that ends a stream.
fn last_line(refusal: &Refusal) -> Bytes {
    let code = refusal.code() as i32;
    let status = status_of(refusal.code());
    let error = json!({
        "grpc_code": code,
        "http_code": status.as_u16(),
        "message": refusal.to_string(),
        "http_status": status.canonical_reason(),
    });
    format!("{}\n", json!({ "error": error })).into()
}

async fn trouble(service: &Service, query: &str) -> Option<String> {
    let asks = |parameter| query.split('&').any(|given| given == parameter);
    if asks("serializable=true") {
        return None;
    }
    let examine = async {
        let is_full = service.namespace.current().await?.head.is_full();
        if asks("exclude=NOSPACE") {
            return Ok(None);
        }
        service.namespace.check_writable().await?;
        Ok(is_full.then(|| "ALARM NOSPACE".to_owned()))
    };
    let examined = tokio::select! {
        biased;
        () = service.namespace.outage() => Err(Refusal::NoLeader),
        examined = examine => examined,
    };
    examined.unwrap_or_else(|refusal| Some(refusal.to_string()))
}

fn readiness(is_ready: bool) -> Response<Body> {
    health((!is_ready).then(|| "the store doesn't answer this front".to_owned()))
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
    let (parts, body) = request.map(DrainedBody::new).into_parts();
    let route = ["/v3/", "/v3beta/", "/v3alpha/"].into_iter().find_map(|prefix| parts.uri.path().strip_prefix(prefix));
    let route = route.map(|route| if route.starts_with("kv/lease/") { &route["kv/".len()..] } else { route });
    let Some(method) = route.and_then(Method::of_json_route) else {
        let refusal = Refusal::Unimplemented(format!("{:.100}", parts.uri.path()));
        return if route.is_some() {
            Err(refusal)
        } else {
            Ok(whole(StatusCode::NOT_FOUND, &json!({ "error": refusal.to_string() })))
        };
    };
    if parts.headers.get(UPGRADE).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket")) {
        return Err(Refusal::Unimplemented("WebSocket, so use POST or gRPC".to_owned()));
    }
    if parts.method != hyper::Method::POST {
        return Ok(whole(StatusCode::METHOD_NOT_ALLOWED, &json!({ "error": "this route needs POST" })));
    }
    // Browsers send this header with every POST. Any web page could otherwise use a front on its visitor's machine.
    if parts.headers.contains_key(ORIGIN) {
        return Err(Refusal::PermissionDenied);
    }
    let descriptor = method.descriptor();
    let encoding = Encoding::Json { answer: descriptor.output(), is_stream: descriptor.is_server_streaming() };
    let call = headers::call(method, encoding, &parts, connection);
    let input = stream::once(read(service.clone(), method, body)).map_ok(stream::iter).try_flatten();
    let mut later = match service.serve(call, input.boxed()).await {
        Err(Refusal::NoLeader) => stream::iter([Err(Refusal::NoLeader)]).boxed(),
        admitted => admitted?,
    };
    match (later.try_next().await, descriptor.is_server_streaming()) {
        (Err(refusal), false) => Err(refusal),
        // As in etcd, a stream that fails before its first message has the status of its error.
        (Err(refusal), true) => Ok(sized(status_of(refusal.code()), last_line(&refusal))),
        (Ok(Some(Encoded::Whole(answer))), false) => Ok(sized(StatusCode::OK, answer)),
        (Ok(first), _) => {
            let answers = stream::iter(first.map(Ok)).chain(later);
            let lines = answers.map(|answer| answer.unwrap_or_else(|refusal| Encoded::Whole(last_line(&refusal))));
            Ok(respond(StatusCode::OK, lines.flat_map(Encoded::pieces)))
        }
    }
}

/// The requests in a body. A stream may have several, one after the other.
async fn read(
    service: Arc<Service>,
    method: Method,
    body: DrainedBody<body::Incoming>,
) -> Result<Vec<Result<Incoming, Refusal>>, Refusal> {
    // Base64 makes values a third longer.
    let bytes_max = 2 * method.message_bytes_max();
    let expected_bytes = body.size_hint().upper().map_or(bytes_max, |bytes| bytes_max.min(bytes as usize));
    let _room = service.limits.request(expected_bytes)?;
    let collected = tokio::time::timeout(CALL_TIMEOUT, Limited::new(body, bytes_max).collect()).await;
    let text = match collected {
        Ok(Ok(collected)) => collected.to_bytes(),
        Ok(Err(error)) if error.is::<LengthLimitError>() => return Err(Refusal::RequestTooLarge),
        Ok(Err(error)) => return Err(Refusal::malformed(error)),
        Err(_) => return Err(Refusal::Timeout),
    };
    let is_long = text.len() > LONG_MESSAGE_BYTES;
    let messages = blocking::run_if(is_long, move || json_requests::parse(&method.descriptor(), &text)).await?;
    let with_room = |bytes: Bytes| -> Result<Incoming, Refusal> {
        let room = service.limits.request(bytes.len())?;
        Ok(Incoming { bytes, _room: room })
    };
    Ok(messages.into_iter().map(with_room).collect())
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
        Code::Unknown => StatusCode::INTERNAL_SERVER_ERROR,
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
