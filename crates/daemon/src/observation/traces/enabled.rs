//! Sends spans to a collector, with OTLP over gRPC.
//!
//! Spans wait in a bounded queue, and a separate thread sends them. A slow or missing collector loses spans, but never
//! delays a request.

use axum::Router;
use axum::extract::MatchedPath;
use axum::http::{HeaderMap, Request};
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use opentelemetry::propagation::TextMapPropagator;
use opentelemetry::trace::{FutureExt, Span, SpanKind, Status, TraceContextExt, Tracer, TracerProvider, WithContext};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{SdkTracer, SdkTracerProvider};
use std::collections::HashMap;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};
use tokio::runtime::Runtime;

const PARENT_HEADER: &str = "traceparent";
/// How long the last spans may delay the end of the process.
const FINISH_MAX: Duration = Duration::from_secs(1);

static TRACES: OnceLock<(SdkTracerProvider, SdkTracer)> = OnceLock::new();

/// A call whose span ends when it is dropped.
pub(crate) type Traced<F> = WithContext<F>;

pub(super) fn start(program: &'static str) -> Result<(), String> {
    let exporter = SpanExporter::builder().with_tonic().build();
    let exporter = exporter.map_err(|error| format!("{error}; name the collector like http://localhost:4317"))?;
    let resource = Resource::builder()
        .with_service_name(std::env::var("OTEL_SERVICE_NAME").unwrap_or_else(|_| program.to_owned()))
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")));
    TRACES.get_or_init(|| {
        let provider =
            SdkTracerProvider::builder().with_resource(resource.build()).with_batch_exporter(exporter).build();
        let tracer = provider.tracer("ringleader");
        (provider, tracer)
    });
    Ok(())
}

/// Sends the spans that are still waiting.
pub(crate) fn finish(runtime: &Runtime) {
    let Some((provider, _)) = TRACES.get() else { return };
    // The connection to the collector only works while the runtime runs.
    if let Ok(Err(error)) = runtime.block_on(runtime.spawn_blocking(|| provider.shutdown_with_timeout(FINISH_MAX))) {
        tracing::warn!(%error, "the last spans were not sent");
    }
}

/// Begins a span in the caller's trace, if the caller records one.
fn continue_trace(headers: &HeaderMap, describe: impl FnOnce() -> (String, Vec<KeyValue>)) -> Option<Context> {
    let (_, tracer) = TRACES.get()?;
    let parent = headers.get(PARENT_HEADER)?.to_str().ok()?;
    let parent = TraceContextPropagator::new().extract(&HashMap::from([(PARENT_HEADER.to_owned(), parent.to_owned())]));
    if !parent.span().span_context().is_sampled() {
        return None;
    }
    let (name, attributes) = describe();
    let span = tracer.span_builder(name).with_kind(SpanKind::Server).with_attributes(attributes);
    Some(parent.with_span(span.start_with_context(tracer, &parent)))
}

pub(crate) fn http_calls(router: Router) -> Router {
    router.layer(from_fn(http_call))
}

async fn http_call(request: axum::extract::Request, next: Next) -> Response {
    // The path contains the key, so the span has only the route.
    let trace = request.extensions().get::<MatchedPath>().and_then(|route| {
        continue_trace(request.headers(), || {
            let (method, route) = (request.method().to_string(), route.as_str().to_owned());
            let name = format!("{method} {route}");
            (name, vec![KeyValue::new("http.request.method", method), KeyValue::new("http.route", route)])
        })
    });
    let response = next.run(request).await;
    if let Some(trace) = trace {
        let status = response.status();
        trace.span().set_attribute(KeyValue::new("http.response.status_code", i64::from(status.as_u16())));
        if status.is_server_error() {
            trace.span().set_status(Status::error(status.to_string()));
        }
    }
    response
}

pub(crate) fn grpc_call<B, F>(request: Request<B>, call: impl FnOnce(Request<B>) -> F) -> Traced<F> {
    let trace = continue_trace(request.headers(), || {
        (request.uri().path().trim_start_matches('/').to_owned(), vec![KeyValue::new("rpc.system", "grpc")])
    });
    call(request).with_context(trace.unwrap_or_default())
}

/// Reports a request that has just ended. `parts` says where its time went.
pub fn slow_request(operation: &str, partition: u32, took: Duration, parts: &[(&str, Duration)]) {
    let Some((_, tracer)) = TRACES.get() else { return };
    let parts =
        parts.iter().map(|(name, took)| KeyValue::new(format!("ringleader.{name}_ms"), took.as_millis() as i64));
    let attributes = parts.chain([KeyValue::new("ringleader.partition", i64::from(partition))]);
    let span = tracer.span_builder(format!("slow {operation}")).with_start_time(SystemTime::now() - took);
    span.with_attributes(attributes).start(tracer).end();
}
