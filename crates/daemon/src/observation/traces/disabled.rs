//! The functions of `enabled.rs` for programs without traces.

use axum::Router;
use axum::http::Request;
use std::time::Duration;
use tokio::runtime::Runtime;

pub(crate) type Traced<F> = F;

pub(super) fn start(_program: &'static str) -> Result<(), String> {
    Err("this program can't send them; build it with --features opentelemetry".to_owned())
}

pub(crate) fn finish(_runtime: &Runtime) {}

pub(crate) fn http_calls(router: Router) -> Router {
    router
}

pub(crate) fn grpc_call<B, F>(request: Request<B>, call: impl FnOnce(Request<B>) -> F) -> Traced<F> {
    call(request)
}

/// Does nothing in this build.
pub fn slow_request(_operation: &str, _partition: u32, _took: Duration, _parts: &[(&str, Duration)]) {}
