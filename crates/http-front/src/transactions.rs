//! `POST /kvs/transactions`: several keys change together, or none does. [`client::json`] has the words.

use super::answer::bad_request;
use super::gateway::{Gateway, TextBody, client_failure};
use super::idempotency::IdempotencyKey;
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::response::{Response, Result};
use client::json::TransactionRequest;
use daemon::gate::Principal;
use dispatcher::{Answer, Operation};
use serde_json::json;
use std::sync::Arc;
use types::{OnFailure, OperationResult};

pub(super) async fn execute(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    once: IdempotencyKey,
    TextBody(body): TextBody,
) -> Result<Response> {
    let request = client::json::transaction_with_lists(&body, OnFailure::Cancel);
    let TransactionRequest { mut transaction, on_failure, lists } = request.map_err(|why| bad_request("POST", &why))?;
    let operation = if lists.is_empty() {
        Operation::Transact(transaction.clone(), on_failure)
    } else {
        // The semaphore is never closed.
        let _permit = gateway.snapshots.acquire().await;
        let reader = gateway.range_reader("POST", &principal, &[])?;
        let ranges = Box::pin(reader.depend_on(&mut transaction, &lists)).await;
        Operation::TransactWithRanges(transaction.clone(), ranges.map_err(|error| client_failure("POST", &error))?)
    };
    transaction.check().map_err(|error| bad_request("POST", &error.to_string()))?;
    let response = gateway.write(&principal, (once, &body), operation).await?;
    let Ok(Answer::Transacted { outcome: transacted, durable_on, .. }) = &response.result else {
        return Ok(gateway.failure("POST", &response));
    };
    let (outcome, message) = match transacted.succeeded {
        true => ("done", "Executed successfully"),
        false if transaction.otherwise.is_empty() => {
            ("condition_failed", "A condition does not hold; nothing was changed")
        }
        false => ("condition_failed", "A condition does not hold; the steps of `else` were executed"),
    };
    let mut body = json!({
        "message": message,
        "outcome": outcome,
        "results": client::json::results(&transaction, transacted.succeeded, &transacted.results),
        "durable_on": durable_on,
    });
    if transacted.results.iter().any(|result| matches!(result, OperationResult::Refused(_))) {
        body["message"] = "Executed in part".into();
        body["warning"] =
            r#"a step has failed, and the others were executed, because "all_or_nothing" is false"#.into();
    }
    Ok(gateway.answer(StatusCode::OK, body, &response))
}
