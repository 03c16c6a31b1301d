//! P17 (confirmed reads): a client that confirms its reads with a follower's receipts.

use crate::fake_servers::*;
use crate::outcomes::client;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use types::{Configuration, NodeId, PartitionCount, PartitionId, Term};
use wire::v1;

/// Keeps node 2 busy, lets it change its receipts, and reads from node 1. Returns whether node 1 had to confirm the value.
async fn needs_round(replicas: u64, change: fn(v1::Receipt) -> Option<v1::Receipt>) -> bool {
    let primary = storage_node(1, |request| found(if request.vouched_term == 0 { b"confirmed" } else { b"vouched" }));
    let follower = storage_node(1, |_| found(b"other"));
    let mut view = view(1, &[(1, primary.address()), (2, follower.address())]);
    view.partition_count = PartitionCount::new(2).unwrap();
    let on = |replicas: Vec<NodeId>| Arc::new(Configuration { term: Term(1), replicas, ..Default::default() });
    view.configurations = vec![on((1..=replicas).map(NodeId).collect()), on(vec![NodeId(2)])].into();
    let [key, other_key] = [0, 1].map(|partition| {
        (0..100).map(|n| n.to_string()).find(|key| view.partition_of(key.as_bytes()) == PartitionId(partition)).unwrap()
    });
    let fitting = v1::Receipt { batch: 0, node: 2, epoch: 1, map_digest: view.map_digest() };
    let (views, _) = watch::channel(view);
    let (client, _leader) = client(&views, Duration::from_secs(60)).await;
    *follower.receipt.lock().unwrap() = Some(fitting);
    for _ in 0..20 {
        client.get(other_key.clone()).await.unwrap();
    }
    *follower.receipt.lock().unwrap() = change(fitting);
    client.get(key).await.unwrap().unwrap().value == "confirmed"
}

/// Guards against the old value of a deposed primary, and against a read that waits for a silent follower.
#[tokio::test]
async fn a_value_without_a_fitting_receipt_is_read_again() {
    assert!(needs_round(3, |fitting| Some(v1::Receipt { map_digest: 2, ..fitting })).await);
    assert!(needs_round(3, |_| None).await);
    assert!(needs_round(4, Some).await, "two of four are no majority");
}

/// Guards against a shortcut that is never taken.
#[tokio::test]
async fn a_fitting_receipt_saves_the_round() {
    // On a busy machine, a receipt can be too late.
    for _ in 0..20 {
        if !needs_round(3, Some).await {
            return;
        }
    }
    panic!("the primary had to confirm every read");
}
