//! A state store that hangs or is slow.

use crate::support::cluster::TestCluster;
use crate::support::leaders::FakeLeaders;
use crate::support::nodes::{Asker, TestNode, config, metrics_of};
use doubles::{EngineCall, EngineFault, FaultyEngine, MemoryEngine};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use types::NodeId;
use wire::v1;
use wire::v1::node_message::Message as Up;
use wire::v1::request::Operation;
use wire::v1::response::Result as Outcome;

/// Guards against a node whose state store hangs and that goes on claiming to be healthy, so that nobody takes over.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_store_hangs_says_so() {
    let leaders = FakeLeaders::new(1, 4);
    let (address, _stop) = leaders.serve().await;
    let directory = tempfile::tempdir().unwrap();
    let engine = Arc::new(FaultyEngine::new(MemoryEngine::new()));
    let node =
        TestNode::start_with(storaged::Config { engine: Some(engine.clone()), ..config(directory.path(), &[address]) });
    let view = leaders.view_with(|view| view.has_map()).await;
    let node_address = view.nodes.values().next().unwrap().address.clone();
    engine.fail(EngineCall::Apply, 0, EngineFault::Hang);
    Asker::new(&node_address).put("key", "value").await;
    // Counting keys makes the engine get the write, and hang.
    let mut kv = Asker::new(&node_address);
    let _counted_without_it = kv.sizes().await;

    let is_disabled = |said: &Up| match said {
        Up::Heartbeat(heartbeat) => {
            Some(types::health::disabling(&wire::health::troubles_from_wire(heartbeat.troubles.clone())).is_some())
        }
        _ => None,
    };
    let patience = Duration::from_secs(15);
    assert!(leaders.hears_within(patience, |said| is_disabled(said) == Some(true)).await, "it claims to be healthy");
    engine.end_hanging();
    assert!(leaders.hears_within(patience, |said| is_disabled(said) == Some(false)).await, "it is healthy again");
    assert_eq!(kv.sizes().await.iter().map(|size| size.keys).sum::<u64>(), 1);
    node.stop().await;
}

const WRITERS: usize = 12;
const KEYS_PER_WRITER: usize = 20;

/// Writes its own keys in turn until `stop`, each time on condition that the last write is there. Returns their last values.
async fn write_in_turn(mut asker: Asker, writer: usize, stop: CancellationToken) -> Vec<(String, String)> {
    let mut written: Vec<(String, String, u64)> = Vec::new();
    for turn in (0..).take_while(|turn| *turn < 2 * KEYS_PER_WRITER || !stop.is_cancelled()) {
        let (key, value) = (format!("{writer}-{}", turn % KEYS_PER_WRITER), format!("{turn:8}").repeat(4 << 10));
        let condition = match turn.checked_sub(KEYS_PER_WRITER) {
            None => v1::condition::Condition::Absent(true),
            Some(_) => v1::condition::Condition::Version(written.remove(0).2),
        };
        let put = v1::Put {
            key: key.clone().into(),
            value: value.clone().into(),
            condition: Some(v1::Condition { condition: Some(condition) }),
            request: Some(asker.request_id()),
            ..Default::default()
        };
        match asker.insist(Operation::Put(put)).await {
            Outcome::Written(outcome) => written.push((key, value, outcome.version)),
            other => panic!("{key} in turn {turn}: {other:?}"),
        }
    }
    written.into_iter().map(|(key, value, _)| (key, value)).collect()
}

/// With a slow store, writes wait for their turn and for their records, and the applier reads ahead. Guards against a write
/// that is lost or evaluated against an old version on the way.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_slow_store_delays_writes_but_loses_none() {
    let engines = [(); 3].map(|()| Arc::new(FaultyEngine::new(MemoryEngine::new())));
    engines.iter().for_each(|engine| engine.claim_slow_reads());
    let first = engines[0].clone();
    let mut cluster = TestCluster::start_with(FakeLeaders::new(3, 8), 3, move |index, config| storaged::Config {
        engine: Some(engines[index].clone()),
        memory_bytes: 32 << 20,
        ..config
    })
    .await;
    // However slow the writers are, they outrun this trim.
    first.fail(EngineCall::Checkpoint, 0, EngineFault::Hang);
    let stop = CancellationToken::new();
    let writer = |writer| tokio::spawn(write_in_turn(cluster.asker(1), writer, stop.clone()));
    let writers: Vec<_> = (0..WRITERS).map(writer).collect();
    let http = cluster.leaders.view().nodes[&NodeId(1)].http_address.clone();
    let has_waited = |page: String| {
        let is_counted = |name| page.lines().any(|line| line.starts_with(name) && !line.ends_with(" 0"));
        is_counted("storaged_paced_writes_total") && is_counted("storaged_prefetches_total")
    };
    let story = async {
        while !has_waited(metrics_of(&http).await) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        // The checkpoint may not have begun yet: the metrics count all nodes.
        tokio::spawn(async move {
            loop {
                first.end_hanging();
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        cluster.take(2).crash().await;
        cluster.leaders.depose(NodeId(2));
        stop.cancel();
        let mut reader = cluster.asker(3);
        for (key, value) in join_all(writers).await.into_iter().flat_map(Result::unwrap) {
            assert!(reader.get(&key).await == Some(value), "{key} lacks its last value");
        }
    };
    tokio::time::timeout(Duration::from_secs(120), story).await.unwrap();
}
