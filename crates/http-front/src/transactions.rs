//! `POST /kvs/transactions`: several keys change together, or none does. [`client::json`] has the words.

use super::answer::bad_request;
use super::gateway::{Gateway, TextBody};
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::response::Response;
use daemon::gate::Principal;
use dispatcher::{Answer, Operation};
use serde_json::json;
use std::sync::Arc;
use types::{OnFailure, OperationResult};

pub(super) async fn execute(
    State(gateway): State<Arc<Gateway>>,
    Extension(principal): Extension<Principal>,
    TextBody(body): TextBody,
) -> Response {
    let checked = client::json::transaction_request(&body, OnFailure::Cancel).and_then(|(transaction, on_failure)| {
        transaction.check().map_err(|error| error.to_string())?;
        Ok((transaction, on_failure))
    });
    let (transaction, on_failure) = match checked {
        Ok(checked) => checked,
        Err(error) => return bad_request("POST", &error),
    };
    let response = gateway.call(&principal, Operation::Transact(transaction.clone(), on_failure)).await;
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
    gateway.answer(StatusCode::OK, body, &response)
}
