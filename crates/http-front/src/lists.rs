//! `GET /kvs/list`: the keys of a range with their values, as they were at one instant (P75, lists). With `page`, any number of them, as
//! the pages of one snapshot (P96).

use super::answer::{bad_request, refusal};
use super::gateway::{Gateway, client_failure};
use super::input::Listed;
use super::turns;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response, Result};
use client::json::from_bytes;
use client::ranges::{NextPage, RangeReader};
use client::{Error, ListOptions, Listing, ScanItem};
use daemon::gate::Principal;
use dispatcher::memory::{CALLS, SMALL_BYTES};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use types::ErrorCode;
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
        let usage =
            "give ?prefix=P, and optionally &after=K&before=K&limit=N&descending=true&keys_only=true&page=first";
        bad_request("GET", &format!("{}; {usage}", rejection.body_text()))
    })?;
    let reader = gateway.range_reader("GET", &principal, &[Action::Read(listed.prefix.as_bytes())])?;
    // The semaphore is never closed.
    let _permit = gateway.snapshots.acquire().await;
    let (listing, next) = match listed.page.as_deref() {
        None => (reader.list(&options(&listed)).await.map_err(|error| client_failure("GET", &for_http(error)))?, None),
        Some(page) => Box::pin(read_page(&reader, &listed, page)).await?,
    };
    let mut head = format!(r#""cursor":"{}""#, listing.cursor);
    if let Some(next) = next {
        head += &format!(r#","next":"{next}""#);
    }
    // The finished answer is counted by `memory::bound`.
    let _memory = match listing.items.iter().map(bytes_of).sum() {
        0..SMALL_BYTES => None,
        bytes => Some(tokio::time::timeout(MEMORY_WAIT_MAX, CALLS.reserve(bytes)).await.map_err(|_| {
            let error = "the node has no memory left for this list; give a smaller limit, or try again later";
            refusal(StatusCode::TOO_MANY_REQUESTS, "GET", error)
        })?),
    };
    let body = to_json(listing.items, listed.keys_only, &head).await;
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

async fn read_page(reader: &RangeReader, listed: &Listed, page: &str) -> Result<(Listing, Option<NextPage>), Response> {
    let read =
        async { reader.page_of_snapshot(&options(listed), (page != "first").then(|| page.parse()).transpose()?).await };
    read.await.map_err(|error| match error {
        Error::NotDone { code: ErrorCode::SnapshotLost, .. } => {
            let why = "the snapshot has ended: after its last page, 30 seconds without a request, a failover or a lack of memory";
            refusal(StatusCode::GONE, "GET", &format!("{why}; begin again with page=first"))
        }
        error => client_failure("GET", &error),
    })
}

fn options(Listed { prefix, after, before, limit, descending, keys_only, .. }: &Listed) -> ListOptions {
    let options =
        ListOptions::of(prefix.clone().into(), [after, before].map(|key| key.clone().into()), *limit, *descending);
    if *keys_only { options.keys_only() } else { options }
}

/// The library's advice names a call that has another name here.
fn for_http(mut error: Error) -> Error {
    if let Error::Invalid(message) | Error::NotDone { message, .. } = &mut error {
        *message = message
            .replace("give a limit and continue after the last key, or use scan", "add page=first")
            .replace("use scan", "use GET /kvs/keys");
    }
    error
}

fn bytes_of(item: &ScanItem) -> usize {
    ITEM_BYTES + item.key.len() + item.value.len()
}

/// Converts one item after the other, so that a long list takes [turns]. `head` has the fields before them.
async fn to_json(items: Vec<ScanItem>, keys_only: bool, head: &str) -> String {
    let mut text = format!(r#"{{"causal-context":{{}},"message":"Keys listed successfully",{head},"items":["#);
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
