//! `/kvs/leases`: grants, renews, shows and revokes a lease.

use super::{ttl_of, valid_ms};
use crate::answer::{answer, bad_request, refusal};
use crate::gateway::{Gateway, TextBody, client_failure};
use crate::input::parse;
use axum::extract::{Extension, Path, State};
use axum::http::{Method, StatusCode};
use axum::response::{Response, Result};
use client::Error;
use daemon::gate::Principal;
use serde::Deserialize;
use serde_json::json;
use std::num::NonZeroU64;
use std::sync::Arc;
use tokio::time::Instant;
use types::LeaseId;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GrantBody {
    ttl_ms: u64,
}

pub(crate) async fn grant(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    TextBody(body): TextBody,
) -> Result<Response> {
    let arrived = Instant::now();
    let ttl = parse(&body, r#"{"ttl_ms": 10000}"#).and_then(|GrantBody { ttl_ms }| ttl_of(ttl_ms));
    let ttl = ttl.map_err(|error| bad_request("POST", &error))?;
    let coordination = gateway.coordination("POST", &principal).await?;
    let mut lease = coordination.grant(ttl).await.map_err(|error| client_failure("POST", &error))?;
    lease.detach();
    let valid_ms = valid_ms(arrived, lease.valid_until());
    Ok(answer(
        StatusCode::CREATED,
        json!({ "lease": lease.id().0, "ttl_ms": ttl.as_millis() as u64, "valid_ms": valid_ms }),
    ))
}

/// PUT renews the lease, GET shows it, and DELETE revokes it.
pub(crate) async fn serve(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    Path(id): Path<String>,
    method: Method,
    TextBody(body): TextBody,
) -> Result<Response> {
    let (arrived, name) = (Instant::now(), method.as_str());
    let no_id = |_| {
        bad_request(name, &format!("the `lease` in the path is {id:?}; give the number that its grant has answered"))
    };
    let lease = LeaseId(id.parse::<NonZeroU64>().map_err(no_id)?.get());
    if !matches!(body.trim_ascii(), b"" | b"{}") {
        return Ok(bad_request(name, "this takes no body; a lease keeps the `ttl_ms` of its grant"));
    }
    let coordination = gateway.coordination(name, &principal).await?;
    let body = match method {
        Method::PUT => coordination.renew(lease).await.map(|renewed| {
            let valid_ms = valid_ms(arrived, Some(renewed.valid_until()));
            Some(json!({ "lease": lease.0, "ttl_ms": renewed.ttl.as_millis() as u64, "valid_ms": valid_ms }))
        }),
        Method::DELETE => coordination.revoke(lease).await.map(|existed| Some(json!({ "existed": existed }))),
        _ => coordination.lease(lease).await.map(|status| {
            let status = status?;
            let [ttl_ms, remaining_ms] = [status.ttl, status.remaining].map(|time| time.as_millis() as u64);
            Some(json!({ "lease": lease.0, "ttl_ms": ttl_ms, "remaining_ms": remaining_ms, "locks": status.locks }))
        }),
    };
    Ok(match body {
        Ok(Some(body)) => answer(StatusCode::OK, body),
        Ok(None) | Err(Error::LeaseGone { .. }) => {
            refusal(StatusCode::NOT_FOUND, name, &types::expiry::lease_has_ended(lease))
        }
        Err(error) => client_failure(name, &error),
    })
}
