//! Lists the first keys with a prefix, in order, for scripts without a client library.
//!
//! Answers are small and made in memory: of the first keys of every partition, the first ones overall are kept. Like any
//! scan, the list has everything that was acknowledged before it began. The client library scans more.
//!
//! An answer can have fewer keys than `limit`, because its bytes are limited, too. If it says `"more": true`, repeat the request
//! with `&cursor=` and the answer's `cursor` for the keys after it.

use super::answer::{answer, bad_request};
use super::gateway::{Gateway, PATIENCE};
use super::input::{Wanted, cursor_of, key_of};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use daemon::gate::Principal;
use dispatcher::KeySearch;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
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
    let partitions = gateway.status()?.view.partition_count.partitions_of_prefix(&prefix);
    // One more key tells whether the list goes on.
    let mut search = KeySearch::new(&gateway.dispatcher, &principal, prefix, partitions).first_after(after, limit + 1);
    let mut page = KeyPage::default();
    while let Some(found) =
        search.next_round(PATIENCE).await.map_err(|failed| gateway.failure("GET", &failed.into()))?
    {
        found.iter().flatten().for_each(|key| page.add(key, limit, BYTES_MAX));
        page.next.iter().for_each(|next| search.end_at(next));
    }
    let keys: Vec<Value> = page.keys.iter().map(|key| client::json::from_bytes(key)).collect();
    let mut body = json!({ "message": "Keys retrieved successfully", "keys": keys, "more": page.next.is_some() });
    if let Some(last) = page.next.and(page.keys.last()) {
        body["cursor"] = cursor_of(last).into();
    }
    Ok(answer(StatusCode::OK, body))
}

/// The first of the keys that were added, without gaps.
#[derive(Debug, Default)]
struct KeyPage {
    keys: BTreeSet<Bytes>,
    bytes: usize,
    /// The least key that does not fit.
    next: Option<Bytes>,
}

impl KeyPage {
    fn add(&mut self, key: &[u8], limit: usize, bytes_max: usize) {
        // A copy, because a key would keep the whole message that it arrived in.
        if self.next.as_ref().is_none_or(|next| *key < **next) && self.keys.insert(Bytes::copy_from_slice(key)) {
            self.bytes += key.len();
        }
        while self.keys.len() > limit || (self.bytes > bytes_max && self.keys.len() > 1) {
            self.next = self.keys.pop_last();
            self.bytes -= self.next.as_ref().map_or(0, Bytes::len);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page_of(keys: &str, limit: usize, bytes_max: usize) -> (String, Option<Bytes>) {
        let mut page = KeyPage::default();
        keys.split(' ').for_each(|key| page.add(key.as_bytes(), limit, bytes_max));
        assert_eq!(page.bytes, page.keys.iter().map(Bytes::len).sum::<usize>());
        (String::from_utf8(page.keys.into_iter().flatten().collect()).unwrap(), page.next)
    }

    /// Guards against lists with gaps: a key that does not fit ends the page, also for shorter keys after it.
    #[test]
    fn a_page_has_no_gaps() {
        assert_eq!(page_of("a d g b c", 9, 99), ("abcdg".into(), None));
        assert_eq!(page_of("a d g b c", 2, 99), ("ab".into(), Some("c".into())));
        assert_eq!(page_of("b a", 2, 99), ("ab".into(), None));
        assert_eq!(page_of("a bbb c", 9, 3), ("a".into(), Some("bbb".into())));
        assert_eq!(page_of("c bbb a", 9, 3), ("a".into(), Some("bbb".into())));
        assert_eq!(page_of("b aaa", 9, 1), ("aaa".into(), Some("b".into())));
    }
}
