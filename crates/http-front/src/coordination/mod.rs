//! Leases, locks and elections. The client library does the work, on behalf of the request's user.
//!
//! A node keeps nothing between two requests, so each may go to another one. The caller renews its lease itself.

pub(super) mod holders;
pub(super) mod leases;
pub(super) mod locks;

use super::answer::refusal;
use super::gateway::{Gateway, client_failure};
use axum::response::Response;
use client::{Coordination, LockStatus};
use daemon::gate::Principal;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;
use types::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};

/// The caller's clock may be slower than this node's, by at most one part in so many.
const DRIFT_PARTS: u32 = 1_000;

impl Gateway {
    async fn coordination(&self, method: &str, principal: &Principal) -> Result<Coordination, Response> {
        self.dispatcher.cluster.coordination(principal.sender()).await.map_err(|error| client_failure(method, &error))
    }
}

/// `valid_ms`: how long after it has sent its request the caller may believe in its lease. That stays true however late the answer arrives.
fn valid_ms(arrived: Instant, valid_until: Option<Instant>) -> u64 {
    let valid = valid_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(arrived));
    valid.saturating_sub(arrived.elapsed() / DRIFT_PARTS).as_millis() as u64
}

fn ttl_of(ttl_ms: u64) -> Result<Duration, String> {
    let ttl = Duration::from_millis(ttl_ms);
    let wrong = || format!("`ttl_ms` is {ttl_ms}; a lease lasts from 1000 ms to a day");
    (LEASE_TTL_MIN..=LEASE_TTL_MAX).contains(&ttl).then_some(ttl).ok_or_else(wrong)
}

fn holder(status: &LockStatus) -> Value {
    json!({
        "holder": status.client,
        "token": status.token.0,
        "lease": status.lease.map(|lease| lease.0),
        "value": client::json::from_bytes(&status.value),
    })
}

/// For a request that would keep its connection for long.
fn too_many(method: &str) -> Response {
    let error = "too many watches and waits for locks at this node; use another one, or the client library";
    refusal(axum::http::StatusCode::TOO_MANY_REQUESTS, method, error)
}
