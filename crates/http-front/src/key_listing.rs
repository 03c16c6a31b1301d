//! Lists the first keys with a prefix, in order, for scripts without a client library.
//!
//! Answers are small and made in memory: of the first keys of every partition, the first ones overall are kept. Like any
//! scan, the list has everything that was acknowledged before it began. The client library scans more.
//!
//! An answer can have fewer keys than `limit`, because its bytes are limited, too. If it says `"more": true`, repeat the request
//! with `&cursor=` and the answer's `cursor` for the keys after it.

use super::answer::{answer, bad_request};
use super::gateway::Gateway;
use super::input::{Wanted, cursor_of, key_of};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use daemon::gate::Principal;
use dispatcher::{Answer, Answered, Operation};
use futures::stream::{self, StreamExt};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::PartitionId;
use types::limits::KEY_BYTES_MAX;

const LIMIT_DEFAULT: usize = 1_000;
const LIMIT_MAX: usize = 4_096;
/// Bytes of all keys in an answer, about.
const BYTES_MAX: usize = 1 << 20;
/// Bytes of the keys that one partition contributes, about.
const PARTITION_BYTES_MAX: usize = 128 << 10;
/// Partitions asked at the same time.
const IN_FLIGHT_MAX: usize = 32;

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
    let page = list_page(&gateway, &principal, prefix, after, limit).await?;
    let keys: Vec<Value> = page.keys.iter().map(|key| client::json::from_bytes(key)).collect();
    let mut body = json!({ "message": "Keys retrieved successfully", "keys": keys, "more": page.resume.is_some() });
    if let Some(resume) = page.resume {
        body["cursor"] = cursor_of(&resume).into();
    }
    Ok(answer(StatusCode::OK, body))
}

/// Keys in order, without gaps.
#[derive(Debug, Default)]
struct KeyPage {
    keys: BTreeSet<Bytes>,
    bytes: usize,
    /// There may be more keys after this one.
    resume: Option<Bytes>,
}

impl KeyPage {
    /// Adds the first keys of a partition. What was added before and after is kept as far as it has no gaps.
    fn merge(&mut self, other: KeyPage, limit: usize, bytes_max: usize) {
        self.bytes += other.bytes;
        self.keys.extend(other.keys);
        self.resume = match (self.resume.take(), other.resume) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        };
        while let Some(last) = self.keys.last() {
            let is_behind_gap = self.resume.as_ref().is_some_and(|resume| last > resume);
            if !is_behind_gap && self.keys.len() <= limit && (self.bytes <= bytes_max || self.keys.len() == 1) {
                break;
            }
            self.bytes -= last.len();
            self.keys.pop_last();
            if !is_behind_gap {
                self.resume = self.keys.last().cloned();
            }
        }
    }
}

async fn list_page(
    gateway: &Gateway,
    principal: &Principal,
    prefix: Bytes,
    mut after: Bytes,
    limit: usize,
) -> axum::response::Result<KeyPage> {
    let count = gateway.status()?.view.partition_count;
    loop {
        let begin = after.clone();
        let pages = count
            .partitions_of_prefix(&prefix)
            .map(|partition| first_keys(gateway, principal, partition, prefix.clone(), begin.clone(), limit));
        let mut pages = stream::iter(pages).buffer_unordered(IN_FLIGHT_MAX);
        let mut first = KeyPage::default();
        while let Some(page) = pages.next().await {
            first.merge(page.map_err(|response| gateway.failure("GET", &response))?, limit, BYTES_MAX);
        }
        match first.resume.clone() {
            // Nobody expects a page without keys that is not the last one.
            Some(resume) if first.keys.is_empty() => after = resume,
            _ => return Ok(first),
        }
    }
}

/// The first keys of one partition.
async fn first_keys(
    gateway: &Gateway,
    principal: &Principal,
    partition: PartitionId,
    prefix: Bytes,
    mut after: Bytes,
    limit: usize,
) -> Result<KeyPage, Box<Answered>> {
    let mut first = KeyPage::default();
    loop {
        let (prefix, keys_max) = (prefix.clone(), limit - first.keys.len());
        let list = Operation::List { partition, prefix, after, keys_max, bytes_max: PARTITION_BYTES_MAX };
        let response = gateway.call(principal, list).await;
        let Ok(Answer::Page(page)) = response.result else { return Err(Box::new(response)) };
        first.bytes += page.items.iter().map(|item| item.name.len()).sum::<usize>();
        // A copy, because a key would keep the whole message that it arrived in.
        first.keys.extend(page.items.into_iter().map(|item| Bytes::copy_from_slice(&item.name)));
        match page.resume {
            Some(resume) if first.keys.len() < limit && first.bytes < PARTITION_BYTES_MAX => after = resume,
            resume => return Ok(KeyPage { resume, ..first }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(keys: &[&str], resume: Option<&str>) -> KeyPage {
        let keys: BTreeSet<Bytes> = keys.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
        let bytes = keys.iter().map(Bytes::len).sum();
        KeyPage { keys, bytes, resume: resume.map(|key| Bytes::copy_from_slice(key.as_bytes())) }
    }

    fn merged(pages: Vec<KeyPage>, limit: usize, bytes_max: usize) -> (String, Option<Bytes>) {
        let mut all = KeyPage::default();
        pages.into_iter().for_each(|page| all.merge(page, limit, bytes_max));
        assert_eq!(all.bytes, all.keys.iter().map(Bytes::len).sum::<usize>());
        (String::from_utf8(all.keys.into_iter().flatten().collect()).unwrap(), all.resume)
    }

    /// Guards against lists with gaps: a partition that contributes only some of its keys ends the page for all others.
    #[test]
    fn a_page_has_no_gaps() {
        let pages = || vec![page(&["a", "d", "g"], None), page(&["b", "c"], Some("c")), page(&["e", "f"], None)];
        assert_eq!(merged(pages(), 9, 99), ("abc".into(), Some("c".into())));
        assert_eq!(merged(pages(), 2, 99), ("ab".into(), Some("b".into())));
        assert_eq!(merged(pages(), 9, 1), ("a".into(), Some("a".into())));
        assert_eq!(merged(pages().into_iter().rev().collect(), 9, 2), ("ab".into(), Some("b".into())));
        assert_eq!(merged(vec![page(&["a"], None), page(&["b"], None)], 2, 99), ("ab".into(), None));
        assert_eq!(merged(vec![page(&["b"], None), page(&[], Some("a"))], 2, 99), (String::new(), Some("a".into())));
    }
}
