//! Lists the first keys with a prefix, in order, for scripts without a client library.
//!
//! Answers are small and made in memory: of the first keys of every partition, the first ones overall are kept. Each answer
//! shows one instant. The client library scans more.
//!
//! An answer can have fewer keys than `limit`, because its bytes are limited, too. If it says `"more": true`, repeat the request
//! with `&cursor=` and the answer's `cursor` for the keys after it.

use super::answer::{answer, bad_request};
use super::gateway::{Gateway, client_failure};
use super::input::{Wanted, cursor_of, key_of};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use daemon::gate::Principal;
use serde_json::{Value, json};
use std::sync::Arc;
use types::access::Action;
use types::limits::KEY_BYTES_MAX;

const LIMIT_DEFAULT: usize = 1_000;
const LIMIT_MAX: usize = 4_096;
/// Bytes of all keys in an answer, about.
const BYTES_MAX: usize = 1 << 20;

pub(super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    wanted: Result<Query<Wanted>, QueryRejection>,
) -> axum::response::Result<Response> {
    let Wanted { prefix, limit, cursor } = match wanted {
        Ok(Query(wanted)) => wanted,
        Err(rejection) => {
            let error = format!("{}; give ?prefix=P&limit=N&cursor=C, or nothing", rejection.body_text());
            return Ok(bad_request("GET", &error));
        }
    };
    let limit = limit.unwrap_or(LIMIT_DEFAULT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Ok(bad_request("GET", &format!("limit is not a number from 1 to {LIMIT_MAX}")));
    }
    let prefix = Bytes::from(prefix);
    if prefix.len() > KEY_BYTES_MAX {
        return Ok(bad_request("GET", "Prefix is too long"));
    }
    let Some(after) = key_of(&cursor).filter(|key| key.len() <= KEY_BYTES_MAX) else {
        return Ok(bad_request("GET", "cursor is not one of an earlier answer"));
    };
    // The semaphore is never closed.
    let _permit = gateway.listings.acquire().await;
    let reader = gateway.range_reader("GET", &principal, &[Action::Read(&prefix)])?;
    let (keys, has_more) =
        reader.first_names(prefix, &after, limit, BYTES_MAX).await.map_err(|error| client_failure("GET", &error))?;
    let shown: Vec<Value> = keys.iter().map(|key| client::json::from_bytes(key)).collect();
    let mut body = json!({ "message": "Keys retrieved successfully", "keys": shown, "more": has_more });
    if let Some(last) = keys.last().filter(|_| has_more) {
        body["cursor"] = cursor_of(last).into();
    }
    Ok(answer(StatusCode::OK, body))
}
