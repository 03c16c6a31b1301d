//! Writes, reads and deletes single keys.

use super::answer::bad_request;
use super::conditions::{self, etag, is_known};
use super::gateway::Gateway;
use super::input::{DeleteBody, PutBody, parse, to_store};
use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use daemon::gate::Visitor;
use serde_json::{Value, json};
use std::sync::Arc;
use types::Condition;
use types::limits::KEY_BYTES_MAX;
use wire::v1;
use wire::v1::request::Operation;
use wire::v1::response::Result as Outcome;

pub(super) async fn write(
    State(gateway): State<Arc<Gateway>>,
    Extension(visitor): Extension<Visitor>,
    Path(key): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let example = r#"{"value": "…"}, and optionally "ttl_ms": 5000 or "lease": 7, and "fence": "LOCK:TOKEN""#;
    let PutBody { value, ttl_ms, lease, if_absent, if_version, if_value, fence, .. } = match parse(&body, example) {
        Ok(body) => body,
        Err(error) => return bad_request("PUT", &error),
    };
    if ttl_ms == Some(0) || lease == Some(0) || ttl_ms.is_some() && lease.is_some() {
        return bad_request("PUT", "give `ttl_ms`, in milliseconds, or `lease`, a lease's ID: not both, and not 0");
    }
    let condition = match conditions::of_write(&headers, if_absent, if_version, if_value) {
        Ok(condition) => condition,
        Err(error) => return bad_request("PUT", &error),
    };
    let value = match value.map(to_store) {
        None => return bad_request("PUT", "Value is missing"),
        Some(Err(error)) => return bad_request("PUT", &error),
        Some(Ok(value)) => value,
    };
    if key.len() > KEY_BYTES_MAX {
        return bad_request("PUT", "Key is too long");
    }
    let is_conditional = condition != Condition::None;
    let put = v1::Put {
        key: key.into(),
        value,
        condition: is_conditional.then(|| condition.into()),
        request: Some(gateway.request_id()),
        fence,
        ttl_ms: ttl_ms.unwrap_or_default(),
        lease: lease.unwrap_or_default(),
    };
    let response = gateway.call(&visitor, Operation::Put(put)).await;
    match &response.result {
        Some(Outcome::Written(written)) => {
            let (status, message) = match written.replaced {
                true => (StatusCode::OK, "Updated successfully"),
                false => (StatusCode::CREATED, "Added successfully"),
            };
            let body = json!({ "message": message, "replaced": written.replaced, "version": written.version });
            gateway.answer(status, body, &response)
        }
        // The condition needs a value.
        Some(Outcome::NotFound(_)) if is_conditional => gateway.condition_failed("PUT", None, &response),
        _ => gateway.failure("PUT", &response),
    }
}

pub(super) async fn read(
    State(gateway): State<Arc<Gateway>>,
    Extension(visitor): Extension<Visitor>,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> Response {
    if headers.contains_key(header::IF_MATCH) {
        return bad_request("GET", "a GET takes no If-Match; compare the `version` of the answer");
    }
    let response = gateway.call(&visitor, Operation::Get(v1::Get { key: key.into() })).await;
    match &response.result {
        Some(Outcome::Found(found)) if is_known(&headers, found.version) => {
            (StatusCode::NOT_MODIFIED, [(header::ETAG, etag(found.version))]).into_response()
        }
        Some(Outcome::Found(found)) => {
            let mut body = json!({
                "doesExist": true,
                "message": "Retrieved successfully",
                "version": found.version,
            });
            match client::json::from_bytes(&found.value) {
                Value::Object(mut encoded) => {
                    body["value"] = encoded.remove("base64").unwrap_or_default();
                    body["encoding"] = "base64".into();
                }
                text => body["value"] = text,
            }
            let answer = gateway.answer(StatusCode::OK, body, &response);
            ([(header::ETAG, etag(found.version))], answer).into_response()
        }
        _ => gateway.failure("GET", &response),
    }
}

pub(super) async fn delete(
    State(gateway): State<Arc<Gateway>>,
    Extension(visitor): Extension<Visitor>,
    Path(key): Path<String>,
    headers: HeaderMap,
    body: Bytes,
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
    let condition = is_conditional.then(|| condition.into());
    let delete = v1::Delete { key: key.into(), condition, request: Some(gateway.request_id()), fence };
    let response = gateway.call(&visitor, Operation::Delete(delete)).await;
    match &response.result {
        Some(Outcome::Written(written)) => {
            let body = json!({ "doesExist": true, "message": "Deleted successfully", "version": written.version });
            gateway.answer(StatusCode::OK, body, &response)
        }
        Some(Outcome::NotFound(_)) if is_conditional => gateway.condition_failed("DELETE", None, &response),
        _ => gateway.failure("DELETE", &response),
    }
}
