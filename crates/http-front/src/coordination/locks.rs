//! `/kvs/locks/{name}`: takes, shows and releases a lock. An election is a lock with a value.
//!
//! If a caller closes its connection, its handler is dropped, and the library gives up its place in the queue.

use super::{holder, too_many, ttl_of, valid_ms};
use crate::answer::{answer, bad_request, refusal};
use crate::gateway::{Gateway, TextBody, client_failure};
use crate::input::parse;
use axum::extract::{Extension, Path, Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{Response, Result};
use bytes::Bytes;
use client::json::JsonValue;
use client::{Coordination, Error, HeldLock, LockRequest};
use daemon::connections::ConnectionHandle;
use daemon::gate::Principal;
use serde::Deserialize;
use serde_json::json;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use types::limits::{LOCK_NAME_BYTES_MAX, LOCK_VALUE_BYTES_MAX};
use types::{ErrorCode, FencingToken, LeaseId, ProtocolLevel};

/// The name of a holder that gives none. It must be the same at all nodes, so that a repeated request is recognized.
const HOLDER_DEFAULT: &str = "http";
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);
/// A request that waits longer counts like a watch, so that waiting clients can't take all connections.
const SHORT_WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TakeBody {
    lease: Option<NonZeroU64>,
    /// Instead of `lease`: the lock gets a new one.
    ttl_ms: Option<u64>,
    #[serde(default)]
    wait_ms: u64,
    holder: Option<String>,
    value: Option<JsonValue>,
}

enum WithLease {
    Given(LeaseId),
    New(Duration),
}

struct Taken {
    lock: HeldLock,
    lease: LeaseId,
    ttl: Duration,
    valid_until: Option<Instant>,
}

fn request_in(body: &[u8]) -> Result<(WithLease, LockRequest), String> {
    let example = r#"{"lease": 7} or {"ttl_ms": 10000}, and optionally "wait_ms", "holder" and "value""#;
    let TakeBody { lease, ttl_ms, wait_ms, holder, value } = parse(body, example)?;
    let lease = match (lease, ttl_ms) {
        (Some(lease), None) => WithLease::Given(LeaseId(lease.get())),
        (None, Some(ttl_ms)) => WithLease::New(ttl_of(ttl_ms)?),
        _ => return Err("give either `lease`, or `ttl_ms` for a new one".to_owned()),
    };
    let (wait, value) = (Duration::from_millis(wait_ms), value.map(|JsonValue(bytes)| bytes).unwrap_or_default());
    if wait > WAIT_MAX {
        return Err(format!("`wait_ms` is {wait_ms}; a request waits for at most a day"));
    }
    if value.len() > LOCK_VALUE_BYTES_MAX {
        return Err(format!("`value` has {} bytes, the limit is {LOCK_VALUE_BYTES_MAX}", value.len()));
    }
    let holder = holder.unwrap_or_else(|| HOLDER_DEFAULT.to_owned());
    if !(1..=LOCK_NAME_BYTES_MAX).contains(&holder.len()) || holder.chars().any(char::is_control) {
        return Err(format!("`holder` must have 1 to {LOCK_NAME_BYTES_MAX} bytes and no control characters"));
    }
    Ok((lease, LockRequest { value, wait: Some(wait), ..LockRequest::new(holder) }))
}

async fn acquire(
    coordination: &Coordination,
    name: &str,
    lease: WithLease,
    request: LockRequest,
) -> Result<Taken, Error> {
    Ok(match lease {
        WithLease::Given(lease) => {
            let (lock, renewed) = coordination.lock_for(name, lease, request).await?;
            Taken { lock, lease, ttl: renewed.ttl, valid_until: Some(renewed.valid_until()) }
        }
        WithLease::New(ttl) => {
            let (mut lease, lock) = coordination.lock_with_lease(name, ttl, request).await?;
            lease.detach();
            Taken { lock, lease: lease.id(), ttl, valid_until: lease.valid_until() }
        }
    })
}

