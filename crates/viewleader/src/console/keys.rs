//! The console's list of keys. The viewleader reads them from the storage nodes, with the principal's permissions.

use super::origins;
use crate::services::LeadersService;
use axum::extract::{Extension, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use client::json::{JsonKey, from_bytes};
use client::{Client, Error, Options, ScanOptions};
use daemon::gate::Principal;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::Semaphore;
use types::access::Action;

const PAGE_KEYS: usize = 50;
const SCAN_BYTES_MAX: usize = 4 << 20;
/// The most requests that run at the same time. Each opens connections to all nodes.
const REQUESTS_MAX: usize = 2;

type Refusal = (StatusCode, String);

/// The query of a request. `key` and `after` are keys in JSON, in the form that answers use.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    #[serde(default)]
    prefix: String,
    after: Option<String>,
    key: Option<String>,
}

pub(super) fn router<S>(service: LeadersService) -> Router<S> {
    Router::new().route("/console/keys", get(browse)).with_state((service, Arc::new(Semaphore::new(REQUESTS_MAX))))
}

async fn browse(
    State((service, permits)): State<(LeadersService, Arc<Semaphore>)>,
    Extension(principal): Extension<Principal>,
    Query(wanted): Query<Wanted>,
    headers: HeaderMap,
) -> Result<Response, Refusal> {
    let origin = origins::reader(&headers, &origins::http_addresses(&service));
    let origin = origin.map_err(|why| (StatusCode::FORBIDDEN, why.to_owned()))?;
    let found = find(&service, &permits, principal, wanted).await;
    let headers = [(header::CACHE_CONTROL, "no-store"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    // The page shows refusals too.
    Ok(origins::allow(origin, (headers, found.map(Json)).into_response()))
}

async fn find(
    service: &LeadersService,
    permits: &Semaphore,
    mut principal: Principal,
    Wanted { prefix, after, key }: Wanted,
) -> Result<Value, Refusal> {
    let (prefix, after, key) = (Bytes::from(prefix), parse_key(after.as_deref())?, parse_key(key.as_deref())?);
    let allowed = principal.check(&Action::Read(key.as_ref().unwrap_or(&prefix)));
    allowed.map_err(|denied| (StatusCode::FORBIDDEN, denied.to_string()))?;
    let _permit = permits.acquire().await;
    let read = async {
        let leaders = service.as_client()?.on_behalf_of(principal.sender());
        let client = Client::connect_through(leaders, Options::default()).await?;
        match key {
            Some(key) => describe(&client, key).await,
            None => list(&client.hiding_namespaces(), prefix, after.unwrap_or_default()).await,
        }
    };
    read.await.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}

fn parse_key(json: Option<&str>) -> Result<Option<Bytes>, Refusal> {
    let key = json.map(|json| serde_json::from_str(json).map(|JsonKey(key)| key)).transpose();
    key.map_err(|error| (StatusCode::BAD_REQUEST, format!("write a key as JSON: {error}")))
}

async fn describe(client: &Client, key: Bytes) -> Result<Value, Error> {
    let (Some(found), Some(ttl)) = (client.get(key.clone()).await?, client.ttl(key).await?) else {
        return Ok(json!({ "value": null }));
    };
    let mut answer = client::json::ttl(ttl);
    answer["value"] = from_bytes(&found.value);
    // As text, because a browser rounds long numbers.
    answer["version"] = found.version.0.to_string().into();
    if let Ok(fields) = types::hash::decode(&found.value) {
        answer["fields"] =
            fields.into_iter().map(|(name, value)| json!([from_bytes(name), from_bytes(value)])).collect();
    }
    Ok(answer)
}

async fn list(client: &Client, prefix: Bytes, after: Bytes) -> Result<Value, Error> {
    let (limit, memory_bytes_max) = (Some(PAGE_KEYS as u64 + 1), SCAN_BYTES_MAX);
    let mut scan = client.clone().loose().scan(ScanOptions {
        prefix,
        after,
        limit,
        keys_only: true,
        with_lifetimes: false,
        memory_bytes_max,
    });
    let mut keys = Vec::new();
    while let Some(item) = scan.next().await? {
        keys.push(from_bytes(&item.key));
    }
    Ok(json!({ "more": keys.len() > PAGE_KEYS, "keys": keys[..keys.len().min(PAGE_KEYS)] }))
}
