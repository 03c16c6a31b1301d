//! `POST /kvs/transactions`: several keys change together, or none does. [`client::json`] has the words.

use super::answer::bad_request;
use super::gateway::Gateway;
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use daemon::gate::Visitor;
use door::{Answer, Operation};
use serde_json::json;
use std::sync::Arc;

pub(super) async fn execute(
    State(gateway): State<Arc<Gateway>>,
    Extension(visitor): Extension<Visitor>,
    body: Bytes,
) -> Response {
    let checked = client::json::transaction(&body).and_then(|transaction| {
        transaction.check().map_err(|error| error.to_string())?;
        Ok(transaction)
    });
    let transaction = match checked {
        Ok(transaction) => transaction,
        Err(error) => return bad_request("POST", &error),
    };
    let response = gateway.call(&visitor, Operation::Transact(transaction.clone())).await;
    let Ok(Answer::Transacted { outcome: transacted, durable_on, .. }) = &response.result else {
        return gateway.failure("POST", &response);
    };
    let (outcome, message) = match transacted.succeeded {
        true => ("done", "Executed successfully"),
        false if transaction.otherwise.is_empty() => {
            ("condition_failed", "A condition does not hold; nothing was changed")
        }
        false => ("condition_failed", "A condition does not hold; the steps of `else` were executed"),
    };
    let body = json!({
        "message": message,
        "outcome": outcome,
        "results": client::json::results(&transaction, transacted.succeeded, &transacted.results),
        "durable_on": durable_on,
    });
    gateway.answer(StatusCode::OK, body, &response)
}
