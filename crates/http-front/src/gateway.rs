//! What all requests of the HTTP gateway share: the way to the partitions, and answers for failures.

use super::answer::{answer, bad_request, refusal};
use super::input::{GetBody, parse};
use super::principals::denial;
use super::turns;
use axum::body::Body;
use axum::extract::{FromRequest, Request};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use client::ranges::RangeReader;
use daemon::connections::files_max;
use daemon::gate::Principal;
use dispatcher::{Answer, Answered, Dispatcher, Operation, Patience, Status, answer_bytes};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use types::access::Action;
use types::{ErrorCode, Seq};

/// The header that marks the answer to an earlier request with the same idempotency key.
const REPLAYED: &str = "idempotent-replayed";
/// A takeover is much shorter than either.
pub(super) const PATIENCE: Patience =
    Patience { retries: Duration::from_secs(5), answer: Duration::from_secs(10), is_optional: false };

/// Lists of keys made at the same time. More requests wait for a permit.
const LISTINGS_MAX: usize = 4;
/// View changes that wait at the same time. More are refused.
const VIEW_CHANGES_MAX: usize = 8;
/// Watches, and requests that wait for a lock.
const LONG_REQUESTS_MAX: usize = 10_000;
/// The longest body of a GET.
const CONTEXT_BYTES_MAX: usize = 64 << 10;

pub(super) struct Gateway {
    pub(super) dispatcher: Arc<Dispatcher>,
    /// Lists of keys take much memory while they are made.
    pub(super) listings: Semaphore,
    /// The same for lists of one instant. They are larger, so they have permits of their own.
    pub(super) snapshots: Semaphore,
    /// Each waits until all data has moved.
    pub(super) view_changes: Arc<Semaphore>,
    /// Their connections have left their places at the listener.
    pub(super) long_requests: Arc<Semaphore>,
}

impl Gateway {
    pub(super) fn new(dispatcher: Arc<Dispatcher>) -> Gateway {
        Gateway {
            dispatcher,
            listings: Semaphore::new(LISTINGS_MAX),
            snapshots: Semaphore::new(LISTINGS_MAX),
            view_changes: Arc::new(Semaphore::new(VIEW_CHANGES_MAX)),
            long_requests: Arc::new(Semaphore::new(LONG_REQUESTS_MAX.min(files_max() / 2))),
        }
    }

    /// # Errors
    /// [`NotAccepted`].
    pub(super) fn status(&self) -> Result<Status, NotAccepted> {
        self.dispatcher.node.status().ok_or(NotAccepted)
    }

    pub(super) async fn call(&self, principal: &Principal, operation: Operation) -> Answered {
        let response = self.dispatcher.call(principal, operation, PATIENCE).await;
        turns::wait(response.result.as_ref().map_or(0, answer_bytes)).await;
        response
    }

