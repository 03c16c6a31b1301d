//! Shows, sets and removes the TTL of a key.

use super::answer::bad_request;
use super::conditions;
use super::gateway::{Gateway, TextBody};
use super::idempotency::IdempotencyKey;
use super::input::parse;
use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{Response, Result};
use bytes::Bytes;
use client::Ttl;
use daemon::gate::Principal;
use dispatcher::{Answer, Answered, Operation};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::sync::Arc;
use types::{
    Condition, Edit, Excerpt, Lifetime, OnFailure, OnlyIf, OperationResult, Transaction, TransactionOperation,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TtlBody {
    ttl_ms: u64,
    #[serde(default, rename = "causal-context")]
    _causal_context: IgnoredAny,
}

/// Answers all three methods with the TTL that the key has afterwards.
pub(super) async fn serve(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    Path(key): Path<String>,
    method: Method,
    headers: HeaderMap,
    once: IdempotencyKey,
    TextBody(body): TextBody,
) -> Result<Response> {
    let (key, name) = (Bytes::from(key), method.as_str());
    if conditions::of_write(&headers, false, None, None) != Ok(Condition::None) {
        return Ok(bad_request(name, "this takes no condition; use a transaction with `expire` or `persist`"));
    }
    let edit = match method {
        Method::PUT => {
            let TtlBody { ttl_ms, .. } = parse(&body, r#"{"ttl_ms": 5000}"#).map_err(|why| bad_request(name, &why))?;
            Some(Edit::Expire { lifetime: Lifetime::Milliseconds(ttl_ms), only: OnlyIf::Always })
        }
        _ if !body.is_empty() => return Ok(bad_request(name, "this takes no body; PUT sets a TTL")),
        Method::DELETE => Some(Edit::Persist),
        _ => None,
    };
    let edit = edit.map(|edit| TransactionOperation::Edit { key: key.clone(), condition: Condition::None, edit });
    let then = edit.into_iter().chain([TransactionOperation::Inspect { key, value: Excerpt::Nothing }]).collect();
    let operation = Operation::Transact(Transaction { then, ..Transaction::default() }, OnFailure::Continue);
    let response = gateway.write(&principal, (once, &body), operation).await?;
    let Ok(Answer::Transacted { outcome, .. }) = &response.result else { return Ok(gateway.failure(name, &response)) };
    let Some(OperationResult::Inspected { lifetime, .. }) = outcome.results.last() else {
        return Ok(gateway.failure(name, &Answered { result: Ok(Answer::NotFound), ..response }));
    };
    let left = lifetime.map(|lifetime| lifetime.left_at(gateway.dispatcher.node.now_ms()));
    Ok(gateway.answer(StatusCode::OK, client::json::ttl(Ttl::of_remaining(left)), &response))
}
