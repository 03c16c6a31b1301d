//! `GET /kvs/list`: the keys of a range with their values, as they were at one instant (P75, lists).

use super::answer::{bad_request, refusal};
use super::gateway::{Gateway, client_failure};
use super::input::Listed;
use super::turns;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response, Result};
use client::json::from_bytes;
use client::{Error, ListOptions, ScanItem};
use daemon::gate::Principal;
use dispatcher::memory::{CALLS, SMALL_BYTES};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use types::access::Action;

/// Approximate bytes of an item in JSON, besides its key and value.
const ITEM_BYTES: usize = 48;
/// How long a large answer waits until clients have read earlier ones.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(5);

pub(super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    listed: Result<Query<Listed>, QueryRejection>,
) -> Result<Response> {
    let Query(listed) = listed.map_err(|rejection| {
        let usage = "give ?prefix=P, and optionally &after=K&before=K&limit=N&descending=true&keys_only=true";
        bad_request("GET", &format!("{}; {usage}", rejection.body_text()))
    })?;
    let reader = gateway.range_reader("GET", &principal, &[Action::Read(listed.prefix.as_bytes())])?;
    // The semaphore is never closed.
    let _permit = gateway.snapshots.acquire().await;
    let listing = reader.list(&options(&listed)).await;
    let listing = listing.map_err(|error| client_failure("GET", &for_http(error)))?;
    let cursor = listing.cursor.to_string();
    // The finished answer is counted by `memory::bound`.
    let _memory = match listing.items.iter().map(bytes_of).sum() {
        0..SMALL_BYTES => None,
        bytes => Some(tokio::time::timeout(MEMORY_WAIT_MAX, CALLS.reserve(bytes)).await.map_err(|_| {
            let error = "the node has no memory left for this list; give a smaller limit, or try again later";
            refusal(StatusCode::TOO_MANY_REQUESTS, "GET", error)
        })?),
    };
    let body = to_json(listing.items, listed.keys_only, &cursor).await;
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

fn options(Listed { prefix, after, before, limit, descending, keys_only }: &Listed) -> ListOptions {
    let mut options = ListOptions::prefix(prefix.clone()).after(after.clone());
    if !before.is_empty() {
        options = options.before(before.clone());
    }
    if let Some(limit) = limit {
        options = options.limit(*limit);
    }
    if *descending {
        options = options.descending();
    }
    if *keys_only { options.keys_only() } else { options }
}

/// The library's advice names a call that has another name here.
fn for_http(mut error: Error) -> Error {
    if let Error::Invalid(message) | Error::NotDone { message, .. } = &mut error {
        *message = message.replace("use scan", "use GET /kvs/keys");
    }
    error
}

fn bytes_of(item: &ScanItem) -> usize {
    ITEM_BYTES + item.key.len() + item.value.len()
}

/// Converts one item after the other, so that a long list takes [turns].
async fn to_json(items: Vec<ScanItem>, keys_only: bool, cursor: &str) -> String {
    let mut text =
        format!(r#"{{"causal-context":{{}},"message":"Keys listed successfully","cursor":{},"items":["#, json!(cursor));
    let mut since_turn = 0;
    for (index, item) in items.into_iter().enumerate() {
        since_turn += bytes_of(&item);
        if since_turn >= SMALL_BYTES {
            turns::wait(std::mem::take(&mut since_turn)).await;
        }
        let mut object = json!({ "key": from_bytes(&item.key), "version": item.version.0 });
        if !keys_only {
            object["value"] = from_bytes(&item.value);
        }
        text += if index == 0 { "" } else { "," };
        text += &object.to_string();
    }
    text + "]}"
}
