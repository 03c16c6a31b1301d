//! `GET /kvs/watch?key=K` or `?prefix=P`: changes as server-sent events, as browsers read them with `EventSource`.
//!
//! Each event is a JSON object in the words of `dhtctl watch --output json`. Events that are ready together leave together, and
//! the last of them has an ID: see [`event_id`]. A client that sends it as `Last-Event-ID` gets everything after it, also from
//! another node. A browser can't set that header, so its first request has a `cursor` in the URL.
//!
//! Changes are not kept for ever. If some are lost, the watch starts again with the current values (`with_current`), or says
//! so and ends. A client that does not read is cut off, and can continue later.

mod burst;
mod event_id;
mod event_stream;
mod feed;

pub(super) use burst::{Burst, events};
pub(super) use event_stream::{ALIVE_EVERY, Watches};

use super::answer::{bad_request, refusal};
use super::coordination::holders;
use super::gateway::Gateway;
use super::principals::denial;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use burst::EVENT_STREAM;
use bytes::Bytes;
use client::{Error, WatchTarget};
use daemon::connections::ConnectionHandle;
use daemon::gate::Principal;
use event_id::Watched;
use event_stream::EventStream;
use serde::Deserialize;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use types::access::Action;

/// When a browser should ask again.
const RETRY_MS: u32 = 1000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Wanted {
    key: Option<String>,
    prefix: Option<String>,
    lock: Option<String>,
    /// Begin after this one, unless the request has a `Last-Event-ID`.
    cursor: Option<String>,
    /// Begin with the current values.
    #[serde(default)]
    with_current: bool,
}

pub(super) async fn watch(
    State(gateway): State<Arc<Gateway>>,
    Extension(all): Extension<Arc<Watches>>,
    Extension(principal): Extension<Principal>,
    Extension(connection): Extension<ConnectionHandle>,
    wanted: Result<Query<Wanted>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let mut response = match wanted {
        Ok(Query(Wanted { lock: Some(name), key: None, prefix: None, cursor: None, .. })) => {
            holders::observe(&gateway, &principal, &connection, &name).await.unwrap_or_else(|refusal| refusal)
        }
        wanted => begin(&gateway, all, principal, connection, wanted, &headers).await,
    };
    if response.status() == StatusCode::OK {
        // The connection has no place for further requests.
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    let is_temporary = [StatusCode::SERVICE_UNAVAILABLE, StatusCode::TOO_MANY_REQUESTS].contains(&response.status());
    let accepted = headers.get(header::ACCEPT).and_then(|accepted| accepted.to_str().ok());
    if is_temporary && accepted.is_some_and(|accepted| accepted.contains(EVENT_STREAM)) {
        // An `EventSource` gives up for good after any status but 200, and connects again after a stream has ended. An empty
        // line would make it forget its last ID.
        return events(format!(": {}\nretry: {RETRY_MS}\n", response.status()).into());
    }
    response
}

async fn begin(
    gateway: &Gateway,
    all: Arc<Watches>,
    mut principal: Principal,
    connection: ConnectionHandle,
    wanted: Result<Query<Wanted>, QueryRejection>,
    headers: &HeaderMap,
) -> Response {
    const USAGE: &str = "give ?key=K or ?prefix=P, and optionally &with_current=true and &cursor=C; or give ?lock=NAME";
    let Wanted { key, prefix, lock, cursor, with_current } = match wanted {
        Ok(Query(wanted)) => wanted,
        Err(rejection) => return bad_request("GET", &format!("{}; {USAGE}", rejection.body_text())),
    };
    let target = match (key, prefix, lock) {
        (Some(key), None, None) => WatchTarget::Key(key.into()),
        (None, Some(prefix), None) => WatchTarget::Prefix(prefix.into()),
        _ => return bad_request("GET", USAGE),
    };
    let view = match gateway.status() {
        Ok(status) => status.view,
        Err(not_accepted) => return not_accepted.into_response(),
    };
    // Checked here, too: the node may watch more than its principals.
    let names = target.names().clone();
    let read_too = if with_current { principal.check(&Action::Read(&names)) } else { Ok(()) };
    if let Err(denied) = principal.check(&Action::Watch(&names)).and(read_too) {
        return denial("GET", &denied);
    }
    let checked = if target == WatchTarget::Prefix(Bytes::new()) { Ok(()) } else { dispatcher::check_key(&names) };
    if let Err(error) = checked {
        return bad_request("GET", &error.to_string());
    }
    if !view.has_map() {
        return refusal(
            StatusCode::SERVICE_UNAVAILABLE,
            "GET",
            "no partitions are assigned yet; start more storage nodes",
        );
    }
    let watched = Watched::of(&target, &view);
    // Without this, a browser would connect again and again.
    if let Some(Err(Error::Invalid(why))) = cursor.as_deref().map(|cursor| watched.fitted(&target, cursor)) {
        return bad_request("GET", &format!("`cursor`: {why}"));
    }
    let Ok(place) = gateway.long_requests.clone().try_acquire_owned() else {
        let error = "too many watches at this node; use another one, or the client library";
        return refusal(StatusCode::TOO_MANY_REQUESTS, "GET", error);
    };
    connection.leave_place();
    let last_id = headers.get("last-event-id").filter(|id| !id.is_empty());
    let last_id = last_id.map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned()).or(cursor);
    let (body, bursts) = mpsc::channel(1);
    let sent_at = Instant::now();
    let stream =
        EventStream { all, principal: principal.clone(), target, watched, with_current, body, connection, sent_at };
    tokio::spawn(async move {
        let watching = Action::Watch(&names);
        tokio::select! {
            biased;
            () = principal.until_denied(&watching) => {}
            () = stream.run(last_id) => {}
        }
        drop(place);
    });
    events(Body::from_stream(ReceiverStream::new(bursts).map(Ok::<Bytes, Infallible>)))
}
