//! Fencing tokens of locks that are used once.

use crate::support::leaders::FakeLeaders;
use crate::support::nodes::{Asker, TestNode, config};
use doubles::MemoryEngine;
use engine::Engine;
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, RecordKind};
use wire::v1;
use wire::v1::request::Operation;
use wire::v1::response::Result as Outcome;

const JOBS: u64 = 1_000;
/// More than a partition remembers without asking, and much less than there are jobs.
const RECORDS_MAX: usize = 300;

fn put(asker: &mut Asker, lock: &str, token: u64) -> Operation {
    Operation::Put(v1::Put {
        key: "result".into(),
        value: "done".into(),
        condition: None,
        request: Some(asker.request_id()),
        ttl_ms: 0,
        lease: 0,
        fence: Some(v1::Fence { name: lock.to_owned(), token, others: Vec::new() }),
    })
}

async fn put_fenced(asker: &mut Asker, token: u64) -> Outcome {
    let put = put(asker, &format!("job-{token}"), token);
    asker.insist(put).await
}

/// Guards against an invented token that locks out every later holder of the lock, and against refusing tokens that the
/// partition has seen while no viewleader can be reached.
#[tokio::test(flavor = "multi_thread")]
async fn a_partition_believes_only_tokens_that_were_issued() {
    let leaders = FakeLeaders::new(1, 1);
    leaders.issue_tokens(5);
    let (address, stop_leaders) = leaders.serve().await;
    let directory = tempfile::tempdir().unwrap();
    let node = TestNode::start(directory.path(), &[address]);
    let view = leaders.view_with(|view| view.has_map()).await;
    let mut asker = Asker::new(&view.nodes.values().next().unwrap().address);
    asker.put("result", "begun").await;
    for invented in [u64::MAX, 6] {
        let invented = put(&mut asker, "jobs", invented);
        let refused = asker.call(invented).await.unwrap().result.unwrap();
        let Outcome::Error(error) = refused else { panic!("{refused:?}") };
        assert_eq!(ErrorCode::from_number(error.code), ErrorCode::Refused, "{}", error.message);
    }
    let holder = put(&mut asker, "jobs", 5);
    assert!(matches!(asker.insist(holder).await, Outcome::Written(_)));
    // The node has not heard of the next grant yet.
    leaders.issue_tokens(6);
    let next_holder = put(&mut asker, "jobs", 6);
    let written = asker.call(next_holder).await.unwrap().result.unwrap();
    assert!(matches!(written, Outcome::Written(_)), "{written:?}");
    stop_leaders.cancel();
    let (late, current) = (put(&mut asker, "jobs", 5), put(&mut asker, "jobs", 6));
    assert!(matches!(asker.insist(late).await, Outcome::Fenced(_)));
    assert!(matches!(asker.insist(current).await, Outcome::Written(_)));
    node.stop().await;
}

/// Guards against a state that grows with every lock name that was ever used.
#[tokio::test(flavor = "multi_thread")]
async fn a_partition_forgets_the_locks_of_finished_jobs() {
    let leaders = FakeLeaders::new(1, 1);
    let (address, _stop) = leaders.serve().await;
    let directory = tempfile::tempdir().unwrap();
    let engine = Arc::new(MemoryEngine::new());
    let node =
        TestNode::start_with(storaged::Config { engine: Some(engine.clone()), ..config(directory.path(), &[address]) });
    let view = leaders.view_with(|view| view.has_map()).await;
    let mut asker = Asker::new(&view.nodes.values().next().unwrap().address);
    leaders.issue_tokens(JOBS);
    // Job 1 holds its lock all the time, and writes last.
    for token in 2..=JOBS {
        leaders.end_grants(token - 1, &[1]);
        let written = put_fenced(&mut asker, token).await;
        assert!(matches!(written, Outcome::Written(_)), "{token}: {written:?}");
    }
    let forgotten = async {
        loop {
            // Counting keys makes the engine get all writes.
            asker.sizes().await;
            let mut records = 0;
            for keyspace in engine.keyspaces().unwrap() {
                records += engine.scan(keyspace, RecordKind::Fence, None, usize::MAX, usize::MAX).unwrap().len();
            }
            if records <= RECORDS_MAX {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), forgotten).await.expect("the partition remembers finished jobs");
    let late = put_fenced(&mut asker, 2).await;
    assert!(matches!(late, Outcome::Fenced(_)), "{late:?}");
    let written = put_fenced(&mut asker, 1).await;
    assert!(matches!(written, Outcome::Written(_)), "{written:?}");
    node.stop().await;
}
