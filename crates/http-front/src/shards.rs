//! Describes partitions, which this interface calls shards, and counts their keys.

use super::answer::{answer, refusal};
use super::gateway::{Gateway, NotAccepted};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use dispatcher::{KeyCount, Status};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{NodeId, PartitionId};

/// Counts the keys of the partitions that have a replica on this node.
pub(super) async fn key_count(State(gateway): State<Arc<Gateway>>) -> Result<Response, NotAccepted> {
    let Status { node, view, .. } = gateway.status()?;
    let is_here = |partition: &PartitionId| {
        view.configuration(*partition).is_some_and(|configuration| configuration.replicas.contains(&node))
    };
    let partitions: BTreeSet<PartitionId> = view.partition_count.ids().filter(is_here).collect();
    let count = gateway.dispatcher.node.count_keys(partitions).await;
    let body = json!({ "message": "Key count retrieved successfully" });
    Ok(with_count(body, &count))
}

fn with_count(mut body: Value, count: &KeyCount) -> Response {
    body["key-count"] = count.by_database.iter().sum::<u64>().into();
    if !count.is_exact {
        body["warning"] = "a primary did not answer, so the count may lack keys; ask again".into();
    }
    answer(StatusCode::OK, body)
}

pub(super) async fn list(State(gateway): State<Arc<Gateway>>) -> Result<Response, NotAccepted> {
    let ids: Vec<u32> = (0..gateway.status()?.view.configurations.len() as u32).collect();
    let body = json!({ "message": "Shard membership retrieved successfully", "shards": ids });
    Ok(answer(StatusCode::OK, body))
}

pub(super) async fn describe(
    State(gateway): State<Arc<Gateway>>,
    Path(id): Path<String>,
) -> Result<Response, NotAccepted> {
    let view = gateway.status()?.view;
    let partition = id.parse().ok().map(PartitionId);
    let Some((partition, configuration)) = partition.zip(partition.and_then(|p| view.configuration(p))) else {
        return Ok(refusal(StatusCode::NOT_FOUND, "GET", "Shard does not exist"));
    };
    let address = |node: &NodeId| view.nodes.get(node).map(|node| node.http_address.clone());
    let replicas: Vec<String> = configuration.replicas.iter().filter_map(address).collect();
    let count = gateway.dispatcher.node.count_keys(BTreeSet::from([partition])).await;
    let body = json!({
        "message": "Shard information retrieved successfully",
        "shard-id": partition.0,
        "replicas": replicas,
    });
    Ok(with_count(body, &count))
}
