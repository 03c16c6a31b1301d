//! P17 (confirmed reads): what a node does for reads that need no round.

use crate::support::cluster::TestCluster;
use crate::support::leaders::FakeLeaders;
use crate::support::redis::{self, Redis};
use doubles::{FaultyEngine, MemoryEngine};
use engine::Keyspace;
use std::sync::Arc;
use std::time::Duration;
use tokio_stream::StreamExt;
use types::{Generation, NodeId, PartitionId};
use wire::v1;
use wire::v1::request::Operation;

fn get(vouched_term: u64) -> v1::Request {
    let operation = Some(Operation::Get(v1::Get { key: "key".into() }));
    v1::Request { timeout_ms: 60_000, vouched_term, operation, ..Default::default() }
}

/// Guards against a receipt that waits for answers, one for another cluster, and a read that skips its round without cause.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receipts_and_vouched_reads_need_no_other_node() {
    let mut cluster = TestCluster::start(3, 1).await;
    cluster.asker(1).put("key", "value").await;
    let view = cluster.leaders.view();
    let configuration = view.configuration(view.partition_of(b"key")).unwrap();
    let (NodeId(primary), term) = (configuration.replicas[0], configuration.term.0);
    let mut asker = cluster.asker(primary);
    for follower in &configuration.replicas[1..] {
        cluster.take(follower.0).stop().await;
    }
    let mut first_reply = async |cluster: &'static [u8], requests| {
        let batch = v1::RequestBatch { cluster: cluster.into(), requests, number: 7, awaits_receipt: true };
        let batches = tokio_stream::once(batch).chain(tokio_stream::pending());
        let mut replies = asker.kv.stream(batches).await.unwrap().into_inner();
        tokio::time::timeout(Duration::from_secs(10), replies.message()).await.unwrap().unwrap().unwrap()
    };
    let receipt = Some(v1::Receipt { batch: 7, node: primary, epoch: view.epoch.0, map_digest: view.map_digest() });
    for requests in [vec![], vec![get(0)], vec![get(term + 1)]] {
        let reply = first_reply(&[], requests).await;
        assert_eq!((reply.receipt, reply.responses), (receipt, vec![]));
    }
    assert_eq!(first_reply(&[0xee; 16], vec![get(term)]).await.receipt, None);
    // On a busy machine, the node can be between two sessions, and then it ignores the vouched term.
    for _ in 0..20 {
        let answer = asker.kv.call(v1::Request { timeout_ms: 500, ..get(term) }).await.unwrap().into_inner();
        if matches!(answer.result, Some(v1::response::Result::Found(_))) {
            return;
        }
    }
    panic!("a vouched read waits for the followers");
}

/// Guards against stale reads after `dhtctl recover`, which continues without the primary and a damaged follower.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_damaged_replica_confirms_no_read() {
    let engines = [(); 3].map(|()| Arc::new(FaultyEngine::new(MemoryEngine::new())));
    let given = engines.clone();
    let configure = move |index: usize, config| storaged::Config { engine: Some(given[index].clone()), ..config };
    let mut cluster = TestCluster::start_with(FakeLeaders::new(3, 1), 3, configure).await;
    let replicas = cluster.leaders.view().configurations[0].replicas.clone();
    let [_, NodeId(damaged), NodeId(healthy)] = replicas[..] else { panic!("{replicas:?}") };
    let mut asker = cluster.asker(damaged);
    engines[damaged as usize - 1].corrupt(Keyspace { partition: PartitionId(0), generation: Generation(1) });
    asker.put("key", "value").await;
    cluster.leaders.heard(|said| matches!(said, v1::node_message::Message::Damaged(_))).await;
    cluster.take(healthy).stop().await;

    let requests = vec![v1::Request { timeout_ms: 500, ..get(0) }];
    let batch = v1::RequestBatch { requests, number: 1, awaits_receipt: true, ..Default::default() };
    let mut replies = asker.kv.stream(tokio_stream::once(batch)).await.unwrap().into_inner();
    let reply = replies.message().await.unwrap().unwrap();
    assert_eq!(reply.receipt, None);
    assert!(matches!(reply.responses[0].result, Some(v1::response::Result::Error(_))), "{reply:?}");
}

/// Guards against a Redis client that gets the old value from a deposed primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_primary_gives_redis_clients_no_old_value() {
    let (cluster, addresses) = redis::cluster(3, 4).await;
    let view = cluster.leaders.view();
    let key_on = |node| {
        let is_there = |key: &String| view.primary(view.partition_of(key.as_bytes())).unwrap().id == NodeId(node);
        (0..100).map(|number| number.to_string()).find(is_there).unwrap()
    };
    let own = key_on(1);
    let (mut first, mut second) = (Redis::connect(&addresses[0]).await, Redis::connect(&addresses[1]).await);
    assert_eq!(first.insist(&format!("SET {own} old")).await, "OK");
    // From now on, the first node knows the promise counts of the others.
    assert_eq!(first.insist(&format!("GET {own}")).await, "old");
    cluster.leaders.depose_secretly(NodeId(1));
    // With its old view, the second node would forward the write to the first.
    let (mut asker, epoch) = (cluster.asker(2), cluster.leaders.view().epoch.0);
    while asker.kv.call(v1::Request::default()).await.unwrap().into_inner().epoch < epoch {}
    while second.ask(&format!("SET {own} new")).await != "OK" {}
    // The first node learns of the change only if it has to register again.
    let reply = first.ask(&format!("GET {own}")).await;
    assert!(reply.starts_with("(UNAVAILABLE") || reply == "new", "{reply}");
}
