//! Bounds the memory of all HTTP requests and answers. Small ones are not counted: the number of connections bounds them.

use super::answer::refusal;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use dispatcher::HeldBody;
use dispatcher::memory::{CALLS, SMALL_BYTES, UPLOADS};
use std::time::Duration;
use types::limits::TRANSACTION_BYTES_MAX;

/// Room for the largest transaction in base64, and for a value of which JSON writes each byte as six.
pub(super) const BODY_BYTES_MAX: usize = 2 * TRANSACTION_BYTES_MAX;
/// How long a large request waits for the bodies of others.
const WAIT_MAX: Duration = Duration::from_secs(10);

pub(super) async fn bound(request: Request, next: Next) -> Response {
    let body_bytes = match request.headers().get(header::CONTENT_LENGTH) {
        // A wrong length is refused later.
        Some(length) => length.to_str().ok().and_then(|length| length.parse().ok()).unwrap_or(BODY_BYTES_MAX),
        None if request.headers().contains_key(header::TRANSFER_ENCODING) => BODY_BYTES_MAX,
        None => 0,
    };
    let _upload = match body_bytes {
        0..SMALL_BYTES => None,
        _ => match tokio::time::timeout(WAIT_MAX, UPLOADS.reserve(body_bytes.min(BODY_BYTES_MAX))).await {
            Ok(held) => Some(held),
            Err(_) => {
                let error = "too many large requests at a time; try again later";
                return refusal(StatusCode::SERVICE_UNAVAILABLE, request.method().as_str(), error);
            }
        },
    };
    let response = next.run(request).await;
    match response.body().size_hint().exact() {
        Some(bytes) if bytes as usize >= SMALL_BYTES => {
            let memory = CALLS.take(bytes as usize);
            response.map(|body| Body::new(HeldBody::new(body, memory)))
        }
        _ => response,
    }
}
