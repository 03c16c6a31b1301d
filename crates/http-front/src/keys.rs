//! Writes, reads and deletes single keys.

use super::answer::bad_request;
use super::conditions::{self, etag, is_known};
use super::gateway::{Gateway, TextBody, client_failure};
use super::idempotency::IdempotencyKey;
use super::input::{DeleteBody, PutBody, bytes_of, parse};
use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use client::Error;
use daemon::gate::Principal;
use dispatcher::{Answer, Operation};
use serde_json::{Value, json};
use std::sync::Arc;
use types::limits::KEY_BYTES_MAX;
use types::{Condition, ErrorCode, LeaseId, Lifetime, Mutation, MutationKind, ProtocolLevel};

pub(super) async fn write(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    Path(key): Path<String>,
    headers: HeaderMap,
    once: IdempotencyKey,
    TextBody(body): TextBody,
) -> Response {
    let example = r#"{"value": "…"}, and optionally "ttl_ms": 5000 or "lease": 7, and "fence": "LOCK:TOKEN""#;
    let PutBody { value, encoding, ttl_ms, lease, if_absent, if_version, if_value, fence, .. } =
        match parse(&body, example) {
            Ok(body) => body,
            Err(error) => return bad_request("PUT", &error),
        };
    if ttl_ms == Some(0) || lease == Some(0) || ttl_ms.is_some() && lease.is_some() {
        return bad_request("PUT", "give `ttl_ms`, in milliseconds, or `lease`, a lease's ID: not both, and not 0");
    }
    let if_value = if_value.map(|value| bytes_of(value, encoding)).transpose();
    let condition = match if_value.and_then(|if_value| conditions::of_write(&headers, if_absent, if_version, if_value))
    {
        Ok(condition) => condition,
        Err(error) => return bad_request("PUT", &error),
    };
    let value = match value.map(|value| bytes_of(value, encoding)) {
        None => return bad_request("PUT", "Value is missing"),
        Some(Err(error)) => return bad_request("PUT", &error),
        Some(Ok(value)) => value,
    };
    if key.len() > KEY_BYTES_MAX {
        return bad_request("PUT", "Key is too long");
    }
    if let Some(lease) = lease
        && gateway.status().is_ok_and(|status| status.view.level < ProtocolLevel::V0_8)
        && let Err(error) = check_lease(&gateway, &principal, LeaseId(lease)).await
    {
        return client_failure("PUT", &error);
    }
    let is_conditional = condition != Condition::None;
    let kind = match ttl_ms.map(Lifetime::Milliseconds).or(lease.map(LeaseId).map(Lifetime::Lease)) {
        Some(lifetime) => MutationKind::PutExpiring { value, lifetime },
        None => MutationKind::Put(value),
    };
    let put = Operation::Mutate(Mutation { key: key.into(), kind, condition, fence });
    let response = match gateway.write(&principal, (once, &body), put).await {
        Ok(response) => response,
        Err(reused) => return reused,
    };
    match &response.result {
        Ok(Answer::Written { outcome: written, .. }) => {
            let (status, message) = match written.replaced {
                true => (StatusCode::OK, "Updated successfully"),
                false => (StatusCode::CREATED, "Added successfully"),
            };
            let body = json!({ "message": message, "replaced": written.replaced, "version": written.version.0 });
            gateway.answer(status, body, &response)
        }
        // The condition needs a value.
        Ok(Answer::NotFound) if is_conditional => gateway.condition_failed("PUT", None, &response),
        _ => gateway.failure("PUT", &response),
    }
}

/// At protocol level 0.7, a partition accepts any lease. If that one has ended, the key loses its old value, and then the new one.
async fn check_lease(gateway: &Gateway, principal: &Principal, lease: LeaseId) -> Result<(), Error> {
    match gateway.dispatcher.cluster.coordination(principal.sender()).await?.lease(lease).await {
        Ok(None) => Err(Error::Invalid(format!("lease {} has ended or never existed; grant a new one", lease.0))),
        // It exists, and belongs to another user.
        Ok(Some(_)) | Err(Error::NotDone { code: ErrorCode::Refused, .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

pub(super) async fn read(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> Response {
    if headers.contains_key(header::IF_MATCH) {
        return bad_request("GET", "a GET takes no If-Match; compare the `version` of the answer");
    }
    let response = gateway.call(&principal, Operation::Get(key.into())).await;
    match &response.result {
        Ok(Answer::Found(found)) if is_known(&headers, found.seq.0) => {
            (StatusCode::NOT_MODIFIED, [(header::ETAG, etag(found.seq.0))]).into_response()
        }
        Ok(Answer::Found(found)) => {
            let mut body = json!({
                "doesExist": true,
                "message": "Retrieved successfully",
                "version": found.seq.0,
            });
            match client::json::from_bytes(&found.value) {
                Value::Object(mut encoded) => {
                    body["value"] = encoded.remove("base64").unwrap_or_default();
                    body["encoding"] = "base64".into();
                }
                text => body["value"] = text,
            }
            let answer = gateway.answer(StatusCode::OK, body, &response);
            ([(header::ETAG, etag(found.seq.0))], answer).into_response()
        }
        _ => gateway.failure("GET", &response),
    }
}

pub(super) async fn delete(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    Path(key): Path<String>,
    headers: HeaderMap,
    once: IdempotencyKey,
    TextBody(body): TextBody,
) -> Response {
    let DeleteBody { if_version, if_value, fence, .. } = match parse(&body, r#"{"fence": "LOCK:TOKEN"}, or nothing"#) {
        Ok(body) => body,
        // An empty body is the usual one.
        Err(_) if body.is_empty() => DeleteBody::default(),
        Err(error) => return bad_request("DELETE", &error),
    };
    let condition = match conditions::of_write(&headers, false, if_version, if_value) {
        Ok(condition) => condition,
        Err(error) => return bad_request("DELETE", &error),
    };
    let is_conditional = condition != Condition::None;
    let delete = Mutation { key: key.into(), kind: MutationKind::Delete, condition, fence };
    let response = match gateway.write(&principal, (once, &body), Operation::Mutate(delete)).await {
        Ok(response) => response,
        Err(reused) => return reused,
    };
    match &response.result {
        Ok(Answer::Written { outcome: written, .. }) => {
            let body = json!({ "doesExist": true, "message": "Deleted successfully", "version": written.version.0 });
            gateway.answer(StatusCode::OK, body, &response)
        }
        Ok(Answer::NotFound) if is_conditional => gateway.condition_failed("DELETE", None, &response),
        _ => gateway.failure("DELETE", &response),
    }
}
