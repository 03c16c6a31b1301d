//! What all requests of the HTTP gateway share: the way to the partitions, and answers for failures.

use super::answer::{answer, bad_request, refusal};
use super::input::{GetBody, parse};
use crate::routing::admission::{AcceptedNode, Admission};
use crate::routing::cluster_client::ClusterClient;
use crate::routing::router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use client::Connector;
use daemon::gate::Visitor;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use types::{ErrorCode, NodeId};
use wire::v1;
use wire::v1::request::Operation;
use wire::v1::response::Result as Outcome;

/// How long a request is retried while its partition changes hands. A takeover is much shorter.
const HANDOVER_MAX: Duration = Duration::from_secs(5);
/// The pause between two attempts doubles from the first value to the second.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Lists of keys made at the same time. More requests wait for their turn.
const LISTINGS_MAX: usize = 4;
/// View changes that wait at the same time. More are refused.
const VIEW_CHANGES_MAX: usize = 8;
/// Watches at the same time. More are refused. One that is not read holds a few mebibytes for a while.
const WATCHES_MAX: usize = 32;
/// The longest body of a GET.
const CONTEXT_BYTES_MAX: usize = 64 << 10;

pub(super) struct Gateway {
    admission: Arc<Admission>,
    /// P28 (request IDs): names this gateway as a client.
    client: u64,
    counter: AtomicU64,
    /// Lists of keys take much memory while they are made.
    pub(super) listings: Semaphore,
    /// Each waits until all data has moved.
    pub(super) view_changes: Arc<Semaphore>,
    /// Each has connections to all nodes.
    pub(super) watches: Arc<Semaphore>,
    /// For everything that concerns more than one partition.
    pub(super) cluster: ClusterClient,
}

impl Gateway {
    /// # Errors
    /// [`crate::Error::System`] without a random source.
    pub(super) fn new(
        admission: Arc<Admission>,
        viewleaders: watch::Receiver<Vec<String>>,
        connector: Connector,
    ) -> Result<Gateway, crate::Error> {
        let client = getrandom::u64()
            .map_err(|error| crate::Error::System { action: "draw a random number", reason: error.to_string() })?;
        Ok(Gateway {
            client,
            counter: AtomicU64::new(0),
            listings: Semaphore::new(LISTINGS_MAX),
            view_changes: Arc::new(Semaphore::new(VIEW_CHANGES_MAX)),
            watches: Arc::new(Semaphore::new(WATCHES_MAX)),
            cluster: ClusterClient::new(admission.clone(), viewleaders, connector),
            admission,
        })
    }

    /// # Errors
    /// [`NotAccepted`].
    pub(super) fn node(&self) -> Result<&Arc<AcceptedNode>, NotAccepted> {
        self.admission.node().ok_or(NotAccepted)
    }

    /// Carries out a request. Retries it while its partition changes hands or another transaction has its keys: a refused
    /// request had no effect, and people with curl have no client library that would retry for them.
    pub(super) async fn call(&self, visitor: &Visitor, mut operation: Operation) -> v1::Response {
        let until = Instant::now() + HANDOVER_MAX;
        let mut pause = PAUSE_MIN;
        loop {
            let request = v1::Request { operation: Some(operation.clone()), ..Default::default() };
            // From here on the answer counts as one of HTTP (`memory`).
            let (response, _) = router::call(&self.admission, visitor, request).await;
            let code = match &response.result {
                Some(Outcome::Error(error)) => Some(ErrorCode::from_number(error.code)),
                _ => None,
            };
            use ErrorCode::{Conflict, NotPrimary, StampTooOld, Unavailable};
            if code == Some(StampTooOld) {
                router::renew_stamp(&mut operation, response.server_time_ms);
            }
            let is_momentary = matches!(code, Some(NotPrimary | Unavailable | Conflict | StampTooOld));
            if !is_momentary || Instant::now() + pause > until || self.admission.node().is_none() {
                return response;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    pub(super) fn request_id(&self) -> v1::RequestId {
        let counter = self.counter.fetch_add(1, Ordering::Relaxed);
        // A node that has not been accepted yet refuses the request anyway.
        let stamp = self.admission.node().map_or(0, |node| node.clock.calendar_ms());
        v1::RequestId { client: self.client, counter, stamp }
    }

    /// Adds the address of the node that answered, if that is another one.
    pub(super) fn answer(&self, status: StatusCode, mut body: Value, response: &v1::Response) -> Response {
        if let Some(node) = self.admission.node()
            && response.node != 0
            && response.node != node.identity.node.0
        {
            let view = node.view.borrow();
            if let Some(other) = view.nodes.get(&NodeId(response.node)) {
                body["address"] = other.http_address.clone().into();
            }
        }
        answer(status, body)
    }

    /// The key is not as the client expected. `version` is the one that it has.
    pub(super) fn condition_failed(&self, method: &str, version: Option<u64>, response: &v1::Response) -> Response {
        let mut body = json!({
            "doesExist": version.is_some(),
            "error": "Condition does not hold; nothing was changed",
            "message": format!("Error in {method}"),
        });
        if let Some(version) = version {
            body["version"] = version.into();
        }
        self.answer(StatusCode::PRECONDITION_FAILED, body, response)
    }

    pub(super) fn failure(&self, method: &str, response: &v1::Response) -> Response {
        let message = format!("Error in {method}");
        match &response.result {
            Some(Outcome::NotFound(_)) => {
                let body = json!({ "doesExist": false, "error": "Key does not exist", "message": message });
                self.answer(StatusCode::NOT_FOUND, body, response)
            }
            Some(Outcome::ConditionFailed(failed)) => {
                self.condition_failed(method, failed.present.then_some(failed.version), response)
            }
            Some(Outcome::Fenced(fenced)) => {
                let body = json!({
                    "error": "The lock is no longer held with this token", "message": message, "newest-token": fenced.newest,
                });
                self.answer(StatusCode::CONFLICT, body, response)
            }
            Some(Outcome::Error(error)) => {
                let status = match ErrorCode::from_number(error.code) {
                    ErrorCode::Invalid => StatusCode::BAD_REQUEST,
                    ErrorCode::Refused => StatusCode::FORBIDDEN,
                    ErrorCode::Unknown | ErrorCode::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
                    ErrorCode::Overloaded => StatusCode::TOO_MANY_REQUESTS,
                    ErrorCode::Internal => StatusCode::INTERNAL_SERVER_ERROR,
                    ErrorCode::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
                    _ => StatusCode::SERVICE_UNAVAILABLE,
                };
                let body = json!({ "error": error.message, "message": message });
                self.answer(status, body, response)
            }
            _ => {
                let body = json!({ "error": "an answer of another kind; a bug", "message": message });
                self.answer(StatusCode::INTERNAL_SERVER_ERROR, body, response)
            }
        }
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
