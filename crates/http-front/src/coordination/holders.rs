//! `GET /kvs/watch?lock=NAME`: the holder of a lock as server-sent events, now and after each change.
//!
//! The events have no IDs: a client that connects again gets the present holder.

use super::{holder, too_many};
use crate::answer::refusal;
use crate::gateway::{Gateway, PATIENCE, client_failure};
use crate::watch::{ALIVE_EVERY, Burst, events};
use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use client::LockStatus;
use daemon::connections::ConnectionHandle;
use daemon::gate::Principal;
use futures::{StreamExt, stream};
use serde_json::json;
use std::convert::Infallible;
use tokio::time::timeout;

pub(crate) async fn observe(
    gateway: &Gateway,
    principal: &Principal,
    connection: &ConnectionHandle,
    name: &str,
) -> Result<Response, Response> {
    let place = gateway.long_requests.clone().try_acquire_owned().map_err(|_| too_many("GET"))?;
    let failure = |error| client_failure("GET", &error);
    let mut observer = gateway.coordination("GET", principal).await?.observe(name).await.map_err(failure)?;
    let no_leader = |_| refusal(StatusCode::SERVICE_UNAVAILABLE, "GET", "no viewleader leads; see dhtctl status");
    let status = timeout(PATIENCE.retries, observer.next()).await.map_err(no_leader)?.map_err(failure)?;
    let first = event_of(status.as_ref());
    connection.leave_place();
    let later = stream::unfold(Some((observer, place)), async |open| {
        let (mut observer, place) = open?;
        let text = match timeout(ALIVE_EVERY, observer.next()).await {
            Ok(Ok(status)) => event_of(status.as_ref()),
            Err(_quiet) => Bytes::from_static(b":\n\n"),
            Ok(Err(error)) => {
                return Some((Burst::of(&json!({ "event": "ended", "error": error.to_string() })).end(None), None));
            }
        };
        Some((text, Some((observer, place))))
    });
    Ok(events(Body::from_stream(stream::iter([first]).chain(later).map(Ok::<Bytes, Infallible>))))
}

fn event_of(status: Option<&LockStatus>) -> Bytes {
    let mut event = status.map_or_else(|| json!({}), holder);
    event["event"] = if status.is_some() { "held" } else { "free" }.into();
    Burst::of(&event).end(None)
}
