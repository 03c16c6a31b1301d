//! OpenTelemetry traces, in programs that are built with the feature `opentelemetry`.
//!
//! A server reports HTTP and gRPC calls that carry a `traceparent` header, and slow requests. Spans never contain keys,
//! values or tokens. Without the feature, the same functions do nothing.

#[cfg(not(feature = "opentelemetry"))]
mod disabled;
#[cfg(feature = "opentelemetry")]
mod enabled;

#[cfg(not(feature = "opentelemetry"))]
use disabled as chosen;
#[cfg(feature = "opentelemetry")]
use enabled as chosen;

pub use chosen::slow_request;
pub(crate) use chosen::{Traced, finish, grpc_call, http_calls};

/// The standard variables that name a collector.
const ENDPOINT_VARIABLES: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];

/// Starts to send spans if a collector is named. If that fails, the server logs a warning and runs without traces.
pub fn start(program: &'static str) {
    let is_wanted = ENDPOINT_VARIABLES.iter().any(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()));
    if is_wanted && let Err(why) = chosen::start(program) {
        tracing::warn!("no traces are sent: {why}");
    }
}
