//! Counts and deletes all keys with a prefix.

use super::answer::{answer, bad_request};
use super::gateway::{Gateway, PATIENCE, client_failure};
use axum::extract::{Extension, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{Response, Result};
use bytes::Bytes;
use daemon::gate::Principal;
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;
use types::access::Action;
use types::{ErrorCode, namespaces};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Counted {
    #[serde(default)]
    prefix: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Deleted {
    #[serde(default)]
    prefix: String,
    /// An empty prefix is more often an unset variable.
    #[serde(default)]
    all: bool,
    #[serde(default)]
    dry_run: bool,
}

pub(super) async fn count(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    Query(Counted { prefix }): Query<Counted>,
) -> Result<Response> {
    let _permit = gateway.listings.acquire().await;
    let reader = gateway.range_reader("GET", &principal, &[Action::Read(prefix.as_bytes())])?;
    let count = reader.count(prefix.into()).await.map_err(|error| client_failure("GET", &error))?;
    Ok(answer(StatusCode::OK, json!({ "message": "Keys counted successfully", "count": count })))
}

pub(super) async fn delete(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    Query(Deleted { prefix, all, dry_run }): Query<Deleted>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response> {
    if prefix.is_empty() != all || !body.is_empty() || headers.contains_key(header::IF_MATCH) {
        let error = "give either ?prefix=P or ?all=true, optionally &dry_run=true, and no body or condition";
        return Ok(bad_request("DELETE", error));
    }
    if namespaces::are_named_by(prefix.as_bytes()) {
        principal.log_denial(namespaces::READ_ONLY);
        let refused = client::Error::NotDone { code: ErrorCode::Refused, message: namespaces::READ_ONLY.to_owned() };
        return Ok(client_failure("DELETE", &refused));
    }
    let _permit = gateway.listings.acquire().await;
    let actions = [Action::Read(prefix.as_bytes()), Action::Write(prefix.as_bytes())];
    let reader = gateway.range_reader("DELETE", &principal, &actions)?;
    let delete_keys = |deletes| gateway.dispatcher.delete_keys(&principal, deletes, PATIENCE);
    let (message, count) = match dry_run {
        true => ("Nothing was deleted, because this is a dry run", reader.count(prefix.into()).await),
        false => ("Deleted successfully", reader.delete_prefix(prefix.into(), delete_keys).await),
    };
    let count = count.map_err(|error| client_failure("DELETE", &error))?;
    Ok(answer(StatusCode::OK, json!({ "message": message, "count": count })))
}
