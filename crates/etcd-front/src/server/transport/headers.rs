//! What the headers of a request say about its call.

use super::host_header;
use crate::server::services::call::{Call, Method};
use crate::server::services::connection::Connection;
use crate::server::services::pieces::Encoding;
use hyper::http::request::Parts;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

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
    if method.waits_for_turn() {
        call.timeout = header("grpc-timeout").and_then(timeout).map(|timeout| (Instant::now(), timeout));
    }
    call
}

/// A number and its unit, as gRPC sends it.
fn timeout(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_one_of_grpcs_units() {
        assert_eq!(["2M", "300000u"].map(timeout), [120_000, 300].map(|ms| Some(Duration::from_millis(ms))));
        assert_eq!(["", "S", "5", "5s", "-1S"].map(timeout), [None; 5]);
    }
}
