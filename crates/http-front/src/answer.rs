//! Answers in JSON.
//!
//! Each has an empty `causal-context`. Clients of an earlier system expect one and send it with their next request. It has no
//! other use here, because every read sees the latest write.

use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

/// Refusals of the HTTP library are short.
const TEXT_BYTES_MAX: usize = 4 << 10;

/// `body` is an object.
pub(super) fn answer(status: StatusCode, mut body: Value) -> Response {
    body["causal-context"] = json!({});
    (status, axum::Json(body)).into_response()
}

/// `error` is one line: what is wrong, and what to do.
pub(super) fn refusal(status: StatusCode, method: &str, error: &str) -> Response {
    answer(status, json!({ "error": error, "message": format!("Error in {method}") }))
}

pub(super) fn bad_request(method: &str, error: &str) -> Response {
    refusal(StatusCode::BAD_REQUEST, method, error)
}

/// Explains in JSON what the HTTP library has refused with a few words or none.
pub(super) async fn explain_refusals(request: Request, next: Next) -> Response {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let response = next.run(request).await;
    let status = response.status();
    let is_json = response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if is_json || !(status.is_client_error() || status.is_server_error()) {
        return response;
    }
    let error = match status {
        StatusCode::NOT_FOUND => format!("there is no {path}; GET /openapi.json lists everything"),
        StatusCode::METHOD_NOT_ALLOWED => format!("{path} takes no {method}; GET /openapi.json lists everything"),
        _ => {
            let text = axum::body::to_bytes(response.into_body(), TEXT_BYTES_MAX).await.unwrap_or_default();
            String::from_utf8_lossy(&text).into_owned()
        }
    };
    refusal(status, method.as_str(), &error)
}