pub(crate) async fn take(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    Extension(connection): Extension<ConnectionHandle>,
    Path(name): Path<String>,
    Query(Nothing {}): Query<Nothing>,
    headers: HeaderMap,
    TextBody(body): TextBody,
) -> Result<Response> {
    let arrived = Instant::now();
    let (lease, request) = request_in(&body).map_err(|error| bad_request("PUT", &error))?;
    refuse_conditions("PUT", &headers)?;
    // Viewleaders of 0.7 let all holders with one name share a lock.
    if gateway.status()?.view.level < ProtocolLevel::V0_8 {
        let error = "a lock over HTTP needs protocol level 0.8; upgrade all servers, see dhtctl status";
        return Ok(refusal(StatusCode::FORBIDDEN, "PUT", error));
    }
    let coordination = gateway.coordination("PUT", &principal).await?;
    let may_wait_long = request.wait > Some(SHORT_WAIT_MAX);
    let mut taking = Box::pin(acquire(&coordination, &name, lease, request));
    match timeout(SHORT_WAIT_MAX, &mut taking).await {
        Ok(taken) => Ok(answer_of(taken, arrived)),
        Err(_) if !may_wait_long => Ok(answer_of(taking.await, arrived)),
        Err(_) => {
            let _place = gateway.long_requests.clone().try_acquire_owned().map_err(|_| too_many("PUT"))?;
            connection.leave_place();
            let mut response = answer_of(taking.await, arrived);
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            Ok(response)
        }
    }
}

fn answer_of(taken: Result<Taken, Error>, arrived: Instant) -> Response {
    let conflict = |error: String, holder: Option<&str>| {
        answer(StatusCode::CONFLICT, json!({ "error": error, "message": "Error in PUT", "holder": holder }))
    };
    match taken {
        Ok(Taken { lock: HeldLock { name, client, token }, lease, ttl, valid_until }) => {
            let body = json!({
                "holder": client,
                "token": token.0,
                "fence": format!("{name}:{}", token.0),
                "lease": lease.0,
                "ttl_ms": ttl.as_millis() as u64,
                "valid_ms": valid_ms(arrived, valid_until),
            });
            answer(StatusCode::OK, body)
        }
        Err(Error::Held { holder }) => {
            conflict(format!("the lock is held by {holder}; try again, or give a longer `wait_ms`"), Some(&holder))
        }
        Err(Error::NotDone { code: ErrorCode::Conflict, .. }) => {
            conflict("a later request with this lease waits for the lock instead".to_owned(), None)
        }
        Err(error) => client_failure("PUT", &error),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Nothing {}

pub(crate) async fn show(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    Query(Nothing {}): Query<Nothing>,
) -> Result<Response> {
    let coordination = gateway.coordination("GET", &principal).await?;
    let status = coordination.lock_status(&name).await.map_err(|error| client_failure("GET", &error))?;
    let status = status.ok_or_else(|| refusal(StatusCode::NOT_FOUND, "GET", "the lock is free"))?;
    let mut body = holder(&status);
    body["waiting"] = status.waiting_count.into();
    Ok(answer(StatusCode::OK, body))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Released {
    token: NonZeroU64,
}

pub(crate) async fn release(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    Path(name): Path<String>,
    Query(Released { token }): Query<Released>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response> {
    refuse_conditions("DELETE", &headers)?;
    if !body.is_empty() {
        return Ok(bad_request("DELETE", "this takes no body; give ?token=N"));
    }
    let coordination = gateway.coordination("DELETE", &principal).await?;
    let was_held = coordination.release_grant(&name, HOLDER_DEFAULT, FencingToken(token.get())).await;
    Ok(answer(StatusCode::OK, json!({ "was_held": was_held.map_err(|error| client_failure("DELETE", &error))? })))
}

#[allow(clippy::result_large_err, reason = "handlers return it at once")]
fn refuse_conditions(method: &str, headers: &HeaderMap) -> Result<()> {
    match crate::conditions::of_write(headers, false, None, None) {
        Ok(types::Condition::None) => Ok(()),
        _ => Err(bad_request(method, "a lock takes no `If-Match` or `If-None-Match`; leave the header out").into()),
    }
}
