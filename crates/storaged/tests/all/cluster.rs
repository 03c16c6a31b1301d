//! Three storage nodes: replication, failover, restarts.

use crate::support::cluster::TestCluster;
use tempfile::TempDir;
use types::NodeId;
use wire::v1;
use wire::v1::node_message::Message as Up;
use wire::v1::request::Operation;
use wire::v1::response::Result as Outcome;

const PARTITIONS: u32 = 8;
const KEYS: usize = 40;
/// Writes of 64 KiB: many times the length of a log that is trimmed.
const FILLINGS_MAX: usize = 1_000;

/// Guards against a request that is not forwarded, and against an answer from a replica that lacks a write.
#[tokio::test(flavor = "multi_thread")]
async fn every_node_answers_for_every_key() {
    let cluster = TestCluster::start(3, PARTITIONS).await;
    let mut askers = [cluster.asker(1), cluster.asker(2), cluster.asker(3)];
    for key in 0..KEYS {
        let written = askers[key % 3].put(&format!("key-{key}"), &format!("value-{key}")).await;
        assert!(written.durable_on >= 2, "P9 (commit by majority): {written:?}");
    }
    for asker in &mut askers {
        for key in 0..KEYS {
            assert_eq!(asker.get(&format!("key-{key}")).await, Some(format!("value-{key}")));
        }
        assert_eq!(asker.get("nothing").await, None);
    }
}

/// Guards against an acknowledged write that is lost with its primary, and against a dead peer that is not reported.
#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_their_primary() {
    let mut cluster = TestCluster::start(3, PARTITIONS).await;
    let mut first = cluster.asker(1);
    for key in 0..KEYS {
        first.put(&format!("key-{key}"), "before").await;
    }
    cluster.take(2).crash().await;
    cluster.leaders.heard(|said| matches!(said, Up::Suspect(v1::Suspect { node: 2 }))).await;
    cluster.leaders.depose(NodeId(2));
    let mut third = cluster.asker(3);
    for key in 0..KEYS {
        assert_eq!(third.get(&format!("key-{key}")).await.as_deref(), Some("before"));
        first.put(&format!("key-{key}"), "after").await;
    }
    // It comes back with an old log, and catches up before it serves again.
    cluster.restart(2).await;
    cluster.take(3).crash().await;
    cluster.leaders.depose(NodeId(3));
    let mut second = cluster.asker(2);
    for key in 0..KEYS {
        assert_eq!(second.get(&format!("key-{key}")).await.as_deref(), Some("after"));
    }
}

/// Guards against a log or an engine that is not read back when all nodes stop and start again.
#[tokio::test(flavor = "multi_thread")]
async fn a_whole_cluster_restarts() {
    let mut cluster = TestCluster::start(3, PARTITIONS).await;
    let mut first = cluster.asker(1);
    // Some segments of the log, so that it is trimmed meanwhile.
    let filling = "x".repeat(64 << 10);
    for round in 0..40 {
        first.put(&format!("filling-{}", round % 7), &filling).await;
    }
    for key in 0..KEYS {
        first.put(&format!("key-{key}"), &format!("value-{key}")).await;
    }
    cluster.take(1).stop().await;
    cluster.take(2).crash().await;
    cluster.take(3).stop().await;
    for node in 1..=3 {
        cluster.restart(node).await;
    }
    let mut first = cluster.asker(1);
    for key in 0..KEYS {
        assert_eq!(first.get(&format!("key-{key}")).await, Some(format!("value-{key}")));
    }
    assert_eq!(first.get("filling-3").await.map(|value| value.len()), Some(filling.len()));
}

/// Guards P28 (request IDs) against a retry with a second effect, and P12 (conditions see appended entries).
#[tokio::test(flavor = "multi_thread")]
async fn a_retry_gets_the_first_answer() {
    let cluster = TestCluster::start(3, PARTITIONS).await;
    let mut asker = cluster.asker(1);
    let request = Some(asker.request_id());
    let absent = Some(v1::Condition { condition: Some(v1::condition::Condition::Absent(true)) });
    let put = v1::Put {
        key: "once".into(),
        value: "1".into(),
        condition: absent.clone(),
        request,
        fence: None,
        ttl_ms: 0,
        lease: 0,
    };
    let first = asker.insist(Operation::Put(put.clone())).await;
    assert!(matches!(first, Outcome::Written(_)), "{first:?}");
    assert!(matches!((asker.insist(Operation::Put(put.clone())).await, first),
        (Outcome::Written(again), Outcome::Written(first)) if again.version == first.version));
    let another = v1::Put { request: Some(asker.request_id()), ..put };
    let refused = asker.insist(Operation::Put(another)).await;
    assert!(matches!(refused, Outcome::ConditionFailed(v1::ConditionFailed { present: true, .. })), "{refused:?}");
}