    /// A reader for a principal who may do all of these. Its requests are checked too, but an empty range would need no permission.
    #[allow(clippy::result_large_err, reason = "handlers return it at once")]
    pub(super) fn range_reader(
        &self,
        method: &str,
        principal: &Principal,
        actions: &[Action<'_>],
    ) -> axum::response::Result<RangeReader> {
        for action in actions {
            principal.check_shared(action).map_err(|denied| denial(method, &denied))?;
        }
        let reader = self.dispatcher.range_reader(principal.clone(), || PATIENCE);
        Ok(reader.map_err(|failure| self.failure(method, &failure.into()))?)
    }

    /// Adds the address of the node that answered, if that is another one.
    pub(super) fn answer(&self, status: StatusCode, mut body: Value, response: &Answered) -> Response {
        if let Ok(own) = self.status()
            && response.node != own.node
            && let Some(other) = own.view.nodes.get(&response.node)
        {
            body["address"] = other.http_address.clone().into();
        }
        let mut answer = answer(status, body);
        if response.is_repeated {
            answer.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
        }
        answer
    }

    /// The key is not as the client expected. `version` is the one that it has.
    pub(super) fn condition_failed(&self, method: &str, version: Option<Seq>, response: &Answered) -> Response {
        let mut body = json!({
            "doesExist": version.is_some(),
            "error": "Condition does not hold; nothing was changed",
            "message": format!("Error in {method}"),
        });
        if let Some(version) = version {
            body["version"] = version.0.into();
        }
        self.answer(StatusCode::PRECONDITION_FAILED, body, response)
    }

    pub(super) fn failure(&self, method: &str, response: &Answered) -> Response {
        let message = format!("Error in {method}");
        match &response.result {
            Ok(Answer::NotFound) => {
                let body = json!({ "doesExist": false, "error": "Key does not exist", "message": message });
                self.answer(StatusCode::NOT_FOUND, body, response)
            }
            Ok(Answer::ConditionFailed { version }) => self.condition_failed(method, *version, response),
            Ok(Answer::Fenced { newest }) => {
                let body = json!({
                    "error": "The lock is no longer held with this token", "message": message, "newest-token": newest.0,
                });
                self.answer(StatusCode::CONFLICT, body, response)
            }
            Ok(Answer::LeaseEnded(lease)) => {
                let body = json!({ "error": types::expiry::lease_has_ended(*lease), "message": message });
                self.answer(StatusCode::BAD_REQUEST, body, response)
            }
            Err(error) => {
                let body = json!({ "error": error.message, "message": message });
                self.answer(status_of(error.code), body, response)
            }
            _ => {
                let body = json!({ "error": "an answer of another kind; a bug", "message": message });
                self.answer(StatusCode::INTERNAL_SERVER_ERROR, body, response)
            }
        }
    }
}

fn status_of(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::Invalid => StatusCode::BAD_REQUEST,
        ErrorCode::Refused => StatusCode::FORBIDDEN,
        ErrorCode::Unknown | ErrorCode::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        ErrorCode::Overloaded => StatusCode::TOO_MANY_REQUESTS,
        ErrorCode::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        ErrorCode::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// The answer for an error of the client library.
pub(super) fn client_failure(method: &str, error: &client::Error) -> Response {
    let code = match error {
        client::Error::NotDone { code, .. } => *code,
        client::Error::Invalid(_) => ErrorCode::Invalid,
        client::Error::Unknown { .. } | client::Error::CoordinationUnknown { .. } => ErrorCode::Unknown,
        client::Error::LeaseGone { message } => return refusal(StatusCode::GONE, method, message),
        _ => ErrorCode::Unavailable,
    };
    refusal(status_of(code), method, &error.to_string())
}

/// A request's body in UTF-8, however its file was saved.
pub(super) struct TextBody(pub(super) Bytes);

impl<S: Send + Sync> FromRequest<S> for TextBody {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<TextBody, Response> {
        let method = request.method().clone();
        let body = Bytes::from_request(request, state).await.map_err(IntoResponse::into_response)?;
        turns::wait(body.len()).await;
        let wrong = |error| bad_request(method.as_str(), &format!("the body is not understood: {error}"));
        daemon::input::decode_bytes(&body).map(TextBody).map_err(wrong)
    }
}

/// No viewleader has accepted the node yet.
pub(super) struct NotAccepted;

impl IntoResponse for NotAccepted {
    fn into_response(self) -> Response {
        refusal(StatusCode::SERVICE_UNAVAILABLE, "GET", "no viewleader has accepted this node yet")
    }
}

/// Nothing reads a query here: `?fence=jobs:7` must not be ignored.
pub(super) async fn refuse_query(request: Request, next: Next) -> Response {
    match request.uri().query() {
        None | Some("") => next.run(request).await,
        Some(query) => {
            let error = format!("`?{query}` has no meaning here; give options as JSON in the body, without a `?`");
            bad_request(request.method().as_str(), &error)
        }
    }
}

/// The HTTP library would replace bytes that are not UTF-8, and so `?prefix=%ff` would name other keys.
pub(super) async fn refuse_binary_query(request: Request, next: Next) -> Response {
    if percent_decode_str(request.uri().query().unwrap_or_default()).decode_utf8().is_ok() {
        return next.run(request).await;
    }
    let error =
        r#"the query is not UTF-8; give a shorter prefix, or name such a key as {"base64": "…"} in a transaction"#;
    bad_request(request.method().as_str(), error)
}

/// A GET with a body may have been meant as a PUT. Only a `causal-context` is ignored.
pub(super) async fn refuse_body_of_get(request: Request, next: Next) -> Response {
    let headers = request.headers();
    let has_body = headers.contains_key(header::TRANSFER_ENCODING)
        || headers.get(header::CONTENT_LENGTH).is_some_and(|length| length != "0");
    if !has_body || !matches!(*request.method(), Method::GET | Method::HEAD) {
        return next.run(request).await;
    }
    let (parts, body) = request.into_parts();
    let body = axum::body::to_bytes(body, CONTEXT_BYTES_MAX).await;
    if body.is_ok_and(|body| parse::<GetBody>(&body, "").is_ok()) {
        return next.run(Request::from_parts(parts, Body::empty())).await;
    }
    bad_request(parts.method.as_str(), "a GET takes no body; did you mean PUT? (curl -X PUT -d …)")
}
