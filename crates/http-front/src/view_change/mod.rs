//! `PUT /kvs/view-change`: makes the named storage nodes the members of the cluster, and answers when all data has moved.
//!
//! 1. [`members`] compares the request with the cluster, and refuses what is impossible.
//! 2. The viewleaders get the same orders as from `dhtctl`. From then on the change goes on by itself, whatever happens to
//!    this node or to the client.
//! 3. The answer waits. The same request again finds nothing to order, and only waits.
//!
//! Nodes that are not named are drained, not removed: they go on running without data, pass requests on, and can be named
//! again.

mod members;
mod slow_answer;

use super::answer::{answer, bad_request, refusal};
use super::gateway::{Gateway, TextBody};
use super::input::{ViewChangeBody, parse};
use super::principals::denial;
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use client::{Error, Leaders, Operation, Sender};
use daemon::gate::Principal;
use futures::FutureExt;
use members::{Progress, plan};
use serde_json::{Value, json};
use slow_answer::{SILENCE_MAX, slowly};
use std::sync::Arc;
use std::time::{Duration, Instant};
use types::access::Action;
use types::{Epoch, ErrorCode};

/// No storage node has a longer one.
const ADDRESS_BYTES_MAX: usize = 255;
/// How long the viewleaders may be unavailable before the change begins, and until it is done.
const BEGIN_MAX: Duration = Duration::from_secs(5);
const LEADERLESS_MAX: Duration = Duration::from_secs(60);
/// The pause before they are asked again.
const PAUSE: Duration = Duration::from_millis(200);

pub(super) async fn change(
    State(gateway): State<Arc<Gateway>>,
    Extension(mut principal): Extension<Principal>,
    TextBody(body): TextBody,
) -> Response {
    if let Err(denied) = principal.check(&Action::Operate) {
        return denial("PUT", &denied);
    }
    let example = r#"{"view": "10.0.0.1:13800,10.0.0.2:13800"}, and optionally "repl-factor": 2"#;
    let ViewChangeBody { view, replication, .. } = match parse(&body, example) {
        Ok(body) => body,
        Err(error) => return bad_request("PUT", &error),
    };
    let names: Vec<String> = daemon::input::addresses("view", &[view]).unwrap_or_default();
    if names.is_empty() || names.iter().any(|name| name.len() > ADDRESS_BYTES_MAX) {
        return bad_request("PUT", "`view` must list the HTTP addresses of all members, separated by commas");
    }
    if let Err(not_accepted) = gateway.status() {
        return not_accepted.into_response();
    }
    let Ok(permit) = gateway.view_changes.clone().try_acquire_owned() else {
        return refusal(
            StatusCode::TOO_MANY_REQUESTS,
            "PUT",
            "too many requests wait for a view change; try again later",
        );
    };
    let changing = async move {
        let _permit = permit;
        match carry_out(&gateway, principal.sender(), &names, replication).await {
            Ok(shards) => answer(StatusCode::OK, json!({ "message": "View change successful", "shards": shards })),
            Err(Refusal(status, why)) => refusal(status, "PUT", &why),
        }
    };
    slowly(changing.boxed(), SILENCE_MAX).await
}

struct Refusal(StatusCode, String);

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let status = match &error {
            Error::NotDone { code: ErrorCode::Refused | ErrorCode::Invalid, .. } => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Refusal(status, error.to_string())
    }
}

/// Returns the members with their numbers of keys.
async fn carry_out(
    gateway: &Gateway,
    sender: Sender,
    names: &[String],
    replication: Option<u8>,
) -> Result<Vec<Value>, Refusal> {
    let leaders = gateway.dispatcher.cluster.leaders(sender).await?;
    let status = insist(BEGIN_MAX, || leaders.status()).await?;
    let change = plan(&status, names, replication).map_err(|why| Refusal(StatusCode::CONFLICT, why))?;
    tracing::info!(?names, orders = ?change.operations, "a client changes the members of the cluster");
    // In a task of its own, so that a client which disconnects leaves no half of the orders.
    let ordering = tokio::spawn(order(leaders.clone(), change.operations.clone(), status.epoch));
    let ordered = ordering.await.map_err(|error| Refusal(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let since = ordered?;
    loop {
        let moves = leaders.await_moves(since, LEADERLESS_MAX, |_| {}).await?;
        if !moves.complete {
            let why = "moves are paused; start them with `dhtctl rebalance resume`, and repeat the request";
            return Err(Refusal(StatusCode::CONFLICT, why.to_owned()));
        }
        match change.progress(&insist(LEADERLESS_MAX, || leaders.status()).await?) {
            Progress::Done(shards) => return Ok(shards),
            Progress::Replaced => {
                let why = "the members or the replication were changed by another request meanwhile";
                return Err(Refusal(StatusCode::CONFLICT, why.to_owned()));
            }
            Progress::Moving => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Gives the orders one after the other. Returns the epoch of the view in which all are done.
async fn order(leaders: Leaders, operations: Vec<Operation>, mut epoch: Epoch) -> Result<Epoch, Error> {
    for operation in &operations {
        epoch = insist(LEADERLESS_MAX, || leaders.operate(operation)).await?;
    }
    Ok(epoch)
}

/// Repeats a question or an order, which is harmless, while no viewleader leads.
async fn insist<T, F: Future<Output = Result<T, Error>>>(patience: Duration, ask: impl Fn() -> F) -> Result<T, Error> {
    let until = Instant::now() + patience;
    loop {
        match ask().await {
            Err(Error::NoViewleader { .. } | Error::ViewleaderUnavailable { .. }) if Instant::now() < until => {
                tokio::time::sleep(PAUSE).await;
            }
            answered => return answered,
        }
    }
}