/// Guards P28 (request IDs) against a write that is acknowledged and lost because another write had its ID, and against
/// refusing a retry because it is forwarded, or because its TTL begins later.
#[tokio::test(flavor = "multi_thread")]
async fn only_a_retry_may_repeat_an_id() {
    let cluster = TestCluster::start(3, PARTITIONS).await;
    let mut askers = [cluster.asker(1), cluster.asker(2), cluster.asker(3)];
    let request = Some(askers[0].request_id());
    let set = |value: &'static str| {
        let lifetime = types::NewLifetime::Begins(types::Lifetime::Milliseconds(60_000));
        let edit = types::Edit::Set { value: value.into(), lifetime };
        let step = types::TransactionOperation::Edit { key: "k".into(), condition: types::Condition::None, edit };
        let transaction = types::Transaction { then: vec![step], ..Default::default() };
        Operation::Transact(v1::Transact { request, ..transaction.into() })
    };
    for asker in &mut askers {
        let retried = asker.insist(set("1")).await;
        assert!(matches!(retried, Outcome::Transacted(_)), "{retried:?}");
        let put = v1::Put { key: "k".into(), value: "2".into(), request, ..Default::default() };
        for another in [set("2"), Operation::Put(put)] {
            let refused = asker.insist(another).await;
            let is_explained = |error: &v1::Error| error.code == 7 && error.message.contains("request ID");
            assert!(matches!(&refused, Outcome::Error(error) if is_explained(error)), "{refused:?}");
        }
        tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    }
    assert_eq!(askers[0].get("k").await.as_deref(), Some("1"));
}

/// Guards against a node that needs the viewleaders to serve what it serves.
#[tokio::test(flavor = "multi_thread")]
async fn reads_and_writes_go_on_without_viewleaders() {
    let cluster = TestCluster::start(3, PARTITIONS).await;
    let mut askers = [cluster.asker(1), cluster.asker(2), cluster.asker(3)];
    for key in 0..KEYS {
        askers[key % 3].put(&format!("key-{key}"), "before").await;
    }
    cluster.stop_leaders.cancel();
    for key in 0..KEYS {
        assert_eq!(askers[key % 3].get(&format!("key-{key}")).await.as_deref(), Some("before"));
        askers[(key + 1) % 3].put(&format!("key-{key}"), "after").await;
        assert_eq!(askers[(key + 2) % 3].get(&format!("key-{key}")).await.as_deref(), Some("after"));
    }
    for node in cluster.nodes.into_iter().flatten() {
        node.stop().await;
    }
}

/// Guards against a log that grows forever because of one old entry: its partition gets no more writes, and a replica never
/// learns that all others have the entry by now.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_partition_does_not_keep_the_log_from_being_trimmed() {
    let mut cluster = TestCluster::start(3, PARTITIONS).await;
    // Once it serves, its id is on disk. Otherwise it would come back as another node.
    cluster.asker(3).put("anything", "").await;
    cluster.take(3).crash().await;
    cluster.leaders.heard(|said| matches!(said, Up::Suspect(v1::Suspect { node: 3 }))).await;
    cluster.leaders.depose(NodeId(3));
    let mut first = cluster.asker(1);
    first.put("cold", "written while the third replica was away").await;
    let newest = |directory: &TempDir| segments(directory).max().unwrap();
    let kept: Vec<u64> = cluster.directories.iter().map(newest).collect();
    cluster.restart(3).await;
    let count = types::PartitionCount::new(PARTITIONS).unwrap();
    let is_hot = |key: &String| count.partition_of(key.as_bytes()) != count.partition_of(b"cold");
    let hot = (0..).map(|number| format!("hot-{number}")).find(is_hot).unwrap();
    let filling = "x".repeat(64 << 10);
    // It takes a moment until the third node follows again.
    while segments(&cluster.directories[2]).max().unwrap() <= kept[2] {
        first.put(&hot, &filling).await;
    }
    for _ in 0..FILLINGS_MAX {
        first.put(&hot, &filling).await;
        let mut nodes = cluster.directories.iter().zip(&kept);
        if nodes.all(|(directory, kept)| segments(directory).min().unwrap() > *kept) {
            return;
        }
    }
    let kept: Vec<_> =
        cluster.directories.iter().zip(kept).map(|(at, kept)| (kept, segments(at).min(), segments(at).max())).collect();
    panic!("the log goes back to before the third replica returned: {kept:?}");
}

/// The numbers of the log's segments in a node's directory.
fn segments(directory: &TempDir) -> impl Iterator<Item = u64> {
    let files = std::fs::read_dir(directory.path().join("wal")).unwrap().flatten();
    files.filter_map(|file| file.file_name().to_str()?.strip_suffix(".wal")?.parse().ok())
}
