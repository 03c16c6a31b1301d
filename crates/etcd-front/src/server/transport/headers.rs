//! What the headers of a request say about its call.

use super::host_header;
use crate::server::services::call::{Call, Method};
use crate::server::services::connection::Connection;
use crate::server::services::pieces::Encoding;
use hyper::http::request::Parts;
use std::sync::Arc;

pub(super) fn call(method: Method, encoding: Encoding, request: &Parts, connection: Arc<Connection>) -> Call {
    let header = |name| {
        let value = request.headers.get(name)?.to_str().ok()?;
        (!value.is_empty()).then_some(value)
    };
    let token = header("token").or(header("authorization"));
    let token = token.map(|token| token.strip_prefix("Bearer ").unwrap_or(token));
    let mut call = Call::new(method, encoding, token, connection);
    call.host = host_header::of(request);
    call.requires_leader = header("hasleader").or(header("grpc-metadata-hasleader")) == Some("true");
    call
}
