//! What the headers of a request say about its call.

use super::authority;
use crate::server::services::call::{Call, Method};
use crate::server::services::connection::Connection;
use crate::server::services::pieces::Encoding;
use hyper::http::request::Parts;
use std::sync::Arc;

pub(super) fn call(method: Method, encoding: Encoding, request: &Parts, connection: Arc<Connection>) -> Call {
    let header = |name| request.headers.get(name).and_then(|value| value.to_str().ok()).filter(|it| !it.is_empty());
    let token = header("token").or(header("authorization")).map(|it| it.strip_prefix("Bearer ").unwrap_or(it));
    let mut call = Call::new(method, encoding, token, connection);
    call.authority = authority::of(request);
    call.requires_leader = header("hasleader").or(header("grpc-metadata-hasleader")) == Some("true");
    call
}
